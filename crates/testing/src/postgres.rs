//! Temporary databases on the Postgres server that `./test` started, or on another.

use std::{
    env, process,
    sync::atomic::{AtomicU32, Ordering},
    thread,
};

use tokio_postgres::{Client, Error, NoTls};

mod server;

pub use server::{Pooler, Server};

/// A new database, which is deleted when this value is dropped.
pub struct Database {
    admin: String,
    name: String,
}

impl Database {
    /// Creates a database on the server that the variable `ESKER_TEST_POSTGRES` names.
    ///
    /// # Panics
    ///
    /// Panics if the variable is not set.
    #[expect(clippy::new_without_default, reason = "it creates a database on a server")]
    pub fn new() -> Self {
        let admin = env::var("ESKER_TEST_POSTGRES")
            .expect("ESKER_TEST_POSTGRES must name a Postgres server: run ./test, which starts one");
        Self::on(&admin)
    }

    /// Creates a database on the server of this URL. Its user must have the right to do so.
    pub fn on(admin: &str) -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let database = Self {
            admin: admin.to_owned(),
            name: format!("esker_test_{}_{number}", process::id()),
        };
        database.administer("CREATE DATABASE", "").unwrap();
        database
    }

    /// The name, which is unique on the server.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The URL.
    pub fn url(&self) -> String {
        let (server, _) = self.admin.rsplit_once('/').expect("the URL names a database");
        format!("{server}/{}", self.name)
    }

    /// Ends every session on the database but the one that asks.
    pub async fn cut_connections(&self) {
        let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
            WHERE datname = current_database() AND pid <> pg_backend_pid()";
        self.client().await.batch_execute(cut).await.unwrap();
    }

    /// Opens a connection, which runs on the current runtime.
    pub async fn client(&self) -> Client {
        connect(&self.url()).await.unwrap()
    }

    /// Runs a statement about the database. It needs a thread of its own, as it must not block the runtime of the test.
    fn administer(&self, what: &str, how: &str) -> Result<(), Error> {
        let statement = format!("{what} {}{how}", self.name);
        let work = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime
                .unwrap()
                .block_on(async { connect(&self.admin).await?.batch_execute(&statement).await })
        };
        thread::scope(|scope| scope.spawn(work).join()).unwrap()
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // This fails if the test has stopped the server.
        let _result = self.administer("DROP DATABASE", " WITH (FORCE)");
    }
}

/// Opens a connection, which runs on the current runtime.
pub async fn connect(url: &str) -> Result<Client, Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
