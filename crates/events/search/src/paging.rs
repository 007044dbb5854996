//! Reads the result of a query with searches page by page (STORE-S02, S03).
//!
//! Each filter with a search is one sorted source of events, and all other filters together are another. The
//! result merges the sources: by relevance if every filter searches, and otherwise by time.
//!
//! The index only proposes candidates. Each is read from the store with the filter's other conditions, so a
//! stale index never returns a removed event.
//!
//! Between pages, the cursor keeps each source's position but no events.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    iter::zip,
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use esker_events_api::{
    Cursor, Error, EventStore, Filters, Page, PageLimits, Pager, Query,
    admission::position,
    audience::Reach,
    search::{Expression, searches},
};
use esker_nostr::{Canonical, EventId, Filter};

use crate::{
    blocking, failed,
    indexer::Snapshot,
    query::IndexQuery,
    ranking::{Rank, best_matches},
    schema::Fields,
};

/// The number of candidates that the first fetch takes from the index. It doubles with each fetch.
const FIRST_FETCH_SIZE: usize = 512;
const MAX_FETCH_SIZE: usize = 1 << 16;

/// The most candidates that are read from the store at once.
const READ_AT_ONCE: usize = 512;

/// The progress of a query, which its cursor keeps.
#[derive(Clone)]
pub(crate) struct SearchCursor {
    /// The state of the index that all pages of the query read.
    snapshot: Arc<Snapshot>,
    sources: Vec<HitSource>,
    /// The ids returned so far. They are kept only if an event can occur twice with different ranks.
    returned: Option<HashSet<EventId>>,
    last_returned: Option<Rank>,
}

/// One sorted source: the events of one filter with a search, or of all filters without one.
#[derive(Clone)]
struct HitSource {
    origin: HitOrigin,
    /// Events that were read but not returned yet. This is empty between pages.
    ready: VecDeque<Hit>,
}

/// Where a source finds its events.
#[derive(Clone)]
enum HitOrigin {
    Store(StoreSource),
    Index(IndexSource),
}

/// The progress of the filters without a search, which the store answers as one ordinary query.
#[derive(Clone)]
struct StoreSource {
    /// The query for the next events, or `None` at the end.
    next: Option<Query>,
    /// The query that gave the last events. `put_back` repeats it if some of them were not returned.
    last: Option<Query>,
}

/// The progress of one filter with a search.
#[derive(Clone)]
struct IndexSource {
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

/// A stored event that matches.
#[derive(Clone)]
struct Hit {
    rank: Rank,
    offset: i64,
    json: Bytes,
}

impl SearchCursor {
    /// Starts a query. `reach` returns whether a filter covers public events, and which rooms.
    pub(crate) fn begin(
        filters: &Filters,
        reach: impl Fn(&Filter) -> Reach,
        fields: &Fields,
        snapshot: Arc<Snapshot>,
    ) -> Result<Self, Error> {
        let by_relevance = filters.iter().all(searches);
        let mut sources = Vec::new();
        // An event that has just moved to a room may be indexed both as public and in that room.
        let mut has_both_halves = false;
        for filter in filters.iter().filter(|filter| searches(filter)) {
            let search = Expression::parse(filter.search.as_deref().unwrap_or_default())?;

            // A filter without a usable search, or one that cannot match, contributes nothing.
            let Some(search) = search.filter(|_| !filter.matches_nothing()) else {
                continue;
            };

            // The index query gets a filter for each half that the reader may see. That of the rooms' half is narrowed
            // to the reader's rooms.
            let reach = reach(filter);
            let has_events_of_rooms = || snapshot.has_term(&fields.of_rooms());
            let halves = reach.halves(has_events_of_rooms)?.iter();
            let halves: Vec<_> = halves
                .map(|&half| {
                    (
                        half,
                        reach.narrowed(filter, half).unwrap_or_else(|| filter.clone()),
                    )
                })
                .collect();
            has_both_halves |= halves.len() > 1;

            sources.push(HitSource::new(HitOrigin::Index(IndexSource {
                query: Arc::new(IndexQuery::new(fields, &search, &halves, by_relevance)),
                filter: Filter {
                    search: None,
                    limit: None,
                    ..filter.clone()
                },
                remaining: filter.limit.unwrap_or(u64::MAX),
                candidates: Arc::default(),
                next_candidate: 0,
                next_fetch_size: Some(FIRST_FETCH_SIZE),
            })));
        }

        let plain: Filters = filters
            .iter()
            .filter(|filter| !searches(filter))
            .cloned()
            .collect();
        if !plain.is_empty() {
            sources.push(HitSource::new(HitOrigin::Store(StoreSource {
                next: Some(Query::new(plain)),
                last: None,
            })));
        }

        Ok(Self {
            snapshot,
            // An event's time is the same wherever it is found, but its relevance can differ between sources and
            // halves.
            returned: (by_relevance && (sources.len() > 1 || has_both_halves)).then(HashSet::new),
            sources,
            last_returned: None,
        })
    }

    /// Reads the next page, without the events after the offset `as_of`.
    pub(crate) async fn page(
        mut self,
        store: &dyn EventStore,
        query: Query,
        as_of: i64,
    ) -> Result<Page, Error> {
        let began = Instant::now();
        let limits = query.limits;
        // All sources together hold about one page.
        let source_count = self.sources.len().max(1);
        let of_source = PageLimits {
            events: (limits.events / source_count).max(1),
            bytes: (limits.bytes / source_count).max(1),
            ..limits
        };

        let mut events = Vec::new();
        let mut offsets = Vec::new();
        let mut bytes = 0;
        let mut has_read = vec![false; source_count];
        // Each iteration refills the empty sources, and then takes the hit with the smallest rank.
        let has_more = 'page: loop {
            for (source, has_read) in zip(&mut self.sources, &mut has_read) {
                // Each source reads once even if the time is up. Every source is empty when a page begins, so the query
                // could otherwise make no progress.
                while source.needs_events() {
                    if *has_read && began.elapsed() >= limits.time {
                        break 'page true;
                    }
                    *has_read = true;
                    source
                        .refill(store, &self.snapshot, self.last_returned, of_source, as_of)
                        .await?;
                }
            }

            let Some(first) = self.next_source() else {
                break false;
            };
            if events.len() >= limits.events.max(1) || bytes >= limits.bytes.max(1) {
                break true;
            }

            let found = self.sources[first].ready.pop_front().expect("it is the first");
            if self.is_new(&found) {
                bytes += found.json.len();
                events.push(found.json);
                offsets.push(found.offset);
            }
        };

        for source in &mut self.sources {
            source.put_back(self.last_returned);
        }
        let next = has_more.then(|| Query {
            cursor: Some(Cursor::new(self)),
            as_of: Some(as_of),
            spent: query.spent + began.elapsed(),
            ..query
        });
        Ok(Page {
            events,
            offsets,
            as_of,
            next,
        })
    }

    /// Returns the index of the source that has the next event of the result.
    fn next_source(&self) -> Option<usize> {
        let fronts = self.sources.iter().enumerate();
        fronts
            .filter_map(|(index, source)| Some((source.ready.front()?.rank, index)))
            .min()
            .map(|(_, index)| index)
    }

    /// Records a hit, and returns `false` if its event was returned before.
    fn is_new(&mut self, found: &Hit) -> bool {
        // Copies of an event with the same rank follow each other. `returned` catches those with different ranks.
        let is_last = self.last_returned.replace(found.rank) == Some(found.rank);
        let returned = self.returned.as_mut();
        !is_last && returned.is_none_or(|returned| returned.insert(found.rank.position.id))
    }
}

impl HitSource {
    fn new(origin: HitOrigin) -> Self {
        Self {
            origin,
            ready: VecDeque::new(),
        }
    }

    /// Returns `true` if the source has no event ready, but may be able to read more.
    fn needs_events(&self) -> bool {
        let has_ended = match &self.origin {
            HitOrigin::Store(plain) => plain.next.is_none(),
            HitOrigin::Index(searched) => searched.has_ended(),
        };
        self.ready.is_empty() && !has_ended
    }

    /// Adds the source's next events to `ready`. It may find nothing although the source has not ended.
    async fn refill(
        &mut self,
        store: &dyn EventStore,
        snapshot: &Arc<Snapshot>,
        last_returned: Option<Rank>,
        limits: PageLimits,
        as_of: i64,
    ) -> Result<(), Error> {
        match &mut self.origin {
            HitOrigin::Store(plain) => {
                let Some(query) = plain.next.take() else {
                    return Ok(());
                };
                let query = Query {
                    limits,
                    as_of: Some(as_of),
                    ..query
                };
                let page = store.page(query.clone()).await?;
                plain.next = page.next;
                plain.last = Some(query);

                let found = zip(page.offsets, page.events).map(|(offset, json)| Hit {
                    rank: Rank::by_time(position(&Canonical::new(&json))),
                    offset,
                    json,
                });

                // A repeated query also yields events that an earlier page has returned.
                self.ready
                    .extend(found.filter(|found| Some(found.rank) > last_returned));
            }
            HitOrigin::Index(searched) => {
                if searched.next_candidate == searched.candidates.len() {
                    searched.fetch_candidates(snapshot).await?;
                }
                self.ready.extend(searched.read_hits(store, limits, as_of).await?);
            }
        }
        Ok(())
    }

    /// Rewinds over the unreturned events. The next page reads them again, as they may be removed by then.
    fn put_back(&mut self, last_returned: Option<Rank>) {
        let left = std::mem::take(&mut self.ready).len();
        match &mut self.origin {
            _ if left == 0 => {}
            HitOrigin::Store(plain) => plain.next = plain.last.take(),
            HitOrigin::Index(searched) => {
                // Resume after the last returned event, and give the unreturned events back to the filter's limit.
                searched.next_candidate = searched
                    .candidates
                    .partition_point(|rank| Some(*rank) <= last_returned);
                searched.remaining += left as u64;
            }
        }
    }
}

impl IndexSource {
    fn has_ended(&self) -> bool {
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
    async fn read_hits(
        &mut self,
        store: &dyn EventStore,
        limits: PageLimits,
        as_of: i64,
    ) -> Result<Vec<Hit>, Error> {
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
