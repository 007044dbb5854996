//! The position at which a query continues: opaque to callers, and typed for the engines that write it.
//!
//! A query's result is read in pages, and each page returns a cursor for the next.

use std::{any::Any, sync::Arc};

use esker_nostr::Filter;

use crate::{Error, Filters, Position, Query, search};

/// The opaque position at which a query continues. Only the kind of engine that made it can read it.
#[derive(Debug, Clone)]
pub struct Cursor(Arc<dyn Any + Send + Sync>);

impl Cursor {
    /// A cursor that holds an engine's own state.
    pub fn new(state: impl Any + Send + Sync) -> Self {
        Self(Arc::new(state))
    }

    /// The state that [`new`](Self::new) got, if it was of this type.
    pub fn state<T: Any>(&self) -> Result<&T, Error> {
        self.0.downcast_ref().ok_or(Error::ForeignCursor)
    }
}

/// The progress of a query whose result is in the order of [`Position`]s: the state that engines keep in its
/// cursor.
#[derive(Debug, Clone)]
pub struct Progress {
    /// The filters.
    pub filters: Filters,
    /// The number of events that each filter may still return.
    pub remaining: Vec<u64>,
    /// The result continues after this position.
    pub after: Option<Position>,
    /// Events with a greater offset are not part of the result; `None` before the first page.
    pub as_of: Option<i64>,
}

impl Progress {
    /// The beginning of a query.
    pub fn new(filters: impl Into<Filters>) -> Self {
        let filters = filters.into();
        let remaining = filters
            .iter()
            .map(|filter| filter.limit.unwrap_or(u64::MAX))
            .collect();
        Self {
            filters,
            remaining,
            after: None,
            as_of: None,
        }
    }

    /// The progress of a query, from its cursor.
    pub fn of(query: &Query) -> Result<Self, Error> {
        let mut progress = match &query.cursor {
            Some(cursor) => cursor.state::<Self>()?.clone(),
            None => Self::new(Arc::clone(&query.filters)),
        };
        progress.filters = Arc::clone(&query.filters);
        progress.as_of = query.as_of;
        Ok(progress)
    }

    /// Returns the filter if it is the only one, is open, and names only kinds and times. An index can count the
    /// matches of such a filter without reading any event.
    pub fn plain(filters: &Filters) -> Option<&Filter> {
        let [filter] = &filters[..] else { return None };
        let plain = filter.ids.is_none()
            && filter.authors.is_none()
            && filter.tags.is_empty()
            && filter.tags_all.is_empty()
            && filter.reader.is_none()
            && Self::new(Arc::clone(filters)).is_open(0);
        plain.then_some(filter)
    }

    /// True if filter `index` can still return events, in a store without search (STORE-F11, F12, S05).
    /// In such a store, a filter with a search matches nothing.
    pub fn is_open(&self, index: usize) -> bool {
        let filter = &self.filters[index];
        self.remaining[index] > 0 && !filter.matches_nothing() && !search::searches(filter)
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::Filter;

    use super::{Cursor, Progress};
    use crate::{Error, Query};

    #[test]
    fn store_f12_a_limit_of_zero_is_never_open() {
        let limited = |limit| {
            Progress::new([Filter {
                limit,
                ..Filter::default()
            }])
        };
        assert!(!limited(Some(0)).is_open(0));
        assert!(limited(Some(1)).is_open(0));
        assert!(limited(None).is_open(0));
        assert_eq!(limited(None).remaining, [u64::MAX]);
    }

    #[test]
    fn store_s05_without_search_a_search_is_closed_unless_it_constrains_nothing() {
        let searching = |search: &str| {
            Progress::new([Filter {
                search: Some(search.into()),
                ..Filter::default()
            }])
            .is_open(0)
        };
        assert!(!searching("word"));
        assert!(searching("") && searching("  ") && searching("include:spam"));
    }

    #[test]
    fn the_cursor_of_another_kind_of_engine_is_refused() {
        let mut query = Query::new([Filter::default()]);
        query.cursor = Some(Cursor::new("the seventh best"));
        assert!(matches!(Progress::of(&query), Err(Error::ForeignCursor)));
        query.cursor = Some(Cursor::new(Progress {
            remaining: vec![3],
            ..Progress::new([Filter::default()])
        }));
        assert_eq!(Progress::of(&query).expect("its own").remaining, [3]);
    }
}
