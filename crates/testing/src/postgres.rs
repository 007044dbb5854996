//! Temporary databases on the Postgres server that `./test` started, or on another.

use std::{
    env, fs,
    hash::{BuildHasher as _, RandomState},
    path::PathBuf,
    process, thread,
};

use tokio_postgres::{Client, Error, NoTls, error::SqlState};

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
        Self::copy_of("template1").unwrap()
    }

    /// Creates a database with the tables that `create_tables` installs at the URL that it gets. On the temporary server of
    /// `./test`, the first result is saved under `name`, and later tests copy it, which is several times faster.
    pub fn from_template(name: &str, create_tables: impl AsyncFnOnce(&str) + Send) -> Self {
        let create = || {
            let database = Self::new();
            let url = database.url();
            block_on(async move || Box::pin(create_tables(&url)).await);
            database
        };

        if template_cluster().is_none() {
            return create();
        }

        let template = format!("esker_template_{name}");
        match Self::copy_of(&template) {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_DATABASE) => {}
            copied => return copied.unwrap(),
        }

        // The template gets its name only when it is complete. Renaming fails if another test was faster.
        let renamed = create().administer("ALTER DATABASE", &format!(" RENAME TO {template}"));
        Self::copy_of(&template).unwrap_or_else(|error| panic!("{error:?}; saving the template: {renamed:?}"))
    }

    /// Gives the empty event store in a copy of a template its own random identity and hash key, as a new store has.
    #[must_use]
    pub fn with_new_event_log(self) -> Self {
        let renew = "UPDATE esker.event_era SET number = DEFAULT; UPDATE esker.event_log \
            SET secret = uuid_send(gen_random_uuid()), epoch = hashtextextended(gen_random_uuid()::text, 0)";
        execute(&self.url(), renew).unwrap();
        self
    }

    /// Creates a database on the server of this URL. Its user must have the right to do so.
    pub fn on(admin: &str) -> Self {
        Self::create(admin, "").unwrap()
    }

    fn copy_of(template: &str) -> Result<Self, Error> {
        let admin = env::var("ESKER_TEST_POSTGRES")
            .expect("ESKER_TEST_POSTGRES must name a Postgres server: run ./test, which starts one");
        // On a server that never flushes, copying files is faster than logging pages. Version 14 always copies files.
        let has_strategies = template_cluster()
            .is_some_and(|cluster| fs::read_to_string(cluster.join("PG_VERSION")).unwrap().trim() != "14");
        let strategy = if has_strategies { " STRATEGY FILE_COPY" } else { "" };
        Self::create(&admin, &format!(" TEMPLATE {template}{strategy}"))
    }

    fn create(admin: &str, options: &str) -> Result<Self, Error> {
        // The name is random, because a database can outlive its test, and a long run uses each process id many times.
        let name = format!("esker_test_{}", RandomState::new().hash_one(process::id()));

        execute(admin, &format!("CREATE DATABASE {name}{options}"))?;
        Ok(Self {
            admin: admin.to_owned(),
            name,
        })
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

    /// Ends every other session on the database.
    pub async fn cut_connections(&self) {
        let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
            WHERE datname = current_database() AND pid <> pg_backend_pid()";
        self.client().await.batch_execute(cut).await.unwrap();
    }

    /// Opens a connection, which runs on the current runtime.
    pub async fn client(&self) -> Client {
        connect(&self.url()).await.unwrap()
    }

    /// Runs a statement about the database.
    fn administer(&self, what: &str, how: &str) -> Result<(), Error> {
        execute(&self.admin, &format!("{what} {}{how}", self.name))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // This fails if the test has stopped the server, or if the database has become a template.
        let _result = self.administer("DROP DATABASE", " WITH (FORCE)");
    }
}

/// An unused data folder from `initdb`. `./test` names one only if it has started a temporary server from it.
fn template_cluster() -> Option<PathBuf> {
    env::var_os("ESKER_TEST_TEMPLATE_CLUSTER").map(PathBuf::from)
}

fn execute(url: &str, statements: &str) -> Result<(), Error> {
    block_on(async move || connect(url).await?.batch_execute(statements).await)
}

/// Runs `work` on a thread and a runtime of its own, because the caller may be inside a runtime.
fn block_on<T: Send>(work: impl AsyncFnOnce() -> T + Send) -> T {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(work())
    };
    thread::scope(|scope| scope.spawn(run).join()).unwrap()
}

/// Opens a connection, which runs on the current runtime.
pub async fn connect(url: &str) -> Result<Client, Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
