//! Executes queries. `plan.rs` chooses the index scans of each filter, and `merge.rs` merges their entries
//! into one order, newest first.
//!
//! An entry is only a candidate, because index keys are hashes and a scan may cover only some of a filter's
//! conditions. So each candidate's event is read and compared with the filter. Counts and index-only results
//! skip that read where the entry is *proven*: it alone shows that its event matches (`proof.rs`).
//!
//! A query is read in pages from a [`View`], and [`Progress`] is its cursor. A [`Sink`] consumes the matches.
//!
//! A *group* is all candidates with the same sort key, from any filter. It is nearly always one event, because
//! different ids rarely share their first 64 bits.

mod budget;
pub(crate) mod counting;
mod feed;
pub(crate) mod index_scan;
mod lookup;
mod memtable_scan;
mod merge;
pub(crate) mod overview;
mod plan;
mod proof;
#[cfg(test)]
mod query_plans;
mod scan_set;
pub(crate) mod sinks;

use std::time::{Duration, Instant};

use bytes::Bytes;
use esker_db_sqlite::{Error, rusqlite::CachedStatement};
use esker_events_api::{Position, Progress};
use esker_nostr::{Canonical, EventFields};

pub(crate) use self::{budget::PageResult, sinks::Take};
use crate::{
    keys::Key,
    queries::{
        index_scan::{Cost, IndexEntry},
        merge::{Candidate, Merge},
        sinks::Sink,
    },
    tag_index::shards::Shards,
    view::{EVENT, View},
};

/// The reason why [`execute`] returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// There are no more events.
    Complete,
    /// The sink wants no more events, or has no space for the next.
    Full,
    /// The time was up, after at least some candidates were examined.
    OutOfTime,
    /// The snapshot is too old for the memtable, or the work is too much for this thread. The query must
    /// continue on a reader, in a new snapshot.
    Stale,
}

/// What a query must read of each match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadMode {
    Events,
    /// A proven index entry suffices.
    Entries,
    /// A proven index entry suffices if it has the whole id.
    EntriesWithIds,
}

/// The index scans of a query that leaves its caller's thread. A reader continues them, unless the store has
/// changed meanwhile.
pub(crate) struct SuspendedMerge {
    merge: Merge,
    mode: ReadMode,
    /// The newest offset of the snapshot in which the scans began.
    last: i64,
    /// The state of the tag index in that snapshot.
    shards: Shards,
}

impl SuspendedMerge {
    /// Returns `true` if the scans can continue in `view`: neither their mode nor the store has changed.
    fn is_valid(&self, view: &View<'_>, mode: ReadMode) -> Result<bool, Error> {
        Ok(self.mode == mode && self.last == view.last && self.shards == *view.shards()?)
    }
}

/// The number of candidates between two checks of the page's deadline.
const CANDIDATES_PER_CLOCK_CHECK: u32 = 16;
/// The upper limit of that number when index entries prove their match, which is much cheaper.
const MAX_PROVEN_PER_CLOCK_CHECK: u32 = 512;

/// Continues a query, and passes each matching event to `sink` once, in order. `progress` is kept up to date,
/// even after an error.
///
/// `time` limits this call, and counts from when the scans have started, so that a query with many scans still makes
/// progress. `cost` counts the statements, rows and events that are read.
///
/// If the time is up on the caller's thread, the scans are saved in `suspended` for the next call.
pub(crate) fn execute<S: Sink>(
    view: &View<'_>,
    progress: &mut Progress,
    suspended: &mut Option<SuspendedMerge>,
    time: Duration,
    cost: &mut Cost,
    sink: &mut S,
) -> Result<StopReason, Error> {
    let began = Instant::now();

    // An index entry does not show that its event has expired. So entries suffice only if the sink accepts them, and
    // the view can list all such hidden events.
    let hidden = if S::TAKES_ROWS { view.hidden()? } else { None };
    let mode = match hidden {
        None => ReadMode::Events,
        Some(_) if sink.needs_ids() => ReadMode::EntriesWithIds,
        Some(_) => ReadMode::Entries,
    };
    let mut merge = match suspended.take() {
        Some(suspended) if suspended.is_valid(view, mode)? => suspended.merge,
        _ => Merge::begin(view, progress, mode, cost)?,
    };

    // Each page starts its scans again. If that took longer than `time`, the page continues for equally long, or a
    // query would spend most of its total time on starts (STORE-K05).
    let may_extend = view.may_run_long && !time.is_zero();
    let time = if may_extend {
        time.max(began.elapsed())
    } else {
        time
    };
    let until = Instant::now().checked_add(time);

    let filters = progress.filters.clone();
    let mut emitter = Emitter {
        view,
        as_of: progress.as_of.unwrap_or(i64::MAX).min(view.last),
        hidden: hidden.unwrap_or_default(),
        statement: view.sql.prepare_cached(EVENT)?,
        events: Vec::new(),
        matched: Vec::new(),
        progress,
        sink,
    };

    let mut group = Vec::new();
    let mut since_clock_check = 0_u32;
    while let Some(key) = merge.next_group(view, emitter.progress, &mut group, cost)? {
        let mut taken = match emitter.emit_proven_group(key, &group)? {
            Some(taken) => taken,
            None => emitter.emit_events(key, &group, &merge, cost)?,
        };
        since_clock_check += 1;

        // The fast path: emit the proven entries that follow, without forming groups. The closure returns `true` if it
        // has consumed the entry. `false` ends the fast path, and leaves the entry for the next group.
        if S::TAKES_ROWS && taken == Take::More {
            merge.take_proven(&filters, |filter, entry| {
                if taken != Take::More
                    || since_clock_check == MAX_PROVEN_PER_CLOCK_CHECK
                    || emitter.progress.remaining[filter] == 0
                {
                    return Ok(false);
                }
                // The entry is not consumed if the sink needs its event (`None`), or is full.
                let outcome = emitter.emit_entry(entry, [filter])?;
                taken = outcome.unwrap_or(Take::More);
                since_clock_check += 1;
                Ok(outcome.is_some_and(|outcome| outcome != Take::Full))
            })?;
        }
        if taken != Take::More {
            return Ok(StopReason::Full);
        }

        if since_clock_check >= CANDIDATES_PER_CLOCK_CHECK {
            since_clock_check = 0;
            if until.is_some_and(|until| Instant::now() >= until) {
                if !view.may_run_long {
                    *suspended = Some(SuspendedMerge {
                        merge,
                        mode,
                        last: view.last,
                        shards: view.shards()?.clone(),
                    });
                }
                return Ok(StopReason::OutOfTime);
            }
        }
    }

    Ok(if merge.is_stale {
        StopReason::Stale
    } else {
        StopReason::Complete
    })
}

/// Checks candidates against their filters, and passes the matches to the sink.
struct Emitter<'g, 'c, S> {
    view: &'g View<'c>,
    progress: &'g mut Progress,
    sink: &'g mut S,
    /// Events with a higher `seq` arrived after the query began, and are left out.
    as_of: i64,
    /// The sorted `seq`s of expired events, which an index entry cannot reveal.
    hidden: Vec<i64>,
    /// The statement that reads an event by its `seq`.
    statement: CachedStatement<'c>,
    /// A scratch buffer for the events of the current group: the `seq` and the JSON of each.
    events: Vec<(i64, Bytes)>,
    /// A scratch buffer for the indexes of the filters that the current event matches.
    matched: Vec<usize>,
}

impl<S: Sink> Emitter<'_, '_, S> {
    /// Emits a group of candidates from its index entries alone. Returns `None` if the events must be read.
    fn emit_proven_group(&mut self, key: Key, group: &[Candidate]) -> Result<Option<Take>, Error> {
        let Some(entry) = group[0].proven.filter(|_| S::TAKES_ROWS) else {
            return Ok(None);
        };

        // The events must be read if the group has several, if a candidate is not proven, or if the cursor has this
        // sort key. Only whole ids tell the order within a group, and which events an earlier page has returned.
        let is_begun = |after: Position| Key::after(after).same_sort_key(key);
        if group
            .iter()
            .any(|other| other.key.seq != key.seq || other.proven.is_none())
            || self.progress.after.is_some_and(is_begun)
        {
            return Ok(None);
        }

        self.emit_entry(entry, group.iter().map(|candidate| candidate.filter))
    }

    /// Emits an entry that is a proven match of `filters`, which are indexes into the query's filters. It skips the
    /// entry if its event is too new, expired or removed. Returns `None` if the sink needs the event.
    fn emit_entry(
        &mut self,
        entry: IndexEntry,
        filters: impl IntoIterator<Item = usize>,
    ) -> Result<Option<Take>, Error> {
        let key = entry.key;
        let mut taken = Some(Take::More);
        if key.seq <= self.as_of
            && self.hidden.binary_search(&key.seq).is_err()
            && !self.view.is_removed(key)?
        {
            taken = self.sink.row(self.view, entry)?;

            // The sink has not taken the entry, so the cursor stays before it.
            if taken.is_none_or(|taken| taken == Take::Full) {
                return Ok(taken);
            }
            for filter in filters {
                self.progress.remaining[filter] -= 1;
            }
        }

        self.progress.after = Some(key.position());
        Ok(taken)
    }

    /// Reads the events of a group of candidates, and emits those that match.
    fn emit_events(
        &mut self,
        key: Key,
        group: &[Candidate],
        merge: &Merge,
        cost: &mut Cost,
    ) -> Result<Take, Error> {
        let Self {
            progress,
            events,
            matched,
            ..
        } = self;
        // Read each event once, even if it is a candidate of several filters.
        for candidates in group.chunk_by(|a, b| a.key.seq == b.key.seq) {
            let seq = candidates[0].key.seq;
            if seq <= self.as_of {
                // `upcoming` is the later candidates that the filter may still need, so that the view can read ahead.
                let further = progress.remaining[candidates[0].filter].saturating_sub(1);
                let upcoming = merge
                    .upcoming(candidates[0])
                    .take(further.try_into().unwrap_or(usize::MAX));
                let json =
                    self.view
                        .event(candidates[0].key, upcoming, &mut self.statement, &mut cost.events)?;
                events.extend(json.map(|json| (seq, json)));
            }
        }

        // The ids of these events agree in their first 64 bits. The whole id decides.
        events.sort_by_key(|(_, json)| Canonical::new(json).id());
        for (seq, json) in events.drain(..) {
            let event = Canonical::new(&json);
            let position = Some(Position {
                created_at: key.time,
                id: event.id(),
            });

            // The event counts against the limit of each filter that has found it, matches it and still wants events.
            let filters = group
                .iter()
                .filter(|other| other.key.seq == seq)
                .map(|other| other.filter);
            matched.clear();
            matched.extend(
                filters.filter(|&n| progress.remaining[n] > 0 && progress.filters[n].matches(&event)),
            );

            // An event at or before the cursor was returned by an earlier page.
            if matched.is_empty() || position <= progress.after {
                continue;
            }

            let taken = self.sink.event(seq, json);
            if taken != Take::Full {
                progress.after = position;
                for &filter in &*matched {
                    progress.remaining[filter] -= 1;
                }
            }
            if taken != Take::More {
                return Ok(taken);
            }
        }

        // Move the cursor past the whole group, including the candidates that did not match.
        progress.after = Some(key.position());
        Ok(Take::More)
    }
}
