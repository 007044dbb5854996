//! The contract's test suite on Postgres.

use std::sync::Arc;

use esker_coord_postgres::Options;
use esker_coord_runtime::{Clock, Store};

use crate::{support::Database, wakes::NEVER};

struct Postgres {
    database: Arc<Database>,
    clock: Clock,
    store: Store,
}

impl Postgres {
    async fn on(database: Arc<Database>, clock: Clock) -> Self {
        let store = database.open_with(options(&clock)).await;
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

impl esker_coord_suite::Engine for Postgres {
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
        self.database.open_with(options(&self.clock)).await
    }

    async fn reopen(self) -> Self {
        Self::on(self.database, self.clock).await
    }

    async fn cut_connections(&self) -> bool {
        self.database.cut_connections().await;
        true
    }
}

esker_coord_suite::suite!(Postgres, postgres);
