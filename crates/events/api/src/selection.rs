//! The stored events that a subscription receives (STORE-F15).
//!
//! Clients page with `until`, which counts in seconds. If a limit cut a second in two, they could miss its
//! other events. So the result of a single filter continues past its limit to the end of that second.

use std::iter::zip;

use bytes::Bytes;
use esker_nostr::{Canonical, Filter, message::Completeness};

use crate::{Error, EventStore, Filters, Page, PageLimits, Position, Query, admission::position, search};

/// A query for a subscription. It reads pages from any store, and selects the events to send.
#[derive(Debug)]
pub struct Selection {
    filters: Filters,
    /// The store query for the next page, or `None` at the end.
    query: Option<Query>,
    end: SelectionEnd,
}

/// The way in which a selection ends.
#[derive(Debug)]
enum SelectionEnd {
    /// For a single filter without a search: the result continues until its last second is complete.
    WholeSecond(FilterProgress),
    /// The result ends where the store's does. Several filters end at different times, so no common `until`
    /// could continue them all.
    AsStored {
        /// The number of events selected so far.
        selected: u64,
        /// The smallest limit.
        limit: u64,
    },
}

impl Selection {
    /// Starts a selection. A single filter may return `extra` events beyond its limit, to complete its last
    /// second. A limit of 1 is exact, since it asks for the newest event and not for a page.
    pub fn new(filters: Filters, limits: PageLimits, extra: u64) -> Self {
        let limits_of_filters = filters.iter().map(|filter| filter.limit.unwrap_or(u64::MAX));
        let limit = limits_of_filters.min().unwrap_or(0);
        let (end, asked) = match &filters[..] {
            [filter] if limit > 0 && !search::searches(filter) => {
                let extra = if limit > 1 { extra } else { 0 };
                let mut progress = FilterProgress::new(filter, limit, extra);
                let asked = [progress.next_filter(filter)].into();
                (SelectionEnd::WholeSecond(progress), asked)
            }
            _ => (
                SelectionEnd::AsStored { selected: 0, limit },
                Filters::clone(&filters),
            ),
        };

        Self {
            filters,
            query: Some(Query::new(asked).with_limits(limits)),
            end,
        }
    }

    /// The filters as they were given.
    pub fn filters(&self) -> &Filters {
        &self.filters
    }

    /// Reads the next page, and returns its selected events with their offsets. An empty page does not mean
    /// that the selection [has ended](Self::has_ended).
    pub async fn next_page(&mut self, store: &dyn EventStore) -> Result<Vec<(i64, Bytes)>, Error> {
        let Some(query) = self.query.clone() else {
            return Ok(Vec::new());
        };
        let page = store.page(query).await.map_err(|error| self.explain(error))?;
        Ok(self.select_page(page))
    }

    /// True if there is no further page.
    pub fn has_ended(&self) -> bool {
        self.query.is_none()
    }

    /// After the last page, returns whether every matching stored event was sent, or `None` if unknown.
    pub fn completeness(&self) -> Option<Completeness> {
        match &self.end {
            SelectionEnd::WholeSecond(progress) if progress.has_more => Some(Completeness::More),
            SelectionEnd::WholeSecond(_) => Some(Completeness::Finish),
            // No filter has reached its limit.
            SelectionEnd::AsStored { selected, limit } if selected < limit => Some(Completeness::Finish),
            SelectionEnd::AsStored { .. } => None,
        }
    }

    /// Selects a page's events, and sets the query for the next page.
    fn select_page(&mut self, page: Page) -> Vec<(i64, Bytes)> {
        let mut events: Vec<_> = zip(page.offsets, page.events).collect();

        match &mut self.end {
            SelectionEnd::AsStored { selected, .. } => {
                *selected += events.len() as u64;
                self.query = page.next;
            }
            SelectionEnd::WholeSecond(progress) => {
                events.retain(|(_, event)| progress.select(position(&Canonical::new(event))));
                // The selection ends once an event was left out. Otherwise the store query continues within its limit.
                self.query = if progress.has_more {
                    None
                } else if progress.asked > 0 {
                    page.next
                } else {
                    // The store was asked for too few events to complete the second.
                    self.query.take().map(|query| Query {
                        filters: [progress.next_filter(&self.filters[0])].into(),
                        cursor: None,
                        as_of: Some(page.as_of),
                        spent: page.next.map_or(query.spent, |next| next.spent),
                        ..query
                    })
                };
            }
        }
        events
    }

    /// Makes the error for a query that took too long name the client's filters, instead of the rewritten ones that the
    /// store has seen.
    fn explain(&self, error: Error) -> Error {
        match error {
            Error::OverBudget { budget, .. } => Error::over_budget(budget, &self.filters),
            other => other,
        }
    }
}

/// The progress of a filter that goes on beyond its limit until its last second is complete.
///
/// The store is asked for one event more than may be selected. That event shows whether there are more, and
/// whether the last second is complete. If it is not, the next query starts at that second.
#[derive(Debug)]
struct FilterProgress {
    /// The filter's own bound.
    until: Option<i64>,
    /// The number of events that may still be selected within the limit.
    left: u64,
    /// The number of events that may still be selected beyond the limit.
    extra: u64,
    /// The last selected event.
    last: Option<Position>,
    /// The number of selected events in the second of `last`.
    in_second: u64,
    /// The number of events that the store may still return for the current query.
    asked: u64,
    /// True once an event was left out.
    has_more: bool,
}

impl FilterProgress {
    fn new(filter: &Filter, limit: u64, extra: u64) -> Self {
        Self {
            until: filter.until,
            left: limit,
            extra,
            last: None,
            in_second: 0,
            asked: 0,
            has_more: false,
        }
    }

    /// Builds the filter for the next store query. It starts at the last event's second, and so repeats the
    /// events of that second.
    fn next_filter(&mut self, filter: &Filter) -> Filter {
        // Ask for the repeated events, the new ones (`ahead`), and one more that shows whether the result continues.
        // Beyond the limit, as many new events as repeated ones are read, so a crowded second takes few queries.
        let ahead = self.left.saturating_add(self.in_second.min(self.extra));
        self.asked = self.in_second.saturating_add(ahead).saturating_add(1);
        Filter {
            until: self.last.map_or(self.until, |last| Some(last.created_at)),
            limit: Some(self.asked),
            ..filter.clone()
        }
    }

    /// Returns whether the store's next event belongs to the selection, and counts it.
    fn select(&mut self, event: Position) -> bool {
        self.asked = self.asked.saturating_sub(1);
        // Positions sort newest first, so `event <= last` is an event that an earlier query has returned already.
        if self.has_more || self.last.is_some_and(|last| event <= last) {
            return false;
        }

        if self.left > 0 {
            self.left -= 1;
        } else if self.extra > 0 && self.extends_into(event.created_at) {
            self.extra -= 1;
        } else {
            self.has_more = true;
            return false;
        }

        if self.last.is_none_or(|last| last.created_at != event.created_at) {
            self.in_second = 0;
        }
        self.in_second += 1;
        self.last = Some(event);
        true
    }

    /// Returns `true` if events of this second are selected although the limit is reached.
    ///
    /// That applies to the last event's second. If all events so far have the time `until`, it applies to the
    /// next older event's second too. Otherwise a client that continues from its oldest event would repeat
    /// the same request.
    fn extends_into(&self, second: i64) -> bool {
        self.last
            .is_some_and(|last| last.created_at == second || Some(last.created_at) == self.until)
    }
}
