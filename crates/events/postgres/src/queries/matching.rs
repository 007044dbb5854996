//! The last step of a round: compares the candidates with the filters, newest first, and advances the cursor.
//!
//! A sort key has only the first 64 bits of the id. Candidates that share one form a *group*, which must be read
//! completely before it can be ordered by whole ids. The round ends before the first group that may be incomplete, or
//! before the first match that exceeds its limits.

use esker_events_api::{Progress, admission::position, keys::Key, recent::Stored};
use esker_nostr::{Canonical, EventFields};

use super::{QueryExecutor, Round, RoundLimits, candidates::Candidates};
use crate::heads::{EXHAUSTED, SortKey, sort_key};

/// The filters that may still return events.
struct UnfinishedFilters<'c> {
    /// Their indexes in the query.
    indexes: Vec<usize>,
    /// [`Candidates::stopped_at`], for all filters of the query.
    stopped_at: &'c [Option<SortKey>],
}

impl<'c> UnfinishedFilters<'c> {
    fn of(Candidates { stopped_at, .. }: &'c Candidates) -> Self {
        let indexes = (0..stopped_at.len()).filter(|filter| stopped_at[*filter].is_some());
        Self {
            indexes: indexes.collect(),
            stopped_at,
        }
    }

    /// The sort key from which down their scans may have missed candidates. `None` if all filters are finished.
    fn newest_stop(&self) -> Option<SortKey> {
        let stops = self.indexes.iter().filter_map(|filter| self.stopped_at[*filter]);
        stops.max()
    }

    fn matching(&self, event: &impl EventFields, progress: &Progress) -> Vec<usize> {
        let is_matching = |filter: &usize| progress.filters[*filter].matches(event);
        self.indexes.iter().copied().filter(is_matching).collect()
    }

    /// Counts an event against the limits of the filters that it matches, which may finish them.
    fn count_match(&mut self, matching: &[usize], progress: &mut Progress) {
        for &filter in matching {
            progress.remaining[filter] -= 1;
        }
        self.indexes.retain(|filter| progress.remaining[*filter] > 0);
    }
}

impl QueryExecutor<'_> {
    /// Returns the matching candidates, in order, and advances the progress. `texts` has the JSON of the first
    /// candidates.
    pub(super) fn take_matches(
        &mut self,
        candidates: &Candidates,
        texts: Vec<Option<Stored>>,
        wanted: RoundLimits,
    ) -> Round {
        let as_of = *self.progress.as_of.get_or_insert(candidates.newest_offset);
        let first_unfetched = candidates.keys.get(texts.len());
        let mut texts = texts.into_iter();
        let mut unfinished = UnfinishedFilters::of(candidates);
        let mut events = Vec::new();
        let mut bytes = 0;

        for group in candidates.keys.chunk_by(|a, b| a.same_sort_key(*b)) {
            let Some(newest_stop) = unfinished.newest_stop() else {
                break;
            };
            let may_lack_keys = sort_key(group[0].in_order()) <= newest_stop;
            let lacks_texts = first_unfetched.is_some_and(|key| key.same_sort_key(group[0]));
            if may_lack_keys || lacks_texts {
                return Round::with_more(events);
            }

            for (key, Stored { json, .. }) in self.visible_by_id(group, &mut texts, as_of) {
                let event = Canonical::new(&json);
                let matching = unfinished.matching(&event, &self.progress);
                let is_behind_cursor = self.progress.after.is_some_and(|after| position(&event) <= after);
                if matching.is_empty() || is_behind_cursor {
                    continue;
                }
                let is_full = events.len() >= wanted.events || !events.is_empty() && bytes >= wanted.bytes;
                if is_full {
                    return Round::with_more(events);
                }

                bytes += json.len();
                self.progress.after = Some(position(&event));
                events.push((key.seq, json));
                unfinished.count_match(&matching, &mut self.progress);
            }
            // The cursor moves to the last position that the group's sort key can stand for, even if none of its events
            // has matched.
            self.progress.after = Some(group[0].position());
        }

        // A scan that ended early may have missed events that come after all that were found.
        let more = unfinished.newest_stop().is_some_and(|stop| stop != EXHAUSTED);
        Round { events, more }
    }

    /// Takes the texts of a group of candidates with one sort key. Returns its visible events, ordered by whole ids.
    fn visible_by_id(
        &self,
        group: &[Key],
        texts: &mut impl Iterator<Item = Option<Stored>>,
        as_of: i64,
    ) -> Vec<(Key, Stored)> {
        let mut visible: Vec<(Key, Stored)> = group
            .iter()
            .zip(texts)
            .filter_map(|(key, stored)| Some((*key, stored?)))
            .filter(|(key, stored)| self.is_visible(*key, stored, as_of))
            .collect();
        if visible.len() > 1 {
            visible.sort_by_key(|(_, stored)| Canonical::new(&stored.json).id());
        }
        visible
    }

    /// Returns `true` unless the event was stored after the query began, or is hidden as expired.
    pub(super) fn is_visible(&self, key: Key, stored: &Stored, as_of: i64) -> bool {
        let is_hidden = self
            .expired_by
            .zip(stored.expires)
            .is_some_and(|(now, expires)| expires <= now);
        key.seq <= as_of && !is_hidden
    }
}
