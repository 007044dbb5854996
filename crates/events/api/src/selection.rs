//! The stored events that a subscription receives (STORE-F15).
//!
//! Clients page with `until`, which counts in seconds. If a limit cut a second in two, they could miss its
//! other events. So the result of a single filter continues past its limit to the end of that second.

use std::iter::zip;

use bytes::Bytes;
use esker_nostr::{Canonical, Filter, message::Completeness};

use crate::{Error, EventStore, Filters, Page, PageLimits, Position, Query, admission::position, search};

/// A query for a subscription. It reads pages from any store, and decides which of their events are given.
#[derive(Debug)]
pub struct Selection {
    filters: Filters,
    /// `None` at the end.
    query: Option<Query>,
    end: End,
}

/// The way in which a selection ends.
#[derive(Debug)]
enum End {
    /// The result continues until its last second is complete.
    WholeSecond(OneFilter),
    /// The result ends where the store's does. Several filters end at different times, so no common `until`
    /// could continue them all.
    AsStored {
        /// The number of given events.
        given: u64,
        /// The smallest limit.
        limit: u64,
    },
}

impl Selection {
    /// A selection from its beginning. A single filter may give `extra` events beyond its limit, to complete
    /// its last second. A limit of 1 is kept, since it asks for the newest event and not for a page.
    pub fn new(filters: Filters, limits: PageLimits, extra: u64) -> Self {
        let limits_of_filters = filters.iter().map(|filter| filter.limit.unwrap_or(u64::MAX));
        let limit = limits_of_filters.min().unwrap_or(0);
        let (end, asked) = match &filters[..] {
            [filter] if limit > 0 && !search::searches(filter) => {
                let extra = if limit > 1 { extra } else { 0 };
                let mut progress = OneFilter::new(filter, limit, extra);
                let asked = [progress.ask(filter)].into();
                (End::WholeSecond(progress), asked)
            }
            _ => (End::AsStored { given: 0, limit }, Filters::clone(&filters)),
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

    /// Reads the next page, and gives its selected events with their offsets. There may be none before the
    /// end.
    pub async fn next_page(&mut self, store: &dyn EventStore) -> Result<Vec<(i64, Bytes)>, Error> {
        let Some(query) = self.query.clone() else {
            return Ok(Vec::new());
        };
        let page = store.page(query).await.map_err(|error| self.explain(error))?;
        Ok(self.take(page))
    }

    /// True if there is no further page.
    pub fn has_ended(&self) -> bool {
        self.query.is_none()
    }

    /// After the last page, returns whether every matching stored event was sent, or `None` if unknown.
    pub fn completeness(&self) -> Option<Completeness> {
        match &self.end {
            End::WholeSecond(progress) if progress.more => Some(Completeness::More),
            End::WholeSecond(_) => Some(Completeness::Finish),
            // No filter has reached its limit.
            End::AsStored { given, limit } if given < limit => Some(Completeness::Finish),
            End::AsStored { .. } => None,
        }
    }

    fn take(&mut self, page: Page) -> Vec<(i64, Bytes)> {
        let mut events: Vec<_> = zip(page.offsets, page.events).collect();
        match &mut self.end {
            End::AsStored { given, .. } => {
                *given += events.len() as u64;
                self.query = page.next;
            }
            End::WholeSecond(progress) => {
                events.retain(|(_, event)| progress.gives(position(&Canonical::new(event))));
                self.query = if progress.more {
                    None
                } else if progress.asked > 0 {
                    page.next
                } else {
                    // The store was asked for too few events to complete the second.
                    self.query.take().map(|query| Query {
                        filters: [progress.ask(&self.filters[0])].into(),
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

    /// Names the filters of the selection in an error, not those of its query.
    fn explain(&self, error: Error) -> Error {
        match error {
            Error::OverBudget { budget, .. } => Error::over_budget(budget, &self.filters),
            other => other,
        }
    }
}

/// The progress of a filter that goes on beyond its limit until its last second is complete.
///
/// The store is asked for one event more than may be given. That event shows whether there is more, and
/// whether the last second is complete. If it is not, the store is asked again from this second on, for more
/// events.
#[derive(Debug)]
struct OneFilter {
    /// The filter's own bound.
    until: Option<i64>,
    /// The number of events that may still be given within the limit.
    left: u64,
    /// The number of events that may still be given beyond it.
    extra: u64,
    /// The last event that was given, and the number of given events in its second.
    last: Option<Position>,
    in_second: u64,
    /// The number of events that the store may still give in the current query.
    asked: u64,
    /// True once an event was left out.
    more: bool,
}

impl OneFilter {
    fn new(filter: &Filter, limit: u64, extra: u64) -> Self {
        Self {
            until: filter.until,
            left: limit,
            extra,
            last: None,
            in_second: 0,
            asked: 0,
            more: false,
        }
    }

    /// Builds the filter for the next store query. It starts at the last event's second, and so repeats the
    /// events of that second.
    fn ask(&mut self, filter: &Filter) -> Filter {
        // Doubling the number of events lets a crowded second be read in few steps.
        let ahead = self.left.saturating_add(self.in_second.min(self.extra));
        self.asked = self.in_second.saturating_add(ahead).saturating_add(1);
        Filter {
            until: self.last.map_or(self.until, |last| Some(last.created_at)),
            limit: Some(self.asked),
            ..filter.clone()
        }
    }

    /// Returns whether the store's next event belongs to the selection, and counts it.
    fn gives(&mut self, event: Position) -> bool {
        self.asked = self.asked.saturating_sub(1);
        if self.more || self.last.is_some_and(|last| event <= last) {
            return false;
        }

        if self.left > 0 {
            self.left -= 1;
        } else if self.extra > 0 && self.goes_on_in(event.created_at) {
            self.extra -= 1;
        } else {
            self.more = true;
            return false;
        }

        if self.last.is_none_or(|last| last.created_at != event.created_at) {
            self.in_second = 0;
        }
        self.in_second += 1;
        self.last = Some(event);
        true
    }

    /// True if the result goes on in this second although the limit is reached. The second of the last event
    /// is completed. So is the next one if all events so far are of the second `until`: a client that
    /// continued with the time of its oldest event would ask the same question again.
    fn goes_on_in(&self, second: i64) -> bool {
        self.last
            .is_some_and(|last| last.created_at == second || Some(last.created_at) == self.until)
    }
}
