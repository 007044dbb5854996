//! Counts and index-only results for a reader with a guard (STORE-A04).
//!
//! A guard needs whole events, which are slow to read. If it hides no public event, the query is *split*: the
//! public half comes from the indexes alone, and only the events of rooms pass through the guard.
//!
//! A result is read in parts, and each call returns the query for the next part. That query's `SplitCursor` holds the
//! progress of both halves. Both are read as of the same offset (`as_of`), which the first read of the public half
//! fixes.

use std::collections::VecDeque;

use esker_nostr::negentropy::Answer;

use super::{Guard, read};
use crate::{
    Cursor, Detail, Error, EventStore, Outline, Page, PageLimits, Pager, Position, Query, Reconcile,
    audience::{Audiences, Half, Reach},
    search::searches,
};

/// A store and a guard that hides no event without an audience.
#[derive(Clone, Copy)]
pub(super) struct SplitReader<'s> {
    store: &'s dyn EventStore,
    /// The part of `store` that can read one half alone.
    audiences: &'s dyn Audiences,
    guard: &'s dyn Guard,
}

/// The cursor of a query that reads the two halves separately.
#[derive(Clone)]
struct SplitCursor {
    public: HalfProgress,
    rooms: HalfProgress,
}

/// The progress of one half.
#[derive(Clone)]
struct HalfProgress {
    /// The query for the rest of this half, or `None` once it is read completely.
    query: Option<Query>,
    /// The positions and offsets that were read, and wait to be merged with the other half's.
    waiting: VecDeque<(Position, i64)>,
}

impl<'s> SplitReader<'s> {
    /// Returns `None` if the store does not support audiences, or if the guard may hide public events. `has_begun`
    /// skips the second test, because a query that began split has to continue split.
    pub(super) fn new(store: &'s dyn EventStore, guard: &'s dyn Guard, has_begun: bool) -> Option<Self> {
        let audiences = store.audiences().filter(|_| has_begun || guard.sees_public())?;
        Some(Self {
            store,
            audiences,
            guard,
        })
    }

    /// Like `new`, but only if the query has begun split, or is new and can be split. A query with a search cannot be
    /// split. Nor can one with a limit, because both halves would have to share the limit.
    pub(super) fn of(store: &'s dyn EventStore, guard: &'s dyn Guard, query: &Query) -> Option<Self> {
        let mut filters = query.filters.iter();
        let suits =
            query.cursor.is_none() && filters.all(|filter| filter.limit.is_none() && !searches(filter));
        let has_begun = SplitCursor::of(query).is_some();
        Self::new(store, guard, has_begun).filter(|_| suits || has_begun)
    }

    /// Reads the next page of the visible events of rooms. Returns `None` if the reader may see no room that the
    /// filters could match.
    async fn of_rooms(self, query: Query, as_of: i64) -> Result<Option<Page>, Error> {
        // The guard must know every change up to `as_of`, such as a new member, before it judges these events.
        self.guard.catch_up(as_of).await?;
        if !self.reaches_rooms(&query) {
            return Ok(None);
        }

        let as_of = Some(as_of);
        // `false` leaves out the public events.
        read(self.store, Query { as_of, ..query }, self.guard, false)
            .await
            .map(Some)
    }

    /// Returns `true` if the reader may see events of rooms that match one of the filters.
    fn reaches_rooms(self, query: &Query) -> bool {
        let mut filters = query.filters.iter();
        filters.any(|filter| self.guard.reach(filter).has(Half::Rooms))
    }

    /// Counts a part of the result, and returns the query for the rest. The public half is counted to its end first,
    /// and then the events of rooms.
    pub(super) async fn count_page(self, mut query: Query) -> Result<(u64, Option<Query>), Error> {
        let mut cursor = SplitCursor::resume(&query);
        let mut counted = 0;
        if let Some(public) = cursor.public.take(&query) {
            let page = self.audiences.count_public(public).await?;
            counted = page.count;
            cursor.public.query = page.next;
            query.as_of.get_or_insert(page.as_of);
        }

        if cursor.public.query.is_none()
            && let Some(rooms) = cursor.rooms.take(&query)
            && let Some(page) = self.of_rooms(rooms, query.as_of.unwrap_or_default()).await?
        {
            counted += page.events.len() as u64;
            cursor.rooms.query = page.next;
        }

        Ok((counted, cursor.suspend(query)))
    }

    /// Reads the next part of each half. If `detail` asks for positions, the halves are merged in the order of results.
    pub(super) async fn outline(self, mut query: Query, detail: Detail) -> Result<Outline, Error> {
        let mut cursor = SplitCursor::resume(&query);
        let mut outline = Outline::new(&query.filters, detail);

        if let Some(public) = cursor.public.take(&query) {
            // The store reads up to `Outline::PAGES` times `limits.events` events for one part of an outline, but the
            // rooms' half advances by only one page. The surplus of public positions would wait in the cursor. So if
            // they may have to wait, the limit is divided by that factor, which keeps the cursor small.
            let may_wait =
                detail == Detail::Positions && cursor.rooms.query.is_some() && self.reaches_rooms(&query);
            let events = query
                .limits
                .events
                .div_ceil(if may_wait { Outline::PAGES } else { 1 });
            let limits = PageLimits {
                events,
                ..query.limits
            };
            let reach = Reach::PUBLIC.for_each(&query.filters);

            let part = self
                .audiences
                .outline_within(public.with_limits(limits), reach, detail)
                .await?;
            query.as_of.get_or_insert(part.as_of);
            cursor.public.add(part, &mut outline);
        }
        outline.as_of = query.as_of.unwrap_or_default();

        if let Some(rooms) = cursor.rooms.take(&query)
            && let Some(page) = self.of_rooms(rooms, outline.as_of).await?
        {
            let part = Outline::new(&query.filters, detail).with(page);
            cursor.rooms.add(part, &mut outline);
        }

        // Merge the waiting positions as far as their order is certain.
        while let Some((position, offset)) = cursor.next() {
            outline
                .positions
                .iter_mut()
                .for_each(|positions| positions.push(position));
            outline.offsets.push(offset);
        }
        outline.next = cursor.suspend(query);
        Ok(outline)
    }

    /// Answers one message of a reconciliation. The store has precomputed sums for the public events, but each step
    /// must read the times and ids of all visible events of rooms. Returns `None` if those are more than `most`.
    pub(super) async fn reconcile(self, step: Reconcile, most: usize) -> Result<Option<Answer>, Error> {
        let mut items = Vec::new();
        let mut pager = Pager::new(Query::new([step.filter()]));
        // `false` leaves out the public events.
        let visible = |query| read(self.store, query, self.guard, false);
        while let Some(page) = pager.read(visible).await? {
            items.extend(Outline::new(&[], Detail::Positions).with(page).items());
            if items.len() > most {
                return Ok(None);
            }
        }

        self.audiences.reconcile_public(step, items).await.map(Some)
    }
}

impl SplitCursor {
    /// The query's cursor, or `None` if the query is new or has not begun split.
    fn of(query: &Query) -> Option<&Self> {
        query.cursor.as_ref()?.state().ok()
    }

    /// The query's own cursor, or else a new one with both halves at their beginning.
    fn resume(query: &Query) -> Self {
        let whole = || HalfProgress {
            query: Some(query.clone()),
            waiting: VecDeque::new(),
        };
        Self::of(query).cloned().unwrap_or_else(|| Self {
            public: whole(),
            rooms: whole(),
        })
    }

    /// The query that continues, unless both halves have ended.
    fn suspend(self, query: Query) -> Option<Query> {
        // `spent` is a query's working time so far. Each half has continued from the whole query's (see `take`), so the
        // larger value counts.
        let rests = [&self.public, &self.rooms];
        let spent = rests
            .iter()
            .flat_map(|rest| &rest.query)
            .map(|next| next.spent)
            .max();
        (!rests.iter().all(|rest| rest.has_ended())).then(|| Query {
            spent: spent.unwrap_or(query.spent).max(query.spent),
            cursor: Some(Cursor::new(self)),
            ..query
        })
    }

    /// Takes the next position and offset in merged order. Returns `None` at the end, or if a half has nothing waiting
    /// but has not ended, because its next event might come first.
    fn next(&mut self) -> Option<(Position, i64)> {
        match (self.public.waiting.front(), self.rooms.waiting.front()) {
            (Some(public), Some(of_room)) if public < of_room => self.public.waiting.pop_front(),
            (Some(_), Some(_)) => self.rooms.waiting.pop_front(),
            (Some(_), None) if self.rooms.has_ended() => self.public.waiting.pop_front(),
            (None, Some(_)) if self.public.has_ended() => self.rooms.waiting.pop_front(),
            _ => None,
        }
    }
}

impl HalfProgress {
    fn has_ended(&self) -> bool {
        self.query.is_none() && self.waiting.is_empty()
    }

    /// Takes this half's query, unless positions are still waiting to be merged. The query inherits the working time of
    /// `whole`, so that both halves share one time budget.
    fn take(&mut self, whole: &Query) -> Option<Query> {
        let is_due = self.waiting.is_empty();
        let query = self.query.take_if(|_| is_due)?;
        let spent = whole.spent;
        Some(Query { spent, ..query })
    }

    /// Takes in the next part of this half. A part with positions must be ordered, so it waits to be merged. Other
    /// offsets, and the authors, go directly into `whole`, the outline that the caller gets.
    fn add(&mut self, part: Outline, whole: &mut Outline) {
        self.query = part.next;
        match part.positions {
            Some(positions) => self.waiting.extend(positions.into_iter().zip(part.offsets)),
            None => whole.offsets.extend(part.offsets),
        }
        if let Some((all, own)) = whole.authors.as_mut().zip(part.authors) {
            all.merge(&own);
        }
    }
}
