//! The options in the URL of a SQLite file (CX-02).

use std::{path::Path, time::Duration};

use esker_db_api::{location::decode, parse_duration};

use crate::{Database, Error, Options, Schema, Synchronous};

const OPTION_NAMES: &str = "adopt, synchronous, readers, busy_timeout_ms, read_budget_ms, idle_transaction_ms, inotify, watch_interval_ms, \
    safety_poll_ms, writer_cache_kib, reader_cache_kib, wal_limit_bytes, max_pages, migrate, mode";

impl Options {
    /// Sets the options that follow the `?` of a URL. The error says what is wrong.
    ///
    /// Returns the value of `read_budget_ms`, if it is given. `Options` has no field for it, because each component has
    /// its own time limit for reads.
    pub fn set_from_url(&mut self, options: &str) -> Result<Option<Duration>, String> {
        let mut read_budget = None;
        for pair in options.split('&').filter(|pair| !pair.is_empty()) {
            let (name, raw) = pair.split_once('=').unwrap_or((pair, ""));
            let value = decode(raw)?;

            let wrong = |takes| format!("the option `{name}` takes {takes}, not `{raw}`");
            let flag = || value.parse::<bool>().map_err(|_| wrong("`true` or `false`"));
            let not_whole = |_| wrong("a whole number");
            let millis =
                || parse_duration(&value, "ms").map_err(|_| wrong("milliseconds, or a duration such as 5s"));

            match name {
                "adopt" => self.adopt = flag()?,
                "synchronous" if value == "full" => self.synchronous = Synchronous::Full,
                "synchronous" if value == "normal" => self.synchronous = Synchronous::Normal,
                "synchronous" => return Err(wrong("`full` or `normal`")),
                "readers" => self.readers = value.parse().map_err(not_whole)?,
                "busy_timeout_ms" => self.busy_timeout = millis()?,
                "read_budget_ms" => read_budget = Some(millis()?),
                "idle_transaction_ms" => self.idle_transaction = millis()?,
                "inotify" => self.inotify = flag()?,
                "watch_interval_ms" => self.watch_interval = millis()?,
                "safety_poll_ms" => self.safety_poll = millis()?,
                "writer_cache_kib" => self.writer_cache = value.parse().map_err(not_whole)?,
                "reader_cache_kib" => self.reader_cache = value.parse().map_err(not_whole)?,
                "wal_limit_bytes" => self.wal_limit = value.parse().map_err(not_whole)?,
                "max_pages" => self.max_pages = Some(value.parse().map_err(not_whole)?),
                // The value is only validated here. `ensure_migrated` acts on it.
                "migrate" => drop(flag()?),
                // Other SQLite libraries need `mode=rwc` to create a file. It is accepted, so that one URL works for
                // both.
                "mode" if value == "rwc" => {}
                "mode" => return Err(wrong("`rwc`")),
                _ => return Err(format!("unknown option `{name}`; the options are {OPTION_NAMES}")),
            }
        }
        Ok(read_budget)
    }
}

/// Fails if the options of a URL have `migrate=false`, and opening the file would create or upgrade tables (DB-29).
pub fn ensure_migrated(path: &Path, url_options: &str, schemas: &[Schema]) -> Result<(), Error> {
    // The last `migrate` option applies. Without one, migrating is allowed.
    let migrates = url_options
        .rsplit('&')
        .find_map(|pair| pair.strip_prefix("migrate="));
    if migrates.is_none_or(|value| decode(value).is_ok_and(|value| value == "true")) {
        return Ok(());
    }

    // A read-only open reports missing or old tables instead of migrating them.
    let options = Options {
        read_only: true,
        adopt: true,
        readers: 1,
        ..Options::default()
    };
    let schemas = [&[crate::wakes::SCHEMA, crate::history::SCHEMA], schemas].concat();
    match path.exists().then(|| Database::open(path, options, &schemas)) {
        None | Some(Err(Error::NoTables(_) | Error::OldTables { .. })) => Err(Error::NotMigrated),
        Some(opened) => opened.map(drop),
    }
}
