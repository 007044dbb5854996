//! Divides `memory_mib` between the store's caches and buffers.
//!
//! `memory_mib` is the configured memory budget of the whole process. Fixed amounts go to the program and to the search
//! index. On SQLite, the rest is shared by the page caches of the one writing connection and of the reading
//! connections, by the buffer of the tag index (which finds events by their tags), and by the cache of events.

use esker_events_sqlite::WAITING_ROW_BYTES;

use super::Purpose;
use crate::config::Config;

const MIB: u64 = 1 << 20;

/// The memory of the program itself, and of the small buffers that have limits of their own.
const PROGRAM: u64 = 40 * MIB;

/// The memory of the search index's two writers, and a fifth more for the documents that wait for them and for merging
/// the index's segments.
const SEARCH: u64 = esker_events::internal::SEARCH_MEMORY / 5 * 6;

/// The largest page cache of SQLite's writer. SQLite walks through this whole cache after each commit, so a larger
/// one slows down writes.
const WRITER_CACHE: u64 = 16 * MIB;

/// The largest page cache of each reader. Each commit empties these caches, so more memory serves better as the event
/// store's own cache. A small cache also stays in the processor's cache, which makes reading pages faster.
const READER_CACHE: u64 = MIB / 2;

/// The largest page cache of the writer in a command that works on events alone (`Purpose::Events`), such as an import.
/// It holds all pages that one batch of an import changes.
const BATCH_CACHE: u64 = 32 * MIB;

/// The bytes of `memory_mib` that are left for caches. The smallest allowed budget, 128 MiB, covers the fixed amounts.
pub(super) fn caches(config: &Config) -> u64 {
    let search = if config.search.enabled { SEARCH } else { 0 };
    config.memory_mib * MIB - PROGRAM - search
}

/// The shares of `memory_mib` on SQLite. Sizes are in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryBudget {
    /// The page cache of SQLite's writer.
    pub(super) writer_cache: u64,
    /// The page cache of each of SQLite's readers.
    pub(super) reader_cache: u64,
    /// The number of rows of the tag index that may be buffered before they are written. Each takes
    /// `WAITING_ROW_BYTES`.
    pub(super) waiting_rows: u64,
    /// The cache of events, which the event store keeps itself. It holds the events and index rows that queries have
    /// read last, and the directories that locate the tag index's rows on disk.
    pub(super) events: u64,
}

impl MemoryBudget {
    /// The shares for a store with this many reader threads.
    pub(super) fn of(config: &Config, readers: usize, purpose: Purpose) -> Self {
        let mut shares = Self::divide(caches(config), readers as u64, config.sqlite.waiting_tag_rows);
        if purpose == Purpose::Events {
            // Such a command reads each event once, so it needs no cache of events. It writes large batches, so the
            // writer gets that memory instead.
            shares.writer_cache = BATCH_CACHE.min(shares.writer_cache + shares.events);
            shares.events = 0;
        }
        shares
    }

    /// Divides `caches` bytes. Each other part has an upper bound, and the cache of events gets the rest.
    ///
    /// The fractions leave most of a small budget to the cache of events: the writer gets at most an eighth, the
    /// buffered rows a third, and the readers together an eighth of what is then left.
    fn divide(caches: u64, readers: u64, max_rows: u64) -> Self {
        let writer_cache = WRITER_CACHE.min(caches / 8);
        let waiting_rows = max_rows.min(caches / 3 / WAITING_ROW_BYTES);
        let left = caches - writer_cache - waiting_rows * WAITING_ROW_BYTES;
        let reader_cache = READER_CACHE.min(left / 8 / readers);
        Self {
            writer_cache,
            reader_cache,
            waiting_rows,
            events: left - readers * reader_cache,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MIB, MemoryBudget, Purpose, WAITING_ROW_BYTES, WRITER_CACHE};
    use crate::config::{Config, Sources};

    fn sum(shares: &MemoryBudget, readers: u64) -> u64 {
        shares.events
            + shares.writer_cache
            + readers * shares.reader_cache
            + shares.waiting_rows * WAITING_ROW_BYTES
    }

    #[test]
    fn the_shares_use_all_of_the_memory() {
        for caches in [1, 40, 200, 5_000].map(|mib| mib * MIB) {
            for (readers, max_rows) in [(1, 0), (2, 600_000), (7, 10_000_000)] {
                let shares = MemoryBudget::divide(caches, readers, max_rows);
                assert_eq!(sum(&shares, readers), caches, "{shares:?}");
                assert!(shares.writer_cache <= WRITER_CACHE && shares.waiting_rows <= max_rows);
                assert!(shares.events >= caches * 2 / 5, "{caches}: {shares:?}");
            }
        }
    }

    fn set(sets: &[&str]) -> MemoryBudget {
        let sources = Sources {
            sets: sets.iter().map(|set| (*set).to_owned()).collect(),
            ..Sources::default()
        };
        MemoryBudget::of(&Config::load(&sources).unwrap(), 2, Purpose::Serving)
    }

    #[test]
    fn the_smallest_memory_has_room_for_every_part() {
        let least = set(&["memory_mib=128", "search.enabled=true"]);
        assert!(
            least.writer_cache >= 4 * MIB && least.waiting_rows >= 80_000,
            "{least:?}"
        );
        let default = set(&[]);
        assert!(
            default.writer_cache == WRITER_CACHE && default.waiting_rows >= 400_000,
            "{default:?}"
        );
    }
}
