//! Index-only results: a query's matches without their text, for counts and reconciliation (STORE-C03).
//!
//! Such a result is an *outline*. A store can usually compute it from its indexes, without reading the events. It is
//! read in parts, as a query is read in pages.

use esker_nostr::{Canonical, DistinctAuthors, EventFields as _, Filter, negentropy::Item};

use crate::{Error, EventStore, Page, Position, Query, admission::position};

/// What an [`Outline`] reports about its events, besides their offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Detail {
    /// Nothing else.
    Offsets,
    /// Their times and ids.
    Positions,
    /// Their distinct authors (STORE-C02).
    Authors,
}

/// One part of an index-only result, in the query's order.
///
/// If a [`Guard`](crate::Guard) restricts the events that the reader may see, only [`Detail::Positions`] keeps that
/// order.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Outline {
    /// The offset of each event.
    pub offsets: Vec<i64>,
    /// The position of each event, for [`Detail::Positions`].
    pub positions: Option<Vec<Position>>,
    /// An estimator of the number of distinct authors. It is set only for [`Detail::Authors`], and only if the query is
    /// a single filter for which NIP-45 defines a `HyperLogLog`.
    pub authors: Option<DistinctAuthors>,
    /// The newest offset that the query's first part saw.
    pub as_of: i64,
    /// The query that continues after this part; `None` when the result is complete.
    pub next: Option<Query>,
}

impl Outline {
    /// The size of a part, in pages: it has at most `PAGES` times the query's limit of events for one page. A part from
    /// an index that can only be read as a whole may be larger.
    pub const PAGES: usize = 32;

    /// An outline without events.
    pub fn new(filters: &[Filter], detail: Detail) -> Self {
        Self {
            offsets: Vec::new(),
            positions: (detail == Detail::Positions).then(Vec::new),
            authors: match (detail, filters) {
                (Detail::Authors, [filter]) => DistinctAuthors::of(filter),
                _ => None,
            },
            as_of: 0,
            next: None,
        }
    }

    /// Adds the next event, which is given as its canonical JSON.
    pub fn add(&mut self, offset: i64, event: Canonical<'_>) {
        self.offsets.push(offset);
        if let Some(positions) = &mut self.positions {
            positions.push(position(&event));
        }
        if let Some(authors) = &mut self.authors {
            authors.add(event.pubkey());
        }
    }

    /// Builds the result from a page of whole events, for queries that no index can serve alone.
    pub async fn of_page(
        store: &(impl EventStore + ?Sized),
        query: Query,
        detail: Detail,
    ) -> Result<Self, Error> {
        Ok(Self::new(&query.filters, detail).with(store.page(query).await?))
    }

    /// Adds the events of a page, and takes over the page's `as_of` and its query for the rest.
    #[doc(hidden)]
    #[must_use]
    pub fn with(mut self, page: Page) -> Self {
        for (offset, json) in page.offsets.iter().zip(&page.events) {
            self.add(*offset, Canonical::new(json));
        }
        self.as_of = page.as_of;
        self.next = page.next;
        self
    }

    /// Its positions, for a reconciliation.
    pub(crate) fn items(&self) -> impl Iterator<Item = Item> {
        self.positions.iter().flatten().map(|position| Item {
            time: position.created_at,
            id: position.id,
        })
    }
}
