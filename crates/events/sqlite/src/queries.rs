//! Answers queries: the scans of all filters are merged into one order, and each candidate is compared with the event. A count or an
//! outline takes a candidate by its index row where that proves the match.

mod budget;
pub(crate) mod counting;
mod feed;
pub(crate) mod index_scan;
mod memtable_scan;
mod merge;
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

pub(crate) use self::sinks::Take;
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

/// The end of an execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    /// There are no more events.
    Complete,
    /// No more events were wanted.
    Full,
    /// The time was over, after some events.
    OutOfTime,
    /// The snapshot is too old for the tag rows in memory, or the work is too much for this thread. Continue on a new one.
    Stale,
}

/// The index scans of a query that leaves its caller's thread. A reader continues them, unless the store has changed meanwhile.
pub(crate) struct SuspendedMerge {
    merge: Merge,
    proofs: Option<bool>,
    last: i64,
    shards: Shards,
}

impl SuspendedMerge {
    fn is_valid(&self, view: &View<'_>, proofs: Option<bool>) -> Result<bool, Error> {
        Ok(self.proofs == proofs && self.last == view.last && self.shards == *view.shards()?)
    }
}

/// The candidates between two looks at the clock, and the most if their rows are enough.
const CANDIDATES_PER_CLOCK_CHECK: u32 = 16;
const MAX_PROVEN_PER_CLOCK_CHECK: u32 = 512;

/// Continues a query and gives each event once, in order. `progress` is kept up to date, also after an error.
///
/// It ends after `time`, counted from the first event, so that a query with many scans still makes progress. Each page starts
/// its scans again. If that takes longer than `time`, a reader goes on for as long, or the starts would use up the query's budget (STORE-K05).
pub(crate) fn execute<S: Sink>(
    view: &View<'_>,
    progress: &mut Progress,
    suspended: &mut Option<SuspendedMerge>,
    time: Duration,
    cost: &mut Cost,
    sink: &mut S,
) -> Result<Ended, Error> {
    let began = Instant::now();
    let hidden = if S::TAKES_ROWS { view.hidden()? } else { None };
    let proofs = hidden.as_ref().map(|_| sink.needs_ids());
    let mut merge = match suspended.take() {
        Some(suspended) if suspended.is_valid(view, proofs)? => suspended.merge,
        _ => Merge::begin(view, progress, proofs, cost)?,
    };
    let may_extend = view.may_run_long && !time.is_zero();
    let time = if may_extend {
        time.max(began.elapsed())
    } else {
        time
    };
    let (until, filters) = (Instant::now().checked_add(time), progress.filters.clone());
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
    let (mut group, mut since_clock_check) = (Vec::new(), 0_u32);
    while let Some(key) = merge.next_group(view, emitter.progress, &mut group, cost)? {
        let mut taken = match emitter.by_row(key, &group)? {
            Some(taken) => taken,
            None => emitter.by_events(key, &group, &merge, cost)?,
        };
        since_clock_check += 1;
        if S::TAKES_ROWS && taken == Take::More {
            merge.take_proven(&filters, |filter, entry| {
                if taken != Take::More
                    || since_clock_check == MAX_PROVEN_PER_CLOCK_CHECK
                    || emitter.progress.remaining[filter] == 0
                {
                    return Ok(false);
                }
                let answer = emitter.row(entry, [filter])?;
                (taken, since_clock_check) = (answer.unwrap_or(Take::More), since_clock_check + 1);
                Ok(answer.is_some_and(|answer| answer != Take::Full))
            })?;
        }
        if taken != Take::More {
            return Ok(Ended::Full);
        }
        if since_clock_check >= CANDIDATES_PER_CLOCK_CHECK {
            since_clock_check = 0;
            if until.is_some_and(|until| Instant::now() >= until) {
                if !view.may_run_long {
                    *suspended = Some(SuspendedMerge {
                        merge,
                        proofs,
                        last: view.last,
                        shards: view.shards()?.clone(),
                    });
                }
                return Ok(Ended::OutOfTime);
            }
        }
    }
    Ok(if merge.is_stale {
        Ended::Stale
    } else {
        Ended::Complete
    })
}

/// Gives the matches among the candidates of one sort key after another.
struct Emitter<'g, 'c, S> {
    view: &'g View<'c>,
    progress: &'g mut Progress,
    sink: &'g mut S,
    as_of: i64,
    hidden: Vec<i64>,
    statement: CachedStatement<'c>,
    events: Vec<(i64, Bytes)>,
    matched: Vec<usize>,
}

impl<S: Sink> Emitter<'_, '_, S> {
    /// `None` if the events must be read.
    fn by_row(&mut self, key: Key, group: &[Candidate]) -> Result<Option<Take>, Error> {
        let Some(entry) = group[0].proven.filter(|_| S::TAKES_ROWS) else {
            return Ok(None);
        };
        // Only whole ids tell the order of events with one sort key, and which of them were given already.
        let is_begun = |after: Position| Key::after(after).same_sort_key(key);
        if group
            .iter()
            .any(|other| other.key.seq != key.seq || other.proven.is_none())
            || self.progress.after.is_some_and(is_begun)
        {
            return Ok(None);
        }
        self.row(entry, group.iter().map(|candidate| candidate.filter))
    }

    /// Gives a row that proves its match with some filters.
    fn row(
        &mut self,
        entry: IndexEntry,
        filters: impl IntoIterator<Item = usize>,
    ) -> Result<Option<Take>, Error> {
        let (key, mut taken) = (entry.key, Some(Take::More));
        if key.seq <= self.as_of
            && self.hidden.binary_search(&key.seq).is_err()
            && !self.view.is_removed(key)?
        {
            taken = self.sink.row(self.view, entry)?;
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

    fn by_events(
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
        for candidates in group.chunk_by(|a, b| a.key.seq == b.key.seq) {
            let seq = candidates[0].key.seq;
            if seq <= self.as_of {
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
            let filters = group
                .iter()
                .filter(|other| other.key.seq == seq)
                .map(|other| other.filter);
            matched.clear();
            matched.extend(
                filters.filter(|&n| progress.remaining[n] > 0 && progress.filters[n].matches(&event)),
            );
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
        progress.after = Some(key.position());
        Ok(Take::More)
    }
}
