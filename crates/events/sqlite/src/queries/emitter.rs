//! Checks a query's candidates against their filters, passes the matches to the sink, and moves the cursor past them.
//!
//! A proven index entry goes to the sink as it is, if the sink takes entries. Any other candidate's event is read.

use bytes::Bytes;
use esker_db_sqlite::{Error, rusqlite::CachedStatement};
use esker_events_api::{Position, Progress};
use esker_nostr::{Canonical, EventFields, Filter};

use crate::{
    keys::Key,
    queries::{
        index_scan::{Cost, IndexEntry},
        merge::{Candidate, Merge},
        sinks::{Sink, Take},
    },
    view::{EVENT, View},
};

/// The most proven entries between two checks of the page's deadline. They are much cheaper than other candidates.
const MAX_PROVEN_PER_CLOCK_CHECK: u32 = 512;

pub(super) struct Emitter<'g, 'c, S> {
    view: &'g View<'c>,
    pub(super) progress: &'g mut Progress,
    sink: &'g mut S,
    /// Events with a higher `seq` arrived after the query began, and are left out.
    as_of: i64,
    /// The sorted `seq`s of expired events, which an index entry cannot reveal.
    expired: Vec<i64>,
    /// The statement that reads an event by its `seq`.
    statement: CachedStatement<'c>,
    /// A scratch buffer for the events of the current group: the `seq` and the JSON of each.
    events: Vec<(i64, Bytes)>,
    /// A scratch buffer for the indexes of the filters that the current event matches.
    matched: Vec<usize>,
}

impl<'g, 'c, S: Sink> Emitter<'g, 'c, S> {
    pub(super) fn new(
        view: &'g View<'c>,
        progress: &'g mut Progress,
        expired: Vec<i64>,
        sink: &'g mut S,
    ) -> Result<Self, Error> {
        Ok(Self {
            view,
            as_of: progress.as_of.unwrap_or(i64::MAX).min(view.newest_offset),
            expired,
            statement: view.sql.prepare_cached(EVENT)?,
            events: Vec::new(),
            matched: Vec::new(),
            progress,
            sink,
        })
    }

    /// The fast path: emits the proven entries that come next in the merge, without forming groups. It counts them in
    /// `since_clock_check`, and returns in time for the next check.
    pub(super) fn emit_proven_entries(
        &mut self,
        merge: &mut Merge,
        filters: &[Filter],
        since_clock_check: &mut u32,
    ) -> Result<Take, Error> {
        let mut taken = Take::More;
        merge.take_proven(filters, |filter, entry| {
            if taken != Take::More
                || *since_clock_check == MAX_PROVEN_PER_CLOCK_CHECK
                || self.progress.remaining[filter] == 0
            {
                return Ok(false);
            }
            let outcome = self.emit_entry(entry, [filter])?;
            taken = outcome.unwrap_or(Take::More);
            *since_clock_check += 1;
            // The entry is left for the next group if the sink needs its event (`None`), or is full.
            let is_consumed = outcome.is_some_and(|outcome| outcome != Take::Full);
            Ok(is_consumed)
        })?;
        Ok(taken)
    }

    /// Emits a group of candidates from its index entries alone. Returns `None` if the events must be read.
    pub(super) fn emit_proven_group(&mut self, key: Key, group: &[Candidate]) -> Result<Option<Take>, Error> {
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
            && self.expired.binary_search(&key.seq).is_err()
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
    pub(super) fn emit_events(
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
