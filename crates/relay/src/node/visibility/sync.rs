//! Keeps a sync with another relay from giving private events more readers, in either direction.

use std::sync::Arc;

use esker_events_api::{BoxFuture, Error, EventStore, Guard, Guarded, audience::Reach};
use esker_events_sync::{Exposure, HoldCriteria, HoldRule};
use esker_nostr::{Canonical, Event, EventFields as _, Filter, SortedList};

use super::Visibility;
use crate::{
    kinds::{CREATE_ROOM, without_records},
    node::Node,
};

impl Node {
    /// Returns the rule that keeps a download from another relay from making private events public on this one
    /// (RELAY-154, 155, 194). The rule is a closure, so that it follows later changes of the settings.
    ///
    /// `includes_private` is the operator's explicit choice to download the other relay's private events anyway.
    pub(crate) fn hold_rule(self: &Arc<Self>, includes_private: bool) -> HoldRule {
        let node = Arc::clone(self);
        Arc::new(move || HoldCriteria {
            // Hold the replies whose parent has a kind that rooms use.
            by_kind: node.extensions.visibility.has_private_rooms(),
            // Hold the replies that the other relay does not serve to strangers.
            by_source: node.extensions.visibility.has_rooms(&node.settings()),
            exposure: (!includes_private).then(|| node.exposure()),
            // Look for parents in the unguarded store, because the download may have only a public view.
            whole_store: Some(Arc::clone(&node.store)),
        })
    }

    /// Returns the tests of whether storing an event here would show it beyond its room, or to strangers.
    fn exposure(self: &Arc<Self>) -> Exposure {
        let stranger = self.visibility(SortedList::default()).for_new_events();
        let beyond_room = Arc::new(move |event: &Event| stranger.sees(Canonical::new(event.stored())));
        let settings = self.snapshot();
        Exposure {
            beyond_room: Arc::clone(&beyond_room) as _,
            to_strangers: Arc::new(move |event: &Event| {
                settings.limits_on(event.kind()).next().is_none() && beyond_room(event)
            }),
        }
    }

    /// Returns the store as a stranger sees it, for a sync with another relay, and the filters adapted to it.
    pub(crate) fn public_view(self: &Arc<Self>, filters: Vec<Filter>) -> (Arc<dyn EventStore>, Vec<Filter>) {
        let store = Arc::clone(&self.store);
        if !self.extensions.visibility.is_active(&self.settings()) {
            return (store, filters);
        }
        let guard = self.visibility(SortedList::default()).for_new_events();

        // As a side effect of `without_records`, a filter is more than a time range. A reconciliation then reads the
        // matching events once, instead of asking the store for sums of ids in each step.
        (
            Arc::new(Guarded::new(store, Arc::new(OutgoingGuard(guard)))),
            filters.into_iter().map(without_records).collect(),
        )
    }
}

/// The guard for events that go to another relay. It also hides the event that creates a room (kind 9007). A relay that
/// hosts rooms would create the room anew, without the flags that later events set.
struct OutgoingGuard(Visibility);

impl Guard for OutgoingGuard {
    fn catch_up(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.0.catch_up(offset)
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        event.kind() != CREATE_ROOM && self.0.sees(event)
    }

    fn reach(&self, filter: &Filter) -> Reach {
        self.0.reach(filter)
    }

    fn sees_public(&self) -> bool {
        self.0.sees_public()
    }
}
