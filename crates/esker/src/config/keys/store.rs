//! The keys of `[postgres]`, `[search]` and `[backup]`.

use super::{U32, bool, checks, fields, integer, list, section, text};

section! {
    /// `[postgres]`
    struct Postgres(prefix = "postgres.") {
        /// The URLs of physical standbys that take queries off the primary. A standby is used only once it
        /// has every commit that the query must see, so results never depend on it.
        #[serde(deserialize_with = "fields::entries")]
        read_urls: Vec<String> = list("", checks::postgres_urls);
    }
}

section! {
    /// `[search]`
    struct Search(prefix = "search.") {
        /// Answer filters that have a `search` field (NIP-50). A build with `--no-default-features` needs the
        /// `search` feature for this.
        enabled: bool = bool(true);

        /// The folder of the search index. By default it is `esker.db-search` next to the SQLite file, or
        /// `./esker-…-search` for PostgreSQL, with a different number for each store. You can delete it while
        /// it is not in use; it is then rebuilt.
        #[serde(deserialize_with = "fields::optional")]
        folder: Option<String> = text("", checks::any);
    }
}

section! {
    /// `[backup]`
    struct Backup(prefix = "backup.") {
        /// Let the running relay make and verify backups of a SQLite store. `esker restore` brings one back.
        /// Copy them to another machine too.
        enabled: bool = bool(false);

        /// The folder of the backups. By default it is `esker.db-backups` next to the SQLite file. Each store
        /// needs its own.
        #[serde(deserialize_with = "fields::optional")]
        folder: Option<String> = text("", checks::any);

        /// The time between two backups.
        interval_secs: u64 = integer(86_400, (1, U32));

        /// The number of backups to keep. Each is as large as the store, and has the events that were deleted
        /// after it was made.
        keep: usize = integer(3, (1, 10_000));
    }
}
