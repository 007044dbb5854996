//! The hits of one filter with a search, in the order of the result.
//!
//! The index only proposes candidates. Each is read from the store with the filter's other conditions, so a
//! stale index never returns a removed event.

use std::{collections::HashMap, iter::zip, sync::Arc};

use bytes::Bytes;
use esker_events_api::{Error, EventStore, PageLimits, Pager, Query, admission::position};
use esker_nostr::{Canonical, EventId, Filter};

use super::Hit;
use crate::{
    blocking, failed,
    indexer::Snapshot,
    query::IndexQuery,
    ranking::{Rank, best_matches},
};

/// The number of candidates that the first fetch takes from the index. It doubles with each fetch.
const FIRST_FETCH_SIZE: usize = 512;
const MAX_FETCH_SIZE: usize = 1 << 16;

/// The most candidates that are read from the store at once.
const READ_AT_ONCE: usize = 512;

/// The progress of one filter with a search.
#[derive(Clone)]
pub(super) struct IndexSource {
    query: Arc<IndexQuery>,
    /// The filter without its search and limit, which the store checks.
    filter: Filter,
    /// The number of events that the original filter's `limit` still allows.
    remaining: u64,
    /// The candidates of the last fetch from the index, in order.
    candidates: Arc<[Rank]>,
    /// The index in `candidates` of the first one that was not read from the store.
    next_candidate: usize,
    /// `None` if the index has no more candidates.
    next_fetch_size: Option<usize>,
}

impl IndexSource {
    pub(super) fn new(query: IndexQuery, filter: &Filter) -> Self {
        Self {
            query: Arc::new(query),
            filter: Filter {
                search: None,
                limit: None,
                ..filter.clone()
            },
            remaining: filter.limit.unwrap_or(u64::MAX),
            candidates: Arc::default(),
            next_candidate: 0,
            next_fetch_size: Some(FIRST_FETCH_SIZE),
        }
    }

    /// Resumes after the last returned event, and gives the `unreturned` hits back to the filter's limit.
    pub(super) fn rewind(&mut self, last_returned: Option<Rank>, unreturned: usize) {
        self.next_candidate = self
            .candidates
            .partition_point(|rank| Some(*rank) <= last_returned);
        self.remaining += unreturned as u64;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.remaining == 0 || self.next_candidate == self.candidates.len() && self.next_fetch_size.is_none()
    }

    /// Asks the index for the next candidates.
    async fn fetch_candidates(&mut self, snapshot: &Arc<Snapshot>) -> Result<(), Error> {
        let Some(count) = self.next_fetch_size else {
            return Ok(());
        };
        // Fetch a few spare candidates, because some may be gone from the store.
        let needed = usize::try_from(self.remaining)
            .unwrap_or(usize::MAX)
            .saturating_add(8);
        let count = count.min(needed);

        let snapshot = Arc::clone(snapshot);
        let query = Arc::clone(&self.query);
        let after = self.candidates.last().copied();
        let found = blocking(move || best_matches(&snapshot.searchers, &query, after, count).map_err(failed));
        let mut found = found.await?;

        // The index returns fewer than `count` candidates only at the end of its matches.
        self.next_fetch_size = (found.len() == count).then(|| (count * 2).min(MAX_FETCH_SIZE));
        // An event that was removed and stored again may be indexed both on disk and in memory.
        found.dedup();
        self.candidates = found.into();
        self.next_candidate = 0;
        Ok(())
    }

    /// Reads the next candidates from the store, and returns those that match.
    pub(super) async fn read_hits(
        &mut self,
        store: &dyn EventStore,
        snapshot: &Arc<Snapshot>,
        limits: PageLimits,
        as_of: i64,
    ) -> Result<Vec<Hit>, Error> {
        if self.next_candidate == self.candidates.len() {
            self.fetch_candidates(snapshot).await?;
        }

        let mut count = limits.events.min(READ_AT_ONCE);
        let (candidates, mut stored) = loop {
            let rest = &self.candidates[self.next_candidate..];
            let candidates = &rest[..rest.len().min(count)];
            match self.look_up(store, candidates, limits, as_of).await? {
                Some(stored) => break (candidates.to_vec(), stored),
                // These events exceed a page's bytes, so try half as many.
                None => count = candidates.len().div_ceil(2),
            }
        };
        self.next_candidate += candidates.len();

        let found = candidates.into_iter().filter_map(|rank| {
            let (offset, json) = stored.remove(&rank.position.id)?;
            Some(Hit { rank, offset, json })
        });
        let found: Vec<_> = found
            .take(usize::try_from(self.remaining).unwrap_or(usize::MAX))
            .collect();
        self.remaining -= found.len() as u64;
        Ok(found)
    }

    /// Reads the candidates that are still stored and match the filter, and returns the offset and JSON of each.
    /// Returns `None` if several together exceed a page's bytes.
    async fn look_up(
        &self,
        store: &dyn EventStore,
        candidates: &[Rank],
        limits: PageLimits,
        as_of: i64,
    ) -> Result<Option<HashMap<EventId, (i64, Bytes)>>, Error> {
        // The candidates replace the filter's `ids`, so that condition is checked first.
        let is_named = |id: &EventId| self.filter.ids.as_ref().is_none_or(|ids| ids.contains(id));
        let ids = candidates.iter().map(|rank| rank.position.id).filter(is_named);
        let filter = Filter {
            ids: Some(ids.collect()),
            ..self.filter.clone()
        };

        let mut stored = HashMap::new();
        let mut bytes = 0;
        let mut pager = Pager::new(Query {
            as_of: Some(as_of),
            ..Query::new([filter]).with_limits(limits)
        });
        while let Some(page) = pager.page(store).await? {
            for (offset, json) in zip(page.offsets, page.events) {
                bytes += json.len();
                stored.insert(position(&Canonical::new(&json)).id, (offset, json));
            }
            if pager.has_more() && bytes >= limits.bytes && candidates.len() > 1 {
                return Ok(None);
            }
        }
        Ok(Some(stored))
    }
}
