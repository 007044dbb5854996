//! The contract's suite on SQLite, once for each state that the tag index can be in: every row waiting in memory,
//! every row in the file, and shards flushed in between. The rows of vanished events stay until a test or a sweep removes
//! them, or are removed in the background at once. Both presets take part (STORE-I02).

#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use esker_coord_runtime::Store;
use esker_coord_sqlite::SqliteEngine;
use esker_db_sqlite::{Database, Error, Savepoint, block_on};
use esker_events_api::{EventStore, Indexes, Options, Part};
use esker_events_sqlite::{SCHEMA, Settings, SqliteStore};
use esker_events_suite::Engine;
use tempfile::TempDir;

/// A reader continues each query that finds more than some events.
const A_MOMENT: Duration = Duration::from_nanos(1);
const A_SECOND: Duration = Duration::from_secs(1);

/// A store whose tag index lets `WAITING` rows wait, and that removes vanished events in the background or not.
struct Sqlite<const WAITING: usize, const BACKGROUND: bool> {
    store: SqliteStore,
    options: Options,
    folder: TempDir,
}

impl<const WAITING: usize, const BACKGROUND: bool> Sqlite<WAITING, BACKGROUND> {
    fn handle(folder: &TempDir, options: &Options) -> SqliteStore {
        let settings = Settings {
            waiting_tag_rows: WAITING,
            background_removal: BACKGROUND,
            short_read: if WAITING == 0 { A_MOMENT } else { A_SECOND },
            ..if BACKGROUND {
                Settings::small()
            } else {
                Settings::default()
            }
        };
        let schemas = [SCHEMA, esker_coord_sqlite::SCHEMA];
        let database = Database::open(
            &folder.path().join("events.db"),
            settings.database.clone(),
            &schemas,
        );
        let store = SqliteStore::on(database.unwrap(), options.clone(), &settings).unwrap();
        if WAITING == 0 || BACKGROUND {
            // These begin as an app's store. One of them becomes a relay's when it is opened again.
            let is_relay = WAITING == 0 && block_on(store.stats()).unwrap().events > 0;
            block_on(store.set_indexes(Indexes::default().author_tags(is_relay))).unwrap();
            block_on(store.build_indexes()).unwrap();
        }
        store
    }
}

impl<const WAITING: usize, const BACKGROUND: bool> Engine for Sqlite<WAITING, BACKGROUND> {
    const DAMAGES: &'static [(Part, &'static str)] = &[
        (Part::Index, "DELETE FROM esker_events_by_time WHERE time = 10"),
        (
            Part::Index,
            "UPDATE esker_events_by_kind SET author = author + 1 WHERE kind = 1",
        ),
        (Part::Index, "UPDATE esker_events_by_kind SET author = author + 1"),
        (Part::Index, "DELETE FROM esker_tag_blocks"),
        (Part::Index, "DELETE FROM esker_tag_runs"),
        (Part::Index, "UPDATE esker_tag_runs SET newest = newest - 1"),
        (Part::Index, "UPDATE esker_tag_parts SET filter = zeroblob(8)"),
        // The last byte belongs to the `seq` of a row.
        (
            Part::Index,
            "UPDATE esker_tag_blocks SET packed = unhex(hex(substr(packed, 1, length(packed) - 1)) || '02')",
        ),
        // The mark of each block's first row, too high and too low.
        (
            Part::Index,
            "UPDATE esker_tag_blocks SET packed = unhex(hex(substr(packed, 1, 20)) || 'FFFF' || hex(substr(packed, 23)))",
        ),
        (
            Part::Index,
            "UPDATE esker_tag_blocks SET packed = unhex(hex(substr(packed, 1, 20)) || '0000' || hex(substr(packed, 23)))",
        ),
        (Part::Index, "DELETE FROM esker_events_by_address"),
        (Part::Index, "UPDATE esker_events_by_expiry SET expires = 5"),
        (Part::Index, "DELETE FROM esker_deletions"),
        (Part::Index, "INSERT INTO esker_deletions VALUES (1, 2)"),
        (Part::Index, "DELETE FROM esker_vanishes"),
        (Part::Index, "UPDATE esker_events SET kind = 7 WHERE kind = 0"),
        (
            Part::Index,
            "UPDATE esker_events SET expires = 1 WHERE expires IS NULL",
        ),
        (Part::Sums, "UPDATE esker_event_sums SET events = events + 1"),
        (Part::Sums, "UPDATE esker_event_sums SET time = 8"),
        (
            Part::Figures,
            "UPDATE esker_event_kinds SET events = events + 1 WHERE kind = 1",
        ),
        (Part::Figures, "DELETE FROM esker_event_kinds WHERE kind = 62"),
        (
            Part::Log,
            "UPDATE sqlite_sequence SET name = 'esker_mislaid' WHERE name = 'esker_events'",
        ),
        (Part::Log, "UPDATE esker_event_removals SET reason = 'mislaid'"),
        (
            Part::Log,
            "UPDATE esker_removed_events SET bits = x'ffffffffffff'",
        ),
    ];
    const FORGETTING: &'static [&'static str] = &[
        "DELETE FROM esker_deletions",
        "DELETE FROM esker_vanishes",
        "DELETE FROM esker_events_by_address",
    ];

    async fn open(options: Options) -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self {
            store: Self::handle(&folder, &options),
            options,
            folder,
        }
    }

    fn store(&self) -> Arc<dyn EventStore> {
        Arc::new(self.store.clone())
    }

    fn coordination(&self) -> Option<Store> {
        let (database, clock) = (self.store.database().clone(), self.options.clock.clone());
        Some(Store::new(SqliteEngine::on(database, clock, Duration::MAX)))
    }

    async fn reopen(self) -> Self {
        self.store.close().await;
        let Self { options, folder, .. } = self;
        Self {
            store: Self::handle(&folder, &options),
            options,
            folder,
        }
    }

    async fn second(&self) -> Option<Arc<dyn EventStore>> {
        Some(Arc::new(Self::handle(&self.folder, &self.options)))
    }

    async fn fail_on(&self, kind: u16) -> bool {
        let trigger = format!(
            "CREATE TRIGGER refusal AFTER INSERT ON esker_events_by_kind WHEN new.kind = {kind}
             BEGIN SELECT raise(ABORT, 'refused by the test'); END"
        );
        let create = move |savepoint: &mut Savepoint<'_>| {
            savepoint.connection().execute_batch(&trigger)?;
            Ok::<_, Error>(())
        };
        self.store.database().write(create).await.unwrap();
        true
    }

    async fn execute(&self, statement: String) -> u64 {
        let execute = move |savepoint: &mut Savepoint<'_>| {
            savepoint
                .connection()
                .execute(&statement, [])
                .map_err(Error::from)
        };
        self.store.database().write(execute).await.unwrap() as u64
    }
}

mod all_rows_wait {
    esker_events_suite::suite!(super::Sqlite<1_000_000, false>, slow);
}

mod some_rows_wait {
    esker_events_suite::suite!(super::Sqlite<60, true>);
}

mod no_row_waits {
    esker_events_suite::suite!(super::Sqlite<0, false>, slow);
}
