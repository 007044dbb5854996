//! Reads the result of a query with searches page by page (STORE-S02, S03).
//!
//! Each filter with a search is one sorted source of events, and all other filters together are another. The
//! result merges the sources: by relevance if every filter searches, and otherwise by time.
//!
//! A source reads some *hits* ahead. At the end of a page, it rewinds over those that were not returned, so the cursor
//! keeps each source's position but no events. `index_source.rs` has the source for a search.

mod index_source;

use std::{
    collections::{HashSet, VecDeque},
    iter::zip,
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use esker_events_api::{
    Cursor, Error, EventStore, Filters, Page, PageLimits, Query,
    admission::position,
    audience::Reach,
    search::{Expression, searches},
};
use esker_nostr::{Canonical, EventId, Filter};

use self::index_source::IndexSource;
use crate::{indexer::Snapshot, query::IndexQuery, ranking::Rank, schema::Fields};

/// The progress of a query, which its cursor keeps.
#[derive(Clone)]
pub(crate) struct SearchCursor {
    /// The state of the index that all pages of the query read.
    snapshot: Arc<Snapshot>,
    sources: Vec<HitSource>,
    /// The ids returned so far. They are kept only if an event can occur twice with different ranks.
    returned: Option<HashSet<EventId>>,
    /// A rank is the place of a hit in the result, and the lowest comes first.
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
    /// The query that gave the last events. `rewind` repeats it if some of them were not returned.
    last: Option<Query>,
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

            let query = IndexQuery::new(fields, &search, &halves, by_relevance);
            sources.push(HitSource::new(HitOrigin::Index(IndexSource::new(query, filter))));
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
        let source_limits = PageLimits {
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
                        .refill(store, &self.snapshot, self.last_returned, source_limits, as_of)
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
            if self.mark_returned(&found) {
                bytes += found.json.len();
                events.push(found.json);
                offsets.push(found.offset);
            }
        };

        for source in &mut self.sources {
            source.rewind(self.last_returned);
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

    /// Returns `false` if the hit's event was returned before.
    fn mark_returned(&mut self, found: &Hit) -> bool {
        // Copies of an event with the same rank follow each other. `returned` catches those with different ranks.
        let repeats_last = self.last_returned.replace(found.rank) == Some(found.rank);
        let returned = self.returned.as_mut();
        !repeats_last && returned.is_none_or(|returned| returned.insert(found.rank.position.id))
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
                let hits = searched.read_hits(store, snapshot, limits, as_of).await?;
                self.ready.extend(hits);
            }
        }
        Ok(())
    }

    /// Rewinds over the unreturned events. The next page reads them again, as they may be removed by then.
    fn rewind(&mut self, last_returned: Option<Rank>) {
        let unreturned = std::mem::take(&mut self.ready).len();
        match &mut self.origin {
            _ if unreturned == 0 => {}
            HitOrigin::Store(plain) => plain.next = plain.last.take(),
            HitOrigin::Index(searched) => searched.rewind(last_returned, unreturned),
        }
    }
}
