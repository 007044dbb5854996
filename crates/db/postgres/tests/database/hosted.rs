//! Hosted servers: few connections (DB-15, DB-34), and passwords that change (DB-35).

use std::{collections::HashSet, fs, time::Duration};

use esker_db_postgres::{
    Database, Error, Options,
    tokio_postgres::{Config, config::Host},
};
use esker_testing::{
    poll_while,
    postgres::{self, Server},
};
use futures_util::future::try_join_all;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::sleep,
};

use crate::support::open;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_34_a_pool_shrinks_despite_simultaneous_polls_and_grows_again() {
    let database = postgres::Database::new();
    let handle = open(&database, Options::default()).await;
    let client = database.client().await;
    let sessions = "SELECT FROM pg_stat_activity \
        WHERE datname = current_database() AND application_name = 'esker'";
    let connections = async || client.query(sessions, &[]).await.unwrap().len();
    let burst = async || {
        let transactions = try_join_all((0..6).map(|_| handle.begin())).await.unwrap();
        assert!(connections().await >= 7);
        for transaction in transactions {
            transaction.commit().await.unwrap();
        }
    };
    let used_by_polls = async || {
        let polls = (0..6).map(|_| handle.read("SELECT pg_backend_pid()", &[]));
        let answers = try_join_all(polls).await.unwrap();
        let sessions: HashSet<i32> = answers.iter().map(|rows| rows[0].get(0)).collect();
        sessions.len()
    };

    burst().await;
    poll_while!(
        used_by_polls().await > 2 || connections().await != 3,
        sleep(Duration::from_secs(2)).await
    );
    burst().await;
}

/// A mock of a session pooler, which forwards two clients and refuses all later ones.
struct SessionPooler {
    url: String,
    port: u16,
    refusals: watch::Receiver<usize>,
}

impl SessionPooler {
    async fn start(database: &postgres::Database, code: &str, message: &str) -> Self {
        let config: Config = database.url().parse().unwrap();
        let Some(Host::Tcp(host)) = config.get_hosts().first() else {
            panic!("the test server listens on TCP");
        };
        let server = format!("{host}:{}", config.get_ports()[0]);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let url = database.url().replace(&server, &address.to_string()) + "?sslmode=disable";
        let fields = format!("SFATAL\0VFATAL\0C{code}\0M{message}\0\0");
        let (counter, refusals) = watch::channel(0);

        tokio::spawn(async move {
            for _ in 0..2 {
                let (mut client, _) = listener.accept().await.unwrap();
                let mut upstream = TcpStream::connect(&server).await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut upstream).await });
            }
            while let Ok((client, _)) = listener.accept().await {
                Self::refuse(client, &fields).await;
                counter.send_modify(|count| *count += 1);
            }
        });
        Self {
            url,
            port: address.port(),
            refusals,
        }
    }

    /// Answers the startup message with an `ErrorResponse`.
    async fn refuse(mut client: TcpStream, fields: &str) {
        let mut startup = vec![0; client.read_u32().await.unwrap() as usize - 4];
        client.read_exact(&mut startup).await.unwrap();

        let length = u32::try_from(fields.len() + 4).unwrap().to_be_bytes();
        let response = [b"E", &length[..], fields.as_bytes()].concat();
        client.write_all(&response).await.unwrap();
    }

    async fn open(&self) -> Result<Database, Error> {
        Database::open(&self.url, Options::default(), &[]).await
    }

    /// Makes a call while the only connection is taken, and frees that once the call has tried again.
    async fn call_at_the_limit(&mut self) -> Result<(), Error> {
        let handle = self.open().await.unwrap();
        let held = handle.begin().await.unwrap();
        let release = async {
            self.refusals.wait_for(|count| *count >= 3).await.unwrap();
            held.commit().await
        };
        tokio::try_join!(handle.read("SELECT 1", &[]), release).map(drop)
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_15_calls_wait_at_the_limit_of_a_pooler_and_other_errors_are_returned() {
    let database = postgres::Database::new();
    for (code, message, is_limit) in [
        (
            "XX000",
            "(EMAXCONNSESSION) max clients reached in session mode",
            true,
        ),
        ("XX000", "Max client connections reached", true),
        ("08P01", "no more connections allowed (max_client_conn)", true),
        ("XX000", "Tenant or user not found", false),
    ] {
        let mut pooler = SessionPooler::start(&database, code, message).await;
        match pooler.call_at_the_limit().await {
            Ok(()) => assert!(is_limit, "{message}"),
            Err(error) => assert!(!is_limit && error.to_string().contains(message), "{error}"),
        }

        // A new handle has no connection to wait for. Workers start again if the server is unavailable.
        let error = pooler.open().await.unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
        assert_eq!(error.is_unavailable(), is_limit, "{error}");
    }

    let handle = open(&database, Options::default()).await;
    let raise = "DO $$ BEGIN RAISE 'max clients reached' USING ERRCODE = 'XX000'; END $$";
    assert!(!handle.write(raise, &[]).await.unwrap_err().is_unavailable());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_15_calls_also_wait_if_the_url_lists_several_servers() {
    let database = postgres::Database::new();
    let mut pooler = SessionPooler::start(&database, "53300", "too many connections").await;
    pooler.url = pooler.url.replace('@', &format!("@127.0.0.1:{},", pooler.port));
    pooler.call_at_the_limit().await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_35_the_pool_and_the_listener_use_a_rotated_password() {
    let access = "host all postgres 127.0.0.1/32 trust\nhost all app 127.0.0.1/32 password\n";
    let server = Server::start_with("-c fsync=off", &[]);
    server.set_access(access);
    server.ask("CREATE ROLE app LOGIN PASSWORD 'old'; CREATE SCHEMA esker AUTHORIZATION app");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "*:*:*:app:old").unwrap();
    let login = server.admin().replace("postgres@", "app@");
    let url = format!("{login}?passfile={}", file.path().display());
    let options = Options {
        listener_url: Some(url.clone()),
        ..Options::default()
    };
    let handle = Database::open(&url, options, &[]).await.unwrap();

    server.ask("ALTER ROLE app PASSWORD 'new'");
    server.ask("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'");
    let error = handle.read("SELECT 1", &[]).await.unwrap_err();
    assert!(
        error.to_string().contains("password authentication failed"),
        "{error}"
    );

    fs::write(&file, "*:*:*:app:new").unwrap();
    handle.read("SELECT 1", &[]).await.unwrap();
    poll_while!(
        handle.stats().reconnects == 0,
        sleep(Duration::from_millis(20)).await
    );

    let overridden = Database::open(&format!("{url}&password=old"), Options::default(), &[]).await;
    assert!(overridden.is_err());
}
