//! The contract's suite on Postgres: with remembered events and heads, and without, so that the server answers every query.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use esker_coord_postgres::PostgresEngine;
use esker_coord_runtime::Store;
use esker_events_api::{EventStore, Options, Part};
use esker_events_postgres::{DatabaseOptions, PostgresStore, SCHEMA};
use esker_events_suite::Engine;
use esker_testing::postgres::Database;

struct Postgres<const REMEMBERS: bool> {
    store: PostgresStore,
    options: Options,
    database: Database,
}

fn database_with_tables() -> Database {
    let database = Database::from_template("both_stores", async |url: &str| {
        let schemas = [SCHEMA, esker_coord_postgres::SCHEMA];
        let handle = esker_events_postgres::Database::open(url, DatabaseOptions::default(), &schemas).await;
        handle.unwrap().close().await;
    });
    database.with_new_event_log()
}

/// A small pool, because many tests run on one server at a time.
async fn open(database: &Database, options: &Options) -> PostgresStore {
    let pool = DatabaseOptions {
        pool_size: 6,
        ..DatabaseOptions::default()
    };
    let schemas = [SCHEMA, esker_coord_postgres::SCHEMA];
    let handle = esker_events_postgres::Database::open(&database.url(), pool, &schemas).await;
    PostgresStore::on(handle.unwrap(), options.clone()).await.unwrap()
}

impl<const REMEMBERS: bool> Engine for Postgres<REMEMBERS> {
    const DAMAGES: &'static [(Part, &'static str)] = &[
        (Part::Index, "DELETE FROM esker.event_tags"),
        (Part::Index, "UPDATE esker.event_tags SET tag = tag + 1"),
        (
            Part::Index,
            "INSERT INTO esker.event_tags SELECT * FROM esker.event_tags",
        ),
        (Part::Index, "DELETE FROM esker.event_requests"),
        (
            Part::Index,
            "INSERT INTO esker.event_requests VALUES (1, 2, 3, 4)",
        ),
        (Part::Index, "UPDATE esker.events SET time = time + 1"),
        (
            Part::Index,
            "UPDATE esker.events SET address = NULL, kind = 7 WHERE kind = 0",
        ),
        (Part::Index, "DELETE FROM esker.event_lists"),
        (Part::Index, "UPDATE esker.event_lists SET time = time + 1"),
        (Part::Index, "UPDATE esker.event_lists SET pubkey = NULL"),
        (
            Part::Index,
            "UPDATE esker.event_lists SET entries[1] = entries[1] # (1::bigint << 40)",
        ),
        (Part::Index, "UPDATE esker.events SET mark = mark + 1"),
        (Part::Index, "UPDATE esker.events SET id_rest = 'x'"),
        (Part::Index, "UPDATE esker.event_lists SET pubkey = 'x'"),
        (
            Part::Index,
            "UPDATE esker.events SET expires = 1 WHERE expires IS NULL",
        ),
        (Part::Sums, "UPDATE esker.event_sums SET total = total + 1"),
        (Part::Sums, "UPDATE esker.event_sums SET time = 8"),
        (
            Part::Figures,
            "UPDATE esker.event_kinds SET events = events + 1 WHERE kind = 1",
        ),
        (Part::Figures, "DELETE FROM esker.event_kinds WHERE kind = 62"),
        // An offset passes the counter. If the counter went back instead, the open store could mend it first (DB-12).
        (
            Part::Log,
            "UPDATE esker.event_removals SET seq = 1000 WHERE seq = (SELECT max(seq) FROM esker.event_removals)",
        ),
        (Part::Log, "UPDATE esker.event_removals SET reason = 'mislaid'"),
    ];
    const FORGETTING: &'static [&'static str] = &[
        "DELETE FROM esker.event_requests",
        "UPDATE esker.events SET address = NULL",
    ];

    async fn open(mut options: Options) -> Self {
        if !REMEMBERS {
            options.cached_bytes = 0;
        }
        let database = database_with_tables();
        Self {
            store: open(&database, &options).await,
            options,
            database,
        }
    }

    fn store(&self) -> Arc<dyn EventStore> {
        Arc::new(self.store.clone())
    }

    fn coordination(&self) -> Option<Store> {
        Some(Store::new(PostgresEngine::on(self.store.database().clone())))
    }

    async fn reopen(self) -> Self {
        self.store.close().await;
        let Self {
            options, database, ..
        } = self;
        Self {
            store: open(&database, &options).await,
            options,
            database,
        }
    }

    async fn second(&self) -> Option<Arc<dyn EventStore>> {
        Some(Arc::new(open(&self.database, &self.options).await))
    }

    async fn execute(&self, statement: String) -> u64 {
        let transaction = self.store.database().begin().await.unwrap();
        let changed = transaction.client().unwrap().execute(&statement, &[]).await;
        transaction.commit().await.unwrap();
        changed.unwrap()
    }
}

mod with_heads {
    esker_events_suite::suite!(crate::Postgres<true>, postgres);
}

mod without_heads {
    esker_events_suite::suite!(crate::Postgres<false>, postgres, slow);
}
