//! Queries, the order of their results, and the pages in which these are read.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use esker_nostr::{EventId, Filter};

use crate::Cursor;

/// The filters of one query, as alternatives (STORE-F07). An empty list matches nothing (STORE-F14).
pub type Filters = Arc<[Filter]>;

/// An event's sort key in all results (STORE-F08): `created_at` descending, then id ascending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Position {
    /// Unix seconds.
    pub created_at: i64,
    /// The id.
    pub id: EventId,
}

impl Ord for Position {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        other
            .created_at
            .cmp(&self.created_at)
            .then_with(|| self.id.cmp(&other.id))
    }
}

impl PartialOrd for Position {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// The bounds of one page, which ends at the first that it reaches. A page that ran out of time may hold no event and
/// still have a next page.
#[derive(Debug, Clone, Copy)]
pub struct PageLimits {
    /// Events.
    pub events: usize,
    /// Bytes of JSON; a page holds at least one event if there is one.
    pub bytes: usize,
    /// Working time, so that a long query does not hold up those of other connections.
    pub time: Duration,
}

impl Default for PageLimits {
    fn default() -> Self {
        Self {
            // The result of a filter with the relay's default limit of 500 events fits into one page.
            events: 512,
            bytes: 1 << 20,
            time: Duration::from_millis(10),
        }
    }
}

/// A query, and the cursor at which it continues.
///
/// A query sees the store as of its first page. Events accepted later reach the observers with offsets above
/// [`Page::as_of`], so that stored and live parts neither overlap nor leave a gap. Events removed between two pages are
/// not returned.
#[derive(Debug, Clone)]
pub struct Query {
    /// The filters.
    pub filters: Filters,
    /// The bounds of each page.
    pub limits: PageLimits,
    /// The store's opaque state from which the query continues; `None` before the first page.
    pub cursor: Option<Cursor>,
    /// Events with a greater offset are not part of the result. If this is `None`, the first page sets it
    /// to the newest offset.
    pub as_of: Option<i64>,
    /// The working time so far (STORE-K05).
    pub spent: Duration,
}

/// A part of a query's result.
#[derive(Debug, Clone)]
pub struct Page {
    /// Canonical JSON, in order (STORE-W10).
    pub events: Vec<Bytes>,
    /// The offset of each event. An observer uses it to recognise events that a page has given already.
    pub offsets: Vec<i64>,
    /// The newest offset that the query's first page saw.
    pub as_of: i64,
    /// The query that continues after this page; `None` when the result is complete.
    pub next: Option<Query>,
}

impl Query {
    /// A query from its beginning, with default page limits.
    pub fn new(filters: impl Into<Filters>) -> Self {
        Self {
            filters: filters.into(),
            limits: PageLimits::default(),
            cursor: None,
            as_of: None,
            spent: Duration::ZERO,
        }
    }

    /// The same query with other page limits.
    #[must_use]
    pub fn with_limits(mut self, limits: PageLimits) -> Self {
        self.limits = limits;
        self
    }

    /// True if [`crate::EventStore::delete`] may act on a filter. A filter without a condition deletes nothing
    /// (STORE-F10), even if it has a search or a limit.
    pub fn may_delete(filter: &Filter) -> bool {
        filter.ids.is_some()
            || filter.authors.is_some()
            || filter.kinds.is_some()
            || !filter.tags.is_empty()
            || !filter.tags_all.is_empty()
            || filter.since.is_some()
            || filter.until.is_some()
            || filter.unindexed_tag
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::{EventId, Filter, TagCondition};

    use super::{Position, Query};

    #[test]
    fn store_f08_the_order_is_newest_first_then_lowest_id() {
        let at = |created_at, id| Position {
            created_at,
            id: EventId([id; 32]),
        };
        let mut positions = vec![
            at(1, 2),
            at(i64::MIN, 0),
            at(3, 9),
            at(1, 1),
            at(i64::MAX, 0),
            at(3, 0),
        ];
        positions.sort();
        assert_eq!(
            positions,
            [
                at(i64::MAX, 0),
                at(3, 0),
                at(3, 9),
                at(1, 1),
                at(1, 2),
                at(i64::MIN, 0)
            ]
        );
    }

    #[test]
    fn store_f10_a_filter_without_a_condition_may_not_delete() {
        let none = Filter {
            limit: Some(3),
            search: Some("word".into()),
            ..Filter::default()
        };
        assert!(!Query::may_delete(&none));
        let tag = || TagCondition {
            name: 'e',
            values: ["x".into()].into_iter().collect(),
        };
        for some in [
            Filter {
                ids: Some([].into_iter().collect()),
                ..none.clone()
            },
            Filter {
                authors: Some([].into_iter().collect()),
                ..none.clone()
            },
            Filter {
                kinds: Some([1].into_iter().collect()),
                ..none.clone()
            },
            Filter {
                tags: vec![tag()],
                ..none.clone()
            },
            Filter {
                tags_all: vec![tag()],
                ..none.clone()
            },
            Filter {
                since: Some(0),
                ..none.clone()
            },
            Filter {
                until: Some(0),
                ..none.clone()
            },
            Filter {
                unindexed_tag: true,
                ..none.clone()
            },
        ] {
            assert!(Query::may_delete(&some), "{some:?}");
        }
    }
}
