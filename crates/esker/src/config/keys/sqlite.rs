//! The keys of `[sqlite]`.

use super::{Key, bool, choice, integer};

pub(super) fn keys() -> Vec<Key> {
    let defaults = esker_events_sqlite::Settings::default();

    vec![
        choice(
            "sqlite.durability",
            "full",
            &["full", "normal"],
            "When an event counts as stored. With `full`, it has been flushed to disk. With `normal`, it has \
             been handed to the operating system, so a power failure can lose the newest events.",
        ),
        integer(
            "sqlite.readers",
            0,
            (0, 256),
            "Number of reader threads. 0 means one per core, but at least two.",
        ),
        integer(
            "sqlite.reader_cache_kib",
            0,
            (0, 16_000_000),
            "Deprecated: use `memory_mib`. The page cache of each reader, in KiB. 0 leaves its size to `memory_mib`.",
        ),
        integer(
            "sqlite.writer_cache_kib",
            0,
            (0, 16_000_000),
            "Deprecated: use `memory_mib`. The page cache of the writer, in KiB. 0 leaves its size to `memory_mib`.",
        ),
        integer(
            "sqlite.wal_bytes",
            defaults.database.wal_limit.cast_signed(),
            (1 << 20, 1 << 34),
            "Size at which the write-ahead log is checkpointed, in bytes. Unless this is set, an `import` or `copy` that has the \
             store to itself lets the log grow to a sixteenth of the store, up to 1 GiB.",
        ),
        integer(
            "sqlite.preload_mib",
            4096,
            (0, 1 << 23),
            "How much of the file's end a starting relay loads into the system's cache, in MiB. It uses at most half of the \
             free memory.",
        ),
        bool(
            "sqlite.inotify",
            defaults.database.inotify,
            "Use inotify to detect commits by other processes. With `false`, the file is polled every 2 ms, for \
             file systems that do not support inotify.",
        ),
        bool(
            "sqlite.accept_missing_log",
            defaults.database.accept_missing_log,
            "Open a store even if its write-ahead log was removed or not copied with it. The newest writes are \
             lost.",
        ),
        bool(
            "sqlite.adopt",
            defaults.database.adopt,
            "Add Esker's tables to another program's SQLite database. This is only needed on the first start.",
        ),
        integer(
            "sqlite.max_bytes",
            0,
            (0, 1 << 43),
            "Maximum size of the database file, in bytes. A full store accepts no more events. 0 means no limit.",
        ),
        bool(
            "sqlite.index_author_tags",
            true,
            "Index each tag together with its author, for filters with both. With `false`, a new store is smaller. A store \
             that has the index keeps it.",
        ),
        integer(
            "sqlite.waiting_tag_rows",
            defaults
                .waiting_tag_rows
                .try_into()
                .expect("the default is small"),
            (0, 10_000_000),
            "Maximum number of tag index rows buffered in memory before they are written, as far as \
             `memory_mib` allows.",
        ),
    ]
}
