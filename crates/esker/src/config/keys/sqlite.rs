//! The keys of `[sqlite]`.

use esker_coord::sqlite::Options;
use esker_events_sqlite::Settings;
use serde::Deserialize;

use super::{bool, choice, fields, integer, section};

section! {
    /// `[sqlite]`
    struct Sqlite(prefix = "sqlite.", database: Options) {
        /// When an event counts as stored. With `full`, it has been flushed to disk. With `normal`, it has
        /// been handed to the operating system, so a power failure can lose the newest events.
        durability: Durability = choice("full", &["full", "normal"]);

        /// Number of reader threads. 0 means one per core, but at least two.
        #[serde(deserialize_with = "fields::optional")]
        readers: Option<usize> = integer(0, (0, 256));

        /// Size at which the write-ahead log is checkpointed, in bytes. Unless this is set, an `import` or
        /// `copy` that has the store to itself lets the log grow to a sixteenth of the store, up to 1 GiB.
        wal_bytes: u64 = integer(database.wal_limit.cast_signed(), (1 << 20, 1 << 34)) => database.wal_limit;

        /// How much of the file's end a starting relay loads into the system's cache, in MiB. It uses at most
        /// half of the free memory.
        preload_mib: u64 = integer(4096, (0, 1 << 23));

        /// Use inotify to detect commits by other processes. With `false`, the file is polled every 2 ms, for
        /// file systems that do not support inotify.
        inotify: bool = bool(database.inotify) => database.inotify;

        /// Open a store even if its write-ahead log was removed or not copied with it. The newest writes are
        /// lost.
        accept_missing_log: bool = bool(database.accept_missing_log) => database.accept_missing_log;

        /// Add Esker's tables to another program's SQLite database. This is only needed on the first start.
        adopt: bool = bool(database.adopt) => database.adopt;

        /// Maximum size of the database file, in bytes. A full store accepts no more events. 0 means no
        /// limit.
        #[serde(deserialize_with = "fields::optional")]
        max_bytes: Option<u64> = integer(0, (0, 1 << 43));

        /// Index each tag together with its author, for filters with both. With `false`, a new store is
        /// smaller. A store that has the index keeps it.
        index_author_tags: bool = bool(true);

        /// Maximum number of tag index rows buffered in memory before they are written, as far as
        /// `memory_mib` allows.
        waiting_tag_rows: u64 = integer(default_waiting_tag_rows(), (0, 10_000_000));
    }
}

/// The point at which an event counts as stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Durability {
    Full,
    Normal,
}

fn default_waiting_tag_rows() -> i64 {
    let rows = Settings::default().waiting_tag_rows;
    rows.try_into().expect("the default is small")
}
