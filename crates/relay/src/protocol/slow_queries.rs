//! The queries that took long, for the log and the console.
//!
//! Once a minute, the relay logs a summary, for which it takes the slowest query since the last one. The console shows
//! the latest of those.

use std::{collections::VecDeque, time::Duration};

use esker_db_api::Counter;
use esker_nostr::Filter;
use parking_lot::Mutex;

use crate::text::excerpt;

/// The time at the store from which a query counts as slow.
const SLOW: Duration = Duration::from_millis(250);

/// The slow queries since the last summary.
#[derive(Default)]
pub(crate) struct SlowQueries {
    /// The number of slow queries since the relay started.
    pub(crate) count: Counter,
    /// The duration and the filters of the slowest query since the last summary.
    slowest: Mutex<Option<(Duration, String)>>,
    /// The slowest query of each recent summary, newest first.
    past: Mutex<VecDeque<SlowQuery>>,
}

/// The slowest query of a minute.
#[derive(Clone)]
pub(crate) struct SlowQuery {
    /// The time of the summary.
    pub(crate) at: i64,
    /// The time that the query took at the store.
    pub(crate) worked: Duration,
    pub(crate) filters: String,
}

/// The number of past slow queries that are kept for the console.
const PAST: usize = 10;

impl SlowQueries {
    /// Notes the time that a query has taken at the store.
    pub(crate) fn note(&self, worked: Duration, filters: &[Filter]) {
        if worked < SLOW {
            return;
        }
        self.count.increment();
        let mut slowest = self.slowest.lock();
        if slowest.as_ref().is_none_or(|(longest, _)| worked > *longest) {
            let filters: Vec<_> = filters.iter().map(ToString::to_string).collect();
            *slowest = Some((worked, excerpt(&filters.join(" "), 500)));
        }
    }

    /// Returns the slowest query since the last call, and adds it to `past`.
    pub(crate) fn take(&self, now: i64) -> Option<SlowQuery> {
        let slowest = self.slowest.lock().take();
        let (worked, filters) = slowest?;
        let query = SlowQuery {
            at: now,
            worked,
            filters,
        };
        let mut past = self.past.lock();
        past.truncate(PAST - 1);
        past.push_front(query.clone());
        Some(query)
    }

    /// The slowest queries of the last minutes that had any, the newest first.
    pub(crate) fn past(&self) -> Vec<SlowQuery> {
        let past = self.past.lock();
        past.iter().cloned().collect()
    }
}
