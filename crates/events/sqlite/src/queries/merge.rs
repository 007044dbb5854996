//! A k-way merge of the index scans of all filters, newest first.
//!
//! A *source* yields index entries for one filter, in descending order. It may read the file or the memtable, or be one
//! kind of a [`Feed`]. A heap has the next key of each source. Entries with the same sort key come out as one *group*,
//! which the caller orders by whole ids.
//!
//! `planning.rs` turns each filter's plan into sources. Scans of the file wait in a second heap, until the merge
//! reaches the upper bound of their keys (`pending.rs`).
//!
//! The heaps hold each key as [`Key::in_order`] returns it, so that both halves of an index merge by `created_at`.

mod pending;
mod planning;

use std::collections::BinaryHeap;

use esker_db_sqlite::Error;
use esker_events_api::Progress;
use esker_nostr::Filter;

use self::pending::{Pending, ScanParameters};
use crate::{
    keys::Key,
    queries::{
        ReadMode,
        feed::{Feed, FeedStep},
        index_scan::{Cost, IndexEntry, IndexScan, Range},
        memtable_scan::{MemtableScan, Stale},
        proof::Proof,
    },
    view::View,
};

/// An event that may match a filter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) key: Key,
    /// The filter's index in the query.
    pub(super) filter: usize,
    /// The index in `Merge::sources` of the source that found the event.
    source: usize,
    /// The candidate's index entry, if that proves the match.
    pub(super) proven: Option<IndexEntry>,
}

/// The sources of all filters. The heaps `next_keys` and `pending` have the newest key on top.
pub(super) struct Merge {
    sources: Vec<MergeSource>,
    /// The next key of each source, with the source's index in `sources`.
    next_keys: BinaryHeap<(Key, usize)>,
    /// A feed serves a filter with many authors by picking their events out of the newest events of each kind.
    feeds: Vec<Feed>,
    /// For each filter, the test whether an index entry alone shows a match. Empty if every event must be read.
    proofs: Vec<Proof>,
    /// True if the consumer of the rows needs whole ids, and not only their first 64 bits.
    needs_ids: bool,
    /// The scans that have not started.
    pending: BinaryHeap<Pending>,
    /// The parameters that the pending scans of a filter share.
    scan_parameters: Vec<ScanParameters>,
    /// True if the memtable has dropped rows that were flushed after this snapshot began. Those rows would be missing,
    /// so the merge yields nothing more, and the query must continue in a newer snapshot.
    pub(super) is_stale: bool,
}

/// One sorted input of the merge.
struct MergeSource {
    filter: usize,
    /// The source's next entry, whose key is in `next_keys`.
    entry: IndexEntry,
    input: SourceInput,
}

enum SourceInput {
    IndexScan(IndexScan),
    /// Rows that are already in memory.
    Entries(BinaryHeap<IndexEntry>),
    Memtable(MemtableScan),
    /// One kind of a feed: `feed` is an index into `Merge::feeds`, and `slot` selects the feed's scan of that kind.
    Feed {
        feed: usize,
        slot: usize,
    },
    /// A feed that was replaced by a scan for each author.
    AbandonedFeed,
}

impl Merge {
    /// Plans the filters that still want events, and starts their first scans.
    pub(super) fn begin(
        view: &View<'_>,
        progress: &Progress,
        mode: ReadMode,
        cost: &mut Cost,
    ) -> Result<Self, Error> {
        let mut merge = Self {
            sources: Vec::new(),
            next_keys: BinaryHeap::new(),
            feeds: Vec::new(),
            proofs: Vec::new(),
            needs_ids: mode == ReadMode::EntriesWithIds,
            pending: BinaryHeap::new(),
            scan_parameters: Vec::new(),
            is_stale: false,
        };
        if mode != ReadMode::Events {
            merge.proofs.resize_with(progress.filters.len(), Proof::default);
        }

        for (index, filter) in progress.filters.iter().enumerate() {
            if merge.is_stale || !progress.is_open(index) {
                continue;
            }

            // A query that continues an earlier page begins after that page's last event.
            let mut below = progress.after.map_or(Key::TOP, Key::after);
            if let Some(until) = filter.until {
                below = below.min(Key {
                    time: until,
                    ..Key::TOP
                });
            }
            let range = Range {
                below,
                since: filter.since.unwrap_or(i64::MIN),
            };
            merge.add_filter(view, progress, index, range, cost)?;
        }

        merge.start_due_scans(view, progress, None, cost)?;
        Ok(merge)
    }

    /// Makes `entry` the next row of an existing source, and puts its key on the heap.
    fn set_next_entry(&mut self, source: usize, entry: IndexEntry) {
        self.next_keys.push((entry.key.in_order(), source));
        self.sources[source].entry = entry;
    }

    /// Adds a source whose `newest` entry was already taken from `input`. An empty source is dropped.
    fn add_source(&mut self, filter: usize, newest: Option<IndexEntry>, input: SourceInput) {
        if let Some(entry) = newest {
            self.next_keys.push((entry.key.in_order(), self.sources.len()));
            self.sources.push(MergeSource { filter, entry, input });
        }
    }

    /// Unwraps the next row of a memtable scan. If the snapshot is too old, it sets `is_stale` and returns `None`.
    fn note_if_stale(&mut self, next: Result<Option<IndexEntry>, Stale>) -> Option<IndexEntry> {
        self.is_stale |= next.is_err();
        next.unwrap_or_default()
    }

    /// Fills `group` with all candidates that have the next sort key, and returns that key. Returns `None` at
    /// the end, or if sources are missing.
    pub(super) fn next_group(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        group: &mut Vec<Candidate>,
        cost: &mut Cost,
    ) -> Result<Option<Key>, Error> {
        group.clear();
        if self.is_stale || progress.remaining.iter().all(|remaining| *remaining == 0) {
            return Ok(None);
        }

        let mut group_key: Option<Key> = None;
        loop {
            self.start_due_scans(view, progress, group_key, cost)?;
            let Some(&(key, source)) = self.next_keys.peek() else {
                break;
            };
            if group_key.is_some_and(|first| !first.same_sort_key(key)) {
                break;
            }

            self.next_keys.pop();
            let MergeSource { filter, entry, .. } = self.sources[source];
            if matches!(self.sources[source].input, SourceInput::AbandonedFeed)
                || progress.remaining[filter] == 0
            {
                continue;
            }

            group_key = Some(key);
            let proof = self
                .proofs
                .get(filter)
                .filter(|proof| proof.holds(&progress.filters[filter], entry));
            group.push(Candidate {
                key: entry.key,
                filter,
                source,
                proven: proof.map(|_| entry),
            });
            self.advance(view, progress, source, entry.key, cost)?;
        }

        // Several scans of one filter may have found the same event. Keep one candidate for each event and filter. An
        // unproven one sorts first, so the event counts as proven only if all of its rows prove it.
        group.sort_unstable_by_key(|candidate| {
            (candidate.key.seq, candidate.filter, candidate.proven.is_some())
        });
        group.dedup_by_key(|candidate| (candidate.key.seq, candidate.filter));
        Ok(group_key.filter(|_| !self.is_stale))
    }

    /// Returns the offsets of the next events from a candidate's source, as far as they are known.
    pub(super) fn upcoming(&self, candidate: Candidate) -> impl Iterator<Item = i64> {
        let keys = match &self.sources[candidate.source].input {
            SourceInput::IndexScan(scan) => scan.upcoming(),
            _ => &[],
        };
        keys.iter().map(|(key, _)| key.seq)
    }

    /// Passes the next entries to `take`, with their filter, while they come from index scans, prove their
    /// match and have a unique sort key. An entry that `take` refuses remains the next one. This fast path
    /// spares long scans most heap operations.
    pub(super) fn take_proven(
        &mut self,
        filters: &[Filter],
        mut take: impl FnMut(usize, IndexEntry) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        while !self.is_stale
            && let Some(&(_, source)) = self.next_keys.peek()
            && let MergeSource {
                filter,
                entry,
                input: SourceInput::IndexScan(scan),
            } = &mut self.sources[source]
            && let Some(proof) = self.proofs.get(*filter)
        {
            self.next_keys.pop();
            let next_of_sources = self.next_keys.peek().map(|(key, _)| *key);
            let next_of_pending = self.pending.peek().map(|pending| pending.bound);
            let runner_up = next_of_sources.max(next_of_pending).map(sort_key);

            // Take the scan's buffered entries, beginning with its current one, while no other can be newer.
            let mut taken = 0;
            for next in scan.peek_while_sort_key_is_unique() {
                let is_first = Some(sort_key(next.key.in_order())) > runner_up;
                if !(is_first && proof.holds(&filters[*filter], next) && take(*filter, next)?) {
                    break;
                }
                taken += 1;
            }

            // Skip the taken entries, and put the scan back on the heap with the first one that is left.
            *entry = scan.skip_buffered(taken);
            self.next_keys.push((entry.key.in_order(), source));
            if taken == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Puts a source's next entry on the heap. `key` is that of the entry which was just taken.
    fn advance(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        source: usize,
        key: Key,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        let filter = self.sources[source].filter;
        let next = match &mut self.sources[source].input {
            SourceInput::IndexScan(scan) => scan.next(view, cost)?,
            SourceInput::Entries(entries) => entries.pop(),
            SourceInput::Memtable(memtable) => {
                let next = memtable.next(view)?;
                self.note_if_stale(next)
            }
            SourceInput::AbandonedFeed => None,
            SourceInput::Feed { feed, slot } => {
                let feed = *feed;
                let slot = *slot;
                match self.feeds[feed].next(view.sql, slot, cost)? {
                    FeedStep::Key(key) => Some(key.into()),
                    FeedStep::Ended => None,
                    FeedStep::TooExpensive => {
                        return self.leave_feed(view, progress, filter, feed, key, cost);
                    }
                }
            }
        };

        if let Some(next) = next {
            self.set_next_entry(source, next);
        }
        Ok(())
    }
}

/// The part of a key that orders the results, which leaves out the offset.
fn sort_key(key: Key) -> (i64, i64) {
    (key.time, key.id_order)
}
