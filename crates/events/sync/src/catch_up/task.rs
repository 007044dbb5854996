//! One entry on the catch-up's stack.

use std::sync::Arc;

use esker_nostr::Filter;
use serde::{Deserialize, Serialize};

use crate::Direction;

/// The events of one filter, in a range of time.
#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) filter: Filter,
    pub(crate) direction: Direction,
    pub(crate) purpose: Purpose,
    /// The client's filter that the task serves. It is not saved, so it is unknown after a restart.
    pub(crate) origin: Option<Arc<Filter>>,
    /// True if the task fetches the events of a filter that a client has just added, until its first page is requested.
    /// That page goes ahead of the other tasks, because the user is probably waiting for it.
    pub(super) is_new_addition: bool,
    /// Set once reconciliation has failed for this task.
    pub(super) by_pages: bool,
    /// True if the relay is known to have an event whose `created_at` is the filter's `until`. If a page lacks that
    /// event, the relay treats `until` as exclusive.
    pub(super) has_last_second: bool,
    /// A larger page size, if the events of a single second do not fit in the usual page.
    pub(super) page_size: Option<u64>,
}

/// The use that a task makes of its filter. Only `Events` can upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Purpose {
    /// Transfers the events that match.
    Events,
    /// Downloads the private events of the key's user, which a relay does not list for a filter without kinds.
    Messages,
    /// Reads the withdrawals that match, and keeps those whose targets are stored.
    Deletions,
    /// Reads the stored events that match, and turns into `Deletions` tasks for the requests that may delete them.
    /// `since` is the earliest time for which the relay is asked by author.
    DeletionLookup { since: i64 },
}

impl Task {
    pub(crate) fn new(filter: Filter, direction: Direction) -> Self {
        Self {
            filter,
            direction,
            purpose: Purpose::Events,
            origin: None,
            is_new_addition: false,
            by_pages: false,
            has_last_second: false,
            page_size: None,
        }
    }

    pub(crate) fn with_purpose(self, purpose: Purpose) -> Self {
        Self { purpose, ..self }
    }

    /// Sets the client's filter that the task serves.
    pub(crate) fn serving(self, origin: &Arc<Filter>) -> Self {
        Self {
            origin: Some(Arc::clone(origin)),
            ..self
        }
    }

    /// Returns `true` if no event can match the task.
    pub(super) fn is_empty(&self) -> bool {
        self.filter.matches_nothing()
            || self.filter.until.is_some_and(|until| until < 0)
            || self.filter.limit == Some(0)
    }

    /// The same task with another filter.
    pub(crate) fn with(&self, filter: Filter) -> Self {
        Self {
            purpose: self.purpose,
            origin: self.origin.clone(),
            by_pages: self.by_pages,
            ..Self::new(filter, self.direction)
        }
    }
}
