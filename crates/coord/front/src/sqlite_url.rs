//! The options in the URL of a SQLite file.

use esker_coord_runtime::Result;
use esker_coord_sqlite::Settings;

use crate::location::invalid;

/// Parses the text after `?`.
pub(crate) fn settings(options: &str) -> Result<Settings> {
    let mut settings = Settings::default();
    // The time limit for reads belongs to the store and not to the database handle, so it is returned separately.
    let read_budget = settings.database.set_from_url(options).map_err(invalid)?;
    settings.read_budget = read_budget.unwrap_or(settings.read_budget);
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use esker_coord_sqlite::Synchronous;

    use super::*;

    #[test]
    fn cx_02_a_url_sets_the_options_of_a_file() {
        let default = settings("").unwrap().database;
        assert!(default.inotify && !default.adopt);
        let settings = settings(
            "synchronous=normal&readers=3&busy_timeout_ms=1&read_budget_ms=2&idle_transaction_ms=3&inotify=false\
             &watch_interval_ms=%34&safety_poll_ms=5&writer_cache_kib=6&reader_cache_kib=7&wal_limit_bytes=8&max_pages=9&adopt=true",
        )
        .unwrap();
        let database = settings.database;
        assert_eq!(database.synchronous, Synchronous::Normal);
        assert!(!database.inotify && database.adopt);
        let spans = [
            database.busy_timeout,
            settings.read_budget,
            database.idle_transaction,
            database.watch_interval,
            database.safety_poll,
        ];
        assert_eq!(spans.map(|span| span.as_millis()), [1, 2, 3, 4, 5]);
        assert_eq!(
            (database.readers, database.wal_limit, database.max_pages),
            (3, 8, Some(9))
        );
        assert_eq!((database.writer_cache, database.reader_cache), (6, 7));
    }

    #[test]
    fn cx_08_commits_are_flushed_by_default() {
        assert_eq!(settings("").unwrap().database.synchronous, Synchronous::Full);
    }

    #[test]
    fn cx_02_a_wrong_option_is_refused_with_a_hint() {
        for (options, hint) in [
            (
                "reader=2",
                "unknown option `reader`; the options are adopt, synchronous, readers",
            ),
            ("cache=shared", "`cache`"),
            ("readers=many", "`readers` takes a whole number, not `many`"),
            ("readers", "`readers` takes"),
            ("max_pages=-1", "`max_pages`"),
            ("synchronous=off", "`full` or `normal`, not `off`"),
            ("inotify=1", "`true` or `false`, not `1`"),
            ("adopt", "`adopt` takes `true`"),
            ("mode=ro", "`mode` takes `rwc`, not `ro`"),
            ("readers=%FF", "UTF-8"),
        ] {
            let refused = settings(options).unwrap_err().to_string();
            assert!(refused.contains(hint), "{options}: {refused}");
        }
    }
}
