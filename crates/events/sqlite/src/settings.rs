//! The settings of the SQLite engine.

use std::time::Duration;

/// The settings of this engine, beside the options that every engine takes.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The options of the database handle.
    pub database: esker_db_sqlite::Options,
    /// The capacity of the tag index's memtable, in rows. After a restart, its rows are derived again from
    /// the events, which takes a fraction of a second. Each takes
    /// [`WAITING_ROW_BYTES`](crate::WAITING_ROW_BYTES).
    pub waiting_tag_rows: usize,
    /// Removes the rows of vanished events in the background (STORE-D07), also those that an earlier process
    /// left: each insert looks for them. Otherwise, only
    /// [`finish_removals`](esker_events_api::EventStore::finish_removals) and left: each insert looks for them.
    /// Otherwise, only [`finish_removals`](esker_events_api::EventStore::finish_removals) and removals.
    pub background_removal: bool,
    /// The time for which a query with few look-ups may run on the thread of its caller, while a reader is
    /// free. That saves two context switches. A reader continues a query that takes longer. With zero,
    /// readers do all the work.
    pub short_read: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            database: esker_db_sqlite::Options::default(),
            waiting_tag_rows: 600_000,
            background_removal: true,
            short_read: Duration::from_millis(2),
        }
    }
}

impl Settings {
    /// The settings of an app: one reader, small caches, and few rows to derive after a start.
    pub fn small() -> Self {
        Self {
            database: esker_db_sqlite::Options {
                readers: 1,
                writer_cache: 4_000,
                reader_cache: 2_000,
                wal_limit: 8 << 20,
                ..Default::default()
            },
            waiting_tag_rows: 20_000,
            ..Self::default()
        }
    }
}
