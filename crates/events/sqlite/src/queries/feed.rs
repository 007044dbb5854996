//! A feed of many authors: a scan over a kind that picks out their events, while that is cheaper than a scan
//! for each author.
//!
//! There are two ways to serve a filter with authors and kinds. A *feed* scans the index by kind, newest first, and
//! *picks* the rows of the filter's authors. The other way is a *search* for each author in the tag index, which
//! indexes authors as well as tags.
//!
//! The feed measures how many of its rows match. Once the rest would cost more than the searches, it reports
//! `TooExpensive`, and the caller *leaves* it for those searches.
//!
//! A *slot* is the index of one of the filter's kinds. The caller merges the slots' results.

use esker_db_sqlite::{Error, rusqlite::Connection};

use crate::{
    keys::Key,
    queries::{
        index_pages::pick_keys,
        index_scan::{Cost, Range},
        scan_set::{DIRECT_KINDS, FEW_KINDS, ScanSet},
    },
    view::View,
};

/// One filter's feed.
#[derive(Debug)]
pub(crate) struct Feed {
    kinds: Vec<u16>,
    /// The numbers that stand for the authors in the indexes, sorted for a binary search.
    authors: Vec<i64>,
    /// The bounds of the scans: below a key, and back to a time.
    range: Range,
    /// The scan of each of `kinds`.
    slots: Vec<KindScan>,
    /// The number of events that the filter needs.
    wanted: u64,
    /// The index rows read so far, over all kinds.
    scanned: u64,
    /// The number of those rows that belong to one of the authors.
    picked: u64,
}

/// One kind's scan.
#[derive(Debug)]
struct KindScan {
    /// The scan continues below this key; `None` at its end.
    below: Option<Key>,
    /// The picked keys that were not returned yet, newest last.
    keys: Vec<Key>,
}

/// The result of a feed's next step.
pub(crate) enum FeedStep {
    Key(Key),
    Ended,
    /// Below the last returned key, a scan for each author is probably cheaper.
    TooExpensive,
}

/// The number of rows read at a time.
const PAGE: usize = 128;
/// The cost of a search for one author and kind, in rows of a scan.
const ROWS_PER_SEARCH: u64 = 16;
/// The same for an author's newest rows, which are usually in the memtable or the cache.
const ROWS_PER_NEWEST_SEARCH: u64 = 6;

impl Feed {
    pub(crate) fn new(kinds: Vec<u16>, mut authors: Vec<i64>, range: Range, wanted: u64) -> Self {
        authors.sort_unstable();
        let slots = kinds
            .iter()
            .map(|_| KindScan {
                below: Some(range.below),
                keys: Vec::new(),
            })
            .collect();
        Self {
            kinds,
            authors,
            range,
            slots,
            wanted,
            scanned: 0,
            picked: 0,
        }
    }

    /// Returns the searches by author that replace this feed. `rest` is the range that is left, and the number of
    /// events that are still wanted.
    ///
    /// Returns `None` if the snapshot in `view` is too old for the memtable. The query must then continue in a new
    /// snapshot.
    pub(crate) fn leave(
        &self,
        view: &View<'_>,
        rest: (Range, u64),
        cost: &mut Cost,
    ) -> Result<Option<ScanSet>, Error> {
        ScanSet::of_tags(view, self.authors.clone(), Some(&self.kinds), rest, cost)
    }

    pub(crate) fn range(&self) -> Range {
        self.range
    }

    /// The number of kinds, each with a scan of its own.
    pub(crate) fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Returns the next older key of one kind, and reads more rows if necessary. The work is added to `cost`.
    pub(crate) fn next(&mut self, sql: &Connection, slot: usize, cost: &mut Cost) -> Result<FeedStep, Error> {
        loop {
            let KindScan { below, keys } = &mut self.slots[slot];
            if let Some(key) = keys.pop() {
                return Ok(FeedStep::Key(key));
            }
            let Some(range) = below.map(|below| Range { below, ..self.range }) else {
                return Ok(FeedStep::Ended);
            };

            let rows_before = cost.rows;
            *below = pick_keys(sql, self.kinds[slot], &self.authors, range, PAGE, keys, cost)?;
            keys.reverse();
            self.scanned += cost.rows - rows_before;
            self.picked += keys.len() as u64;

            if below.is_some() && self.should_leave() {
                return Ok(FeedStep::TooExpensive);
            }
        }
    }

    /// Returns `true` if a search for each author is probably cheaper than the rest of the scan.
    fn should_leave(&self) -> bool {
        // The number of searches: one for each author and kind, but for at most `kinds` kinds. Above `FEW_KINDS`, the
        // tag index does not search each kind separately.
        let searches = |kinds: usize| self.authors.len().saturating_mul(self.kinds.len().min(kinds));

        // A range that starts at the newest event (`Key::TOP`) has cheaper searches, so the feed is left sooner. It
        // also needs fewer: with more than `DIRECT_KINDS` kinds, one look-up gives an author's newest rows of all
        // kinds.
        let cost_of_newest = (searches(DIRECT_KINDS) as u64).saturating_mul(ROWS_PER_NEWEST_SEARCH);
        too_expensive(self.scanned, self.picked, self.wanted, searches(FEW_KINDS))
            || self.range.below == Key::TOP
                && rows_to_scan(self.scanned, self.picked, self.wanted) > cost_of_newest
    }
}

/// Estimates the rows that a scan must still read to pick `wanted` events in all, at its match rate so far. The divisor
/// counts one more event as picked, so that it is never zero.
fn rows_to_scan(scanned: u64, picked: u64, wanted: u64) -> u64 {
    wanted.saturating_sub(picked).saturating_mul(scanned) / (picked + 1)
}

/// True if the rest of the feed, at the rate so far, costs more than a search for each author and kind. Also true once
/// the rows so far have cost twice as much as those searches, because one kind may have enough events while another has
/// none.
fn too_expensive(scanned: u64, picked: u64, wanted: u64, searches: usize) -> bool {
    let to_scan = rows_to_scan(scanned, picked, wanted);
    to_scan.max(scanned / 2) > (searches as u64).saturating_mul(ROWS_PER_SEARCH)
}

#[cfg(test)]
mod tests {
    use super::too_expensive;

    #[test]
    fn a_feed_continues_while_it_is_cheaper() {
        // Every third row is picked: 500 events cost 1,500 rows, 300 searches would cost 4,800.
        assert!(!too_expensive(128, 43, 500, 300));
        // One in a hundred.
        assert!(too_expensive(1000, 10, 500, 100));
        // Nobody of these authors was among the newest.
        assert!(too_expensive(128, 0, 100, 100));
        assert!(!too_expensive(128, 0, 10, 100));
    }
}
