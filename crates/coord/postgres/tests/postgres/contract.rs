//! The contract's test suite on Postgres.

use std::sync::Arc;

use esker_coord_postgres::{Options, PostgresEngine};
use esker_coord_runtime::{Clock, Store};

use crate::{support::Database, wakes::NEVER};

/// With `BATCHES`, every claim of plain jobs is a batch claim (CQ-29).
pub(crate) struct Postgres<const BATCHES: bool> {
    database: Arc<Database>,
    clock: Clock,
    store: Store,
}

impl<const BATCHES: bool> Postgres<BATCHES> {
    async fn open_store(database: &Database, clock: &Clock) -> Store {
        let engine = PostgresEngine::open(&database.url(), options(clock))
            .await
            .unwrap();
        // `.ci/full` runs the whole suite like this.
        if BATCHES || std::env::var_os("ESKER_TEST_BATCH_CLAIMS").is_some() {
            return Store::new(engine.batching_all_claims());
        }
        Store::new(engine)
    }

    async fn on(database: Arc<Database>, clock: Clock) -> Self {
        let store = Self::open_store(&database, &clock).await;
        Self {
            database,
            clock,
            store,
        }
    }
}

/// A small pool, because many tests run on one server at a time.
pub(crate) fn options(clock: &Clock) -> Options {
    Options {
        clock: Some(clock.clone()),
        // On a busy machine, a test can pause for long.
        idle_transaction: NEVER,
        pool_size: 6,
        ..Options::default()
    }
}

impl<const BATCHES: bool> esker_coord_suite::Engine for Postgres<BATCHES> {
    const WRITERS_WAIT: bool = false;
    const PAYLOAD_LIMIT: Option<usize> = Some(7999);

    async fn open(clock: Clock) -> Self {
        let database = Database::with_tables();
        // `.ci/full` runs the suite with each default level (CX-13).
        if let Ok(level) = std::env::var("ESKER_TEST_ISOLATION") {
            database.default_to(&level).await;
        }
        Self::on(Arc::new(database), clock).await
    }

    fn store(&self) -> Store {
        self.store.clone()
    }

    async fn open_again(&self) -> Store {
        Self::open_store(&self.database, &self.clock).await
    }

    async fn reopen(self) -> Self {
        Self::on(self.database, self.clock).await
    }

    async fn cut_connections(&self) -> bool {
        self.database.cut_connections().await;
        true
    }
}

esker_coord_suite::suite!(Postgres<false>, postgres);
