//! The options of the engines, taken from the configuration.
//!
//! The [`Purpose`] tells a relay that serves clients from a command, which gets no time limit and
//! other cache sizes.

use std::time::Duration;

use esker_coord::{Location, sqlite};
use esker_events_api::Options;
use esker_events_sqlite::Settings;

use super::{
    Purpose,
    memory::{MemoryBudget, caches},
};
use crate::{
    config::{Config, sections::Durability},
    exit::Usage,
};

/// The time limit of a command's queries, which is in effect none.
const NO_TIME_LIMIT: Duration = Duration::from_hours(365 * 24);
/// The size of a SQLite page, which converts `sqlite.max_bytes` to a number of pages.
const PAGE_BYTES: u64 = 4096;

/// The options that every engine of the event store takes.
pub(crate) fn events(config: &Config, purpose: Purpose) -> Options {
    let mut options = Options {
        relay_urls: config.info().all_urls(),
        blocks_deleted_ids: true,
        query_budget: if purpose == Purpose::Serving {
            Duration::from_secs(config.events.query_secs)
        } else {
            NO_TIME_LIMIT
        },
        removals_kept: Duration::from_hours(24 * config.events.removals_days),
        cached_bytes: shares(config, purpose).events,
        ..Options::default()
    };
    config.events.apply_to(&mut options);
    options
}

/// As [`events`], for PostgreSQL. A relay there has no page caches and buffers no index rows, so its event cache gets
/// four fifths of the memory for caches. The rest is for the buffers of its connections, and for the gaps that
/// evictions leave in the heap. A command gets no cache.
pub(crate) fn events_on_postgres(config: &Config, purpose: Purpose) -> Options {
    Options {
        cached_bytes: if purpose == Purpose::Serving {
            caches(config) / 5 * 4
        } else {
            0
        },
        ..events(config, purpose)
    }
}

/// The SQLite engine's settings for buffering and removing rows.
///
/// A request to vanish (NIP-62) hides events at once, and their rows are deleted later in the background. A command
/// ends soon, so it leaves that work to the relay that may serve the same store.
pub(crate) fn rows(config: &Config, purpose: Purpose) -> Settings {
    Settings {
        waiting_tag_rows: size(shares(config, purpose).waiting_rows),
        background_removal: purpose == Purpose::Serving,
        ..Settings::default()
    }
}

/// The options for opening a SQLite database, from the section `[sqlite]`.
pub(crate) fn database(config: &Config, purpose: Purpose) -> sqlite::Options {
    let shares = shares(config, purpose);
    // The configuration limits `memory_mib`, so each cache's size in KiB fits.
    let kib = |bytes| u32::try_from(bytes >> 10).expect("the table of keys bounds it");

    let mut options = sqlite::Options {
        synchronous: match config.sqlite.durability {
            Durability::Normal => sqlite::Synchronous::Normal,
            Durability::Full => sqlite::Synchronous::Full,
        },
        readers: readers(config),
        reader_cache: kib(shares.reader_cache),
        writer_cache: kib(shares.writer_cache),
        max_pages: config
            .sqlite
            .max_bytes
            .map(|bytes| u32::try_from((bytes / PAGE_BYTES).max(1)).unwrap_or(u32::MAX)),
        ..sqlite::Options::default()
    };
    config.sqlite.apply_to(&mut options);
    options
}

/// As [`database`], overridden by the options in the URL of a SQLite file.
pub(crate) fn database_at(
    config: &Config,
    location: &Location,
    purpose: Purpose,
) -> Result<sqlite::Options, Usage> {
    let mut configured = database(config, purpose);
    if let Location::Sqlite { options, .. } = location {
        configured.set_from_url(options).map_err(Usage)?;
    }
    Ok(configured)
}

/// The number of SQLite's read connections.
fn readers(config: &Config) -> usize {
    config
        .sqlite
        .readers
        .unwrap_or_else(|| sqlite::Options::default().readers)
}

/// The division of `memory_mib` between the caches and buffers on SQLite.
fn shares(config: &Config, purpose: Purpose) -> MemoryBudget {
    MemoryBudget::of(config, readers(config), purpose)
}

fn size(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Purpose, database, events_on_postgres, sqlite};
    use crate::config::{Config, Sources};

    #[test]
    fn a_relay_on_postgres_keeps_no_memory_for_sqlite() {
        let sources = Sources {
            sets: vec!["search.enabled=false".into()],
            ..Sources::default()
        };
        let options = events_on_postgres(&Config::load(&sources).unwrap(), Purpose::Serving);
        assert_eq!(options.cached_bytes, 168 << 20);
    }

    #[test]
    fn the_database_options_follow_the_configuration() {
        let set = |sets: &[&str]| {
            let sources = Sources {
                sets: sets.iter().map(|set| format!("sqlite.{set}")).collect(),
                ..Sources::default()
            };
            database(&Config::load(&sources).unwrap(), Purpose::Serving)
        };
        let unset = set(&[]);
        // `memory.rs` tests the sizes of the caches.
        let default = sqlite::Options {
            reader_cache: unset.reader_cache,
            writer_cache: unset.writer_cache,
            ..sqlite::Options::default()
        };
        assert_eq!(format!("{unset:?}"), format!("{default:?}"));
        let options = set(&[
            "durability=normal",
            "readers=3",
            "wal_bytes=2000000",
            "inotify=false",
            "accept_missing_log=true",
            "adopt=true",
            "max_bytes=8192",
        ]);
        let expected = sqlite::Options {
            synchronous: sqlite::Synchronous::Normal,
            readers: 3,
            reader_cache: options.reader_cache,
            wal_limit: 2_000_000,
            inotify: false,
            accept_missing_log: true,
            adopt: true,
            max_pages: Some(2),
            ..default
        };
        assert_eq!(format!("{options:?}"), format!("{expected:?}"));
        // The smallest bound is one page.
        assert_eq!(set(&["max_bytes=1"]).max_pages, Some(1));
    }
}
