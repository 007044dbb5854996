//! Executes queries. `plan.rs` chooses the index scans of each filter, and `merge.rs` merges their entries
//! into one order, newest first.
//!
//! An entry is only a candidate, because index keys are hashes and a scan may cover only some of a filter's
//! conditions. So `emitter.rs` compares each candidate's event with the filter. Counts and index-only results
//! need not read the event where the entry is *proven*: it alone shows that its event matches (`proof.rs`).
//!
//! A query is read in pages from a [`View`], and [`Progress`] is its cursor. A [`Sink`] consumes the matches.
//!
//! A *group* is all candidates with the same sort key, from any filter. It is nearly always one event, because
//! different ids rarely share their first 64 bits.

mod budget;
pub(crate) mod counting;
mod emitter;
mod feed;
mod index_pages;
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
mod short_query;
pub(crate) mod sinks;

use std::time::{Duration, Instant};

use esker_db_sqlite::Error;
use esker_events_api::Progress;

pub(crate) use self::{budget::PageResult, sinks::Take};
use crate::{
    queries::{emitter::Emitter, index_scan::Cost, merge::Merge, sinks::Sink},
    tag_index::shards::Shards,
    view::View,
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
    newest_offset: i64,
    /// The state of the tag index in that snapshot.
    shards: Shards,
}

impl SuspendedMerge {
    /// Returns `true` if the scans can continue in `view`: neither their mode nor the store has changed.
    fn is_valid(&self, view: &View<'_>, mode: ReadMode) -> Result<bool, Error> {
        Ok(self.mode == mode && self.newest_offset == view.newest_offset && self.shards == *view.shards()?)
    }
}

/// The number of candidates between two checks of the page's deadline.
const CANDIDATES_PER_CLOCK_CHECK: u32 = 16;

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
    let expired = if S::TAKES_ROWS { view.list_expired()? } else { None };
    let mode = match expired {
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
    let deadline = Instant::now().checked_add(time);

    let filters = progress.filters.clone();
    let mut emitter = Emitter::new(view, progress, expired.unwrap_or_default(), sink)?;

    let mut group = Vec::new();
    let mut since_clock_check = 0_u32;
    while let Some(key) = merge.next_group(view, emitter.progress, &mut group, cost)? {
        let mut taken = match emitter.emit_proven_group(key, &group)? {
            Some(taken) => taken,
            None => emitter.emit_events(key, &group, &merge, cost)?,
        };
        since_clock_check += 1;

        if S::TAKES_ROWS && taken == Take::More {
            taken = emitter.emit_proven_entries(&mut merge, &filters, &mut since_clock_check)?;
        }
        if taken != Take::More {
            return Ok(StopReason::Full);
        }

        if since_clock_check >= CANDIDATES_PER_CLOCK_CHECK {
            since_clock_check = 0;
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                if !view.may_run_long {
                    *suspended = Some(SuspendedMerge {
                        merge,
                        mode,
                        newest_offset: view.newest_offset,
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
