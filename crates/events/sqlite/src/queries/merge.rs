//! A k-way merge of the index scans of all filters, newest first.
//!
//! A scan starts only when the merge reaches the upper bound of its keys. A query for many authors therefore
//! usually fills its limit without reading the rows of the quiet ones.
//!
//! A *source* yields index entries for one filter, in descending order. It may read the file or the memtable, or be one
//! kind of a [`Feed`]. Entries with the same sort key come out as one group, which the caller orders by whole ids.
//!
//! The heaps hold each key as [`Key::in_order`] returns it, so that both halves of an index merge by `created_at`.

use std::collections::BinaryHeap;

use esker_db_sqlite::Error;
use esker_events_api::{Progress, audience::Reach};
use esker_nostr::Filter;

use crate::{
    keys::Key,
    queries::{
        ReadMode,
        feed::{Feed, FeedStep},
        index_scan::{Cost, IndexEntry, IndexScan, Path, Range},
        lookup::look_up,
        memtable_scan::{MemtableScan, Stale},
        plan::{Plan, plan},
        proof::{Covers, Proof},
        scan_set::ScanSet,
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
    feeds: Vec<Feed>,
    /// The proof of each filter. Empty if every event must be read.
    proofs: Vec<Proof>,
    /// True if the consumer of the rows needs whole ids, and not only their first 64 bits.
    needs_ids: bool,
    pending: BinaryHeap<Pending>,
    /// The parameters that the pending scans of a filter share.
    starts: Vec<ScanParameters>,
    /// True if the memtable has dropped rows that were flushed after this snapshot began. Those rows would be missing,
    /// so the merge yields nothing more, and the query must continue in a newer snapshot.
    pub(super) is_stale: bool,
}

/// An entry of `Merge::pending`, which is ordered by its bound first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pending {
    /// An upper bound of the scan's keys.
    bound: Key,
    scan: PendingScan,
    /// An index into `Merge::starts`.
    start: usize,
}

/// A scan that has not started: of an index range (`Path`), or of a key of the tag index whose kinds must be looked
/// up first (`Tag`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PendingScan {
    Path(Path),
    Tag(i64),
}

/// The parameters for starting a filter's scans.
#[derive(Clone, Copy)]
struct ScanParameters {
    filter: usize,
    range: Range,
    /// The number of rows that a scan reads first.
    first_page: usize,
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
    Nothing,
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
            starts: Vec::new(),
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

        merge.begin_scans(view, progress, None, cost)?;
        Ok(merge)
    }

    /// Adds the sources of the filter at `index`, for each half of the indexes that it searches.
    fn add_filter(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        index: usize,
        range: Range,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        let filter = &progress.filters[index];
        let wanted = progress.remaining[index];
        let reach = Reach::at(view.reach, index);

        // A filter that names its events by id or address needs no plan.
        let found = match look_up(view, filter, cost)?.transpose() {
            Ok(found) => found,
            Err(Stale) => {
                self.is_stale = true;
                return Ok(());
            }
        };

        // The conditions of the filter that the rows verify by themselves, according to the plans so far.
        let mut covered = None;
        for &half in view.halves(&reach)? {
            let range = range.within(half);
            // If the reach names certain rooms, they become a tag condition, which gives the planner one more index.
            let narrowed = reach.narrowed(filter, half);
            let planned = match found.clone() {
                Some(entries) => Some(Plan::Scans(ScanSet {
                    entries,
                    ..ScanSet::default()
                })),
                None => plan(view, narrowed.as_ref().unwrap_or(filter), range, wanted, cost)?,
            };

            // A filter has one proof for both halves, so rows prove a match only if both plans verify the same
            // conditions. `Covers::Part` means that the rows do not verify the whole filter.
            let covers = match &planned {
                Some(Plan::Scans(scans)) if covered.is_none_or(|other| other == scans.covers) => scans.covers,
                _ => Covers::Part,
            };
            covered = Some(covers);

            match planned {
                None => self.is_stale = true,
                Some(Plan::Scans(scans)) => self.add_scans(view, progress, index, scans, range)?,
                Some(Plan::Feed { kinds, authors }) => {
                    let feed = Feed::new(kinds, authors, range, wanted);
                    self.add_feed(view, progress, index, feed, cost)?;
                }
            }
        }

        if let Some(proof) = self.proofs.get_mut(index) {
            *proof = Proof::new(view, filter, covered.unwrap_or_default());
        }
        Ok(())
    }

    /// Makes `entry` the next row of an existing source, and puts its key on the heap.
    fn push(&mut self, source: usize, entry: IndexEntry) {
        self.next_keys.push((entry.key.in_order(), source));
        self.sources[source].entry = entry;
    }

    /// Adds a source whose `newest` entry was already taken from `input`. An empty source is dropped.
    fn add(&mut self, filter: usize, newest: Option<IndexEntry>, input: SourceInput) {
        if let Some(entry) = newest {
            self.next_keys.push((entry.key.in_order(), self.sources.len()));
            self.sources.push(MergeSource { filter, entry, input });
        }
    }

    /// Adds the sources of a plan: the memtable's rows at once, and the file's scans as pending.
    fn add_scans(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        filter: usize,
        mut scans: ScanSet,
        range: Range,
    ) -> Result<(), Error> {
        let wanted = progress.remaining[filter];
        if let Some(mut memtable) = scans.memtable.take() {
            let newest = self.or_stale(memtable.next(view)?);
            self.add(filter, newest, SourceInput::Memtable(memtable));
        }

        // Each scan first reads twice its even share of the limit, but from 2 to 128 rows.
        let count = scans.paths.len() + scans.tags.len();
        let share = wanted.saturating_mul(2) / count.max(1) as u64;
        let first_page = usize::try_from(share).unwrap_or(usize::MAX).clamp(2, 128);
        // A single scan reads one row more than asked, to learn whether it has ended.
        let first_page = if count == 1 && wanted < 128 {
            usize::try_from(wanted).unwrap_or(1) + 1
        } else {
            first_page
        };

        self.starts.push(ScanParameters {
            filter,
            range,
            first_page,
        });
        self.add_file_sources(progress, scans, self.starts.len() - 1);
        Ok(())
    }

    /// Adds the entries that were already read from the file, and queues the scans that must still read it.
    /// `start` is an index into `starts`.
    fn add_file_sources(&mut self, progress: &Progress, mut scans: ScanSet, start: usize) {
        let ScanParameters { filter, range, .. } = self.starts[start];

        // An unauthenticated reader sees no private event, so those kinds need no scan.
        if let Some(stranger) = progress.filters[filter]
            .reader
            .as_ref()
            .filter(|reader| reader.keys.is_empty())
        {
            scans.leave_out(&stranger.private_kinds);
        }

        let ScanSet {
            paths,
            tags,
            mut entries,
            ..
        } = scans;
        entries.retain(|entry| range.contains(entry.key));
        let mut entries = BinaryHeap::from(entries);
        self.add(filter, entries.pop(), SourceInput::Entries(entries));

        let paths = paths
            .into_iter()
            .map(|(path, bound)| (PendingScan::Path(path), bound));
        let tags = tags
            .into_iter()
            .map(|(tag, bound)| (PendingScan::Tag(tag), bound));
        self.pending
            .extend(paths.chain(tags).map(|(scan, bound)| Pending {
                bound: bound.min(range.below).in_order(),
                scan,
                start,
            }));
    }

    /// Unwraps the next row of a memtable scan. If the snapshot is too old, it sets `is_stale` and returns `None`.
    fn or_stale(&mut self, next: Result<Option<IndexEntry>, Stale>) -> Option<IndexEntry> {
        self.is_stale |= next.is_err();
        next.unwrap_or_default()
    }

    /// Starts each pending scan that may have a row at or above the merge's position. That position is `group`, the
    /// key of the group that is being collected, or else the newest of `next_keys`. Without either, any scan
    /// qualifies.
    fn begin_scans(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        group: Option<Key>,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        while let Some(&Pending { bound, scan, start }) = self.pending.peek()
            && Some(sort_key(bound)) >= group.or(self.next_keys.peek().map(|(key, _)| *key)).map(sort_key)
        {
            self.pending.pop();
            let ScanParameters {
                filter,
                range,
                first_page,
            } = self.starts[start];

            match scan {
                _ if progress.remaining[filter] == 0 => {}
                PendingScan::Path(path) => {
                    let mut scan = IndexScan::new(path, range, first_page, self.needs_ids);
                    self.add(filter, scan.next(view, cost)?, SourceInput::IndexScan(scan));
                }
                PendingScan::Tag(tag) => {
                    let mut scans = ScanSet::default();
                    let kinds = progress.filters[filter].kinds.as_deref();

                    // The cached overview may give a lower bound than `bound`. The tag is then queued again with that
                    // bound. If the query ends before it, the tag is never looked up.
                    let own_bound = view.heads().bound(view.shards()?, tag, kinds, range);
                    if let Some(lower) = own_bound.map(Key::in_order).filter(|own| *own < bound) {
                        self.pending.push(Pending {
                            bound: lower,
                            scan,
                            start,
                        });
                        continue;
                    }

                    scans.look_up(view, (tag, bound), kinds, range, cost)?;
                    self.add_file_sources(progress, scans, start);
                }
            }
        }
        Ok(())
    }

    /// Adds a source for each kind of a feed, and reads its first row.
    fn add_feed(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        filter: usize,
        feed: Feed,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        let slots = feed.slots();
        let below = feed.range().below;
        let feed_number = self.feeds.len();
        self.feeds.push(feed);

        let first = self.sources.len();
        for slot in 0..slots {
            let input = SourceInput::Feed {
                feed: feed_number,
                slot,
            };
            self.sources.push(MergeSource {
                filter,
                // A placeholder until `push` sets the first row.
                entry: below.into(),
                input,
            });
        }

        for slot in 0..slots {
            match self.feeds[feed_number].next(view.sql, slot, cost)? {
                FeedStep::Key(key) => self.push(first + slot, key.into()),
                FeedStep::Ended => {}
                FeedStep::TooExpensive => {
                    return self.leave_feed(view, progress, filter, feed_number, below, cost);
                }
            }
        }
        Ok(())
    }

    /// Replaces a feed that has become too expensive with a scan for each author, for the keys below `below`.
    fn leave_feed(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        filter: usize,
        feed: usize,
        below: Key,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        for source in &mut self.sources {
            if matches!(source.input, SourceInput::Feed { feed: of, .. } if of == feed) {
                source.input = SourceInput::Nothing;
            }
        }

        let feed = &self.feeds[feed];
        let range = Range {
            below,
            ..feed.range()
        };
        let Some(scans) = feed.leave(view, (range, progress.remaining[filter]), cost)? else {
            self.is_stale = true;
            return Ok(());
        };
        self.add_scans(view, progress, filter, scans, range)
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
            self.begin_scans(view, progress, group_key, cost)?;
            let Some(&(key, source)) = self.next_keys.peek() else {
                break;
            };
            if group_key.is_some_and(|first| !first.same_sort_key(key)) {
                break;
            }

            self.next_keys.pop();
            let MergeSource { filter, entry, .. } = self.sources[source];
            if matches!(self.sources[source].input, SourceInput::Nothing) || progress.remaining[filter] == 0 {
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
            && let Some(&(_, number)) = self.next_keys.peek()
            && let MergeSource {
                filter,
                entry,
                input: SourceInput::IndexScan(scan),
            } = &mut self.sources[number]
            && let Some(proof) = self.proofs.get(*filter)
        {
            self.next_keys.pop();
            // `other` is the highest sort key that any other source or pending scan may have.
            let other = self.next_keys.peek().map(|(key, _)| *key);
            let other = other
                .max(self.pending.peek().map(|pending| pending.bound))
                .map(sort_key);

            // Take the scan's buffered entries, beginning with its current one, while they are newer than `other`.
            let mut taken = 0;
            for next in scan.ahead() {
                let is_first = Some(sort_key(next.key.in_order())) > other;
                if !(is_first && proof.holds(&filters[*filter], next) && take(*filter, next)?) {
                    break;
                }
                taken += 1;
            }

            // Skip the taken entries, and put the scan back on the heap with the first one that is left.
            *entry = scan.pass(taken);
            self.next_keys.push((entry.key.in_order(), number));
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
                self.or_stale(next)
            }
            SourceInput::Nothing => None,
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
            self.push(source, next);
        }
        Ok(())
    }
}

/// The part of a key that orders the results, which leaves out the offset.
fn sort_key(key: Key) -> (i64, i64) {
    (key.time, key.id_order)
}
