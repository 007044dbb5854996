//! Stores on a test's own database, and the cost of statements.

use std::ops::Deref;

use esker_coord_postgres::{Options, PostgresEngine, Stats};
use esker_coord_runtime::Store;
use esker_testing::{poll_while, postgres};
use tokio_postgres::Client;

/// A database of one test.
pub(crate) struct Database(postgres::Database);

impl Deref for Database {
    type Target = postgres::Database;

    fn deref(&self) -> &postgres::Database {
        &self.0
    }
}

impl Database {
    pub(crate) fn new() -> Self {
        Self(postgres::Database::new())
    }

    /// Creates a database that has the store's tables already.
    pub(crate) fn with_tables() -> Self {
        Self(postgres::Database::from_template(
            "coordination",
            async |url: &str| {
                let engine = PostgresEngine::open(url, Options::default()).await.unwrap();
                engine.database().close().await;
            },
        ))
    }

    /// Sets the default isolation level of the sessions that begin from now on.
    pub(crate) async fn default_to(&self, level: &str) {
        let alter = format!(
            "ALTER DATABASE {} SET default_transaction_isolation = '{level}'",
            self.name()
        );
        self.client().await.batch_execute(&alter).await.unwrap();
    }

    pub(crate) fn on(admin: &str) -> Self {
        Self(postgres::Database::on(admin))
    }

    pub(crate) async fn open(&self) -> Store {
        self.open_with(Options::default()).await
    }

    pub(crate) async fn open_with(&self, options: Options) -> Store {
        Store::new(PostgresEngine::open(&self.url(), options).await.unwrap())
    }

    /// Opens a store and waits until its indexes are built, so that it runs no more statements of its own.
    pub(crate) async fn open_ready(&self, options: Options) -> Store {
        let store = self.open_with(options).await;
        poll_while!(!stats(&store).indexes_ready, tokio::task::yield_now().await);
        store
    }
}

/// The engine under a store.
pub(crate) fn engine(store: &Store) -> &PostgresEngine {
    store.engine().expect("the store is on Postgres")
}

/// The counters of a store's database handle.
pub(crate) fn stats(store: &Store) -> Stats {
    engine(store).database().stats()
}

/// The number of table and index pages that a statement reads.
pub(crate) async fn pages(client: &Client, sql: &str) -> i64 {
    let explain = format!("EXPLAIN (ANALYZE, BUFFERS, TIMING OFF) {sql}");
    client.batch_execute("BEGIN").await.unwrap();
    let plan = client.query(&explain, &[]).await.unwrap();
    client.batch_execute("ROLLBACK").await.unwrap();
    let mut lines = plan.iter().map(|row| row.get::<_, &str>(0));
    let buffers = lines.find(|line| line.contains("Buffers: shared")).unwrap();
    let numbers = buffers.split(' ').filter_map(|word| {
        let (kind, pages) = word.split_once('=')?;
        matches!(kind, "hit" | "read").then(|| pages.parse::<i64>().unwrap())
    });
    numbers.sum()
}

/// The rows and index entries that a new store reads during some work.
pub(crate) async fn rows_read(database: &Database, work: impl AsyncFnOnce(&Store)) -> i64 {
    let client = database.client().await;
    let number = async |sql| client.query_one(sql, &[]).await.unwrap().get::<_, i64>(0);
    let total = async || {
        // A session has reported its statistics once it has ended.
        let others = "SELECT count(*) FROM pg_stat_activity \
            WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()";
        esker_testing::poll_while!(number(others).await > 0);

        // PostgreSQL 14 publishes the reports later, but in order. So wait for that of one more session.
        let markers =
            "SELECT coalesce(sum(n_tup_ins), 0)::bigint FROM pg_stat_user_tables WHERE relname = 'marker'";
        let known = number(markers).await;
        let mark = "CREATE TABLE IF NOT EXISTS marker (); INSERT INTO marker DEFAULT VALUES";
        database.client().await.batch_execute(mark).await.unwrap();
        esker_testing::poll_while!(number(markers).await == known);
        number("SELECT ((SELECT sum(idx_tup_read) FROM pg_stat_user_indexes) + sum(seq_tup_read))::bigint FROM pg_stat_user_tables").await
    };

    let before = total().await;
    let store = database.open().await;
    work(&store).await;
    store.close().await;
    drop(store);
    total().await - before
}
