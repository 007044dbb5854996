//! The rules for searches, on each engine.

#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use esker_events_api::{EventStore, Options};
use esker_events_memory::MemoryStore;
use esker_events_postgres::{DatabaseOptions, PostgresStore};
use esker_events_search::SearchStore;
use esker_events_sqlite::{Settings, SqliteStore};
use esker_events_suite::Engine;
use esker_testing::postgres::Database;
use tempfile::TempDir;

const BUDGET: Duration = Duration::from_mins(1);

/// A store in memory, with its index in memory.
struct Memory(Arc<SearchStore>);

impl Engine for Memory {
    async fn open(options: Options) -> Self {
        let store = Arc::new(MemoryStore::open(options));
        Self(Arc::new(SearchStore::new(store, None, BUDGET)))
    }

    fn store(&self) -> Arc<dyn EventStore> {
        self.0.clone()
    }
}

/// A file with the folder of its index.
struct Sqlite {
    store: Arc<SearchStore>,
    options: Options,
    folder: TempDir,
}

impl Sqlite {
    fn handle(folder: &TempDir, options: &Options) -> Arc<SearchStore> {
        let file = folder.path().join("events.db");
        let store = SqliteStore::open(&file, options.clone(), Settings::default()).unwrap();
        let index = folder.path().join("index");
        Arc::new(SearchStore::new(Arc::new(store), Some(index), BUDGET))
    }
}

impl Engine for Sqlite {
    async fn open(options: Options) -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self {
            store: Self::handle(&folder, &options),
            options,
            folder,
        }
    }

    fn store(&self) -> Arc<dyn EventStore> {
        self.store.clone()
    }

    async fn reopen(self) -> Self {
        self.store.close().await;
        Self {
            store: Self::handle(&self.folder, &self.options),
            ..self
        }
    }

    /// It shares the folder.
    async fn second(&self) -> Option<Arc<dyn EventStore>> {
        Some(Self::handle(&self.folder, &self.options))
    }
}

struct Postgres {
    store: Arc<SearchStore>,
    options: Options,
    database: Database,
    folder: TempDir,
}

impl Postgres {
    /// A handle with an index of its own, as on another host.
    async fn handle(database: &Database, folder: &TempDir, options: &Options) -> Arc<SearchStore> {
        let pool = DatabaseOptions {
            pool_size: 6,
            ..DatabaseOptions::default()
        };
        let store = PostgresStore::open(&database.url(), options.clone(), pool)
            .await
            .unwrap();
        let index = folder.path().join(format!("index {}", next_number()));
        Arc::new(SearchStore::new(Arc::new(store), Some(index), BUDGET))
    }
}

fn database_with_tables() -> Database {
    let database = Database::from_template("events", async |url: &str| {
        let schemas = [esker_events_postgres::SCHEMA];
        let handle = esker_events_postgres::Database::open(url, DatabaseOptions::default(), &schemas).await;
        handle.unwrap().close().await;
    });
    database.with_new_event_log()
}

/// A different number at each call.
fn next_number() -> usize {
    use std::sync::atomic::{AtomicUsize, Ordering};
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Engine for Postgres {
    async fn open(options: Options) -> Self {
        let database = database_with_tables();
        let folder = tempfile::tempdir().unwrap();
        Self {
            store: Self::handle(&database, &folder, &options).await,
            options,
            database,
            folder,
        }
    }

    fn store(&self) -> Arc<dyn EventStore> {
        self.store.clone()
    }

    async fn reopen(self) -> Self {
        self.store.close().await;
        Self {
            store: Self::handle(&self.database, &self.folder, &self.options).await,
            ..self
        }
    }

    async fn second(&self) -> Option<Arc<dyn EventStore>> {
        Some(Self::handle(&self.database, &self.folder, &self.options).await)
    }
}

mod memory {
    esker_events_suite::search_suite!(super::Memory);
}

mod sqlite {
    esker_events_suite::search_suite!(super::Sqlite);
}

mod postgres {
    esker_events_suite::search_suite!(super::Postgres, postgres);
}
