//! The events that a reader sees, on every path out of the store (RELAY-58, 98).

use std::sync::Arc;

use bytes::Bytes;
use esker_events_api::{BoxFuture, Error, EventStore, Guard, Guarded};
use esker_live::Sink;
use esker_nostr::{Canonical, Event, EventFields as _, Filter, PublicKey, SortedList};
use tokio::sync::watch;

use super::Node;
use crate::{
    kinds::{CREATE_ROOM, without_records},
    settings::Settings,
};

/// Somebody who reads. Membership counts at the moment of each question.
#[derive(Clone)]
pub(crate) struct Viewer {
    pub(crate) node: Arc<Node>,
    pub(crate) keys: SortedList<PublicKey>,
    /// The rooms that it reads like a member, whatever its keys.
    pub(crate) guest_of: SortedList<Box<str>>,
    /// The relay hosts rooms, so events of other rooms are for nobody.
    pub(crate) is_host: bool,
}

/// Hides events from some readers.
pub(crate) trait VisibilityRule: Send + Sync {
    /// True if the store may have events that not everybody sees.
    fn is_active(&self, settings: &Settings) -> bool;

    /// A receiver that learns when that may have changed.
    fn changes(&self) -> watch::Receiver<()>;

    /// Returns when the rule knows of every commit up to an offset.
    fn catch_up<'v>(&'v self, viewer: &'v Viewer, offset: i64) -> BoxFuture<'v, Result<(), Error>>;

    fn sees(&self, viewer: &Viewer, event: Canonical<'_>) -> bool;

    /// True if the filters ask for nothing but what is closed to the viewer.
    fn is_shut_out<'v>(
        &'v self,
        viewer: &'v Viewer,
        filters: &'v [Filter],
    ) -> BoxFuture<'v, Result<bool, Error>>;

    /// Decides about an event from another relay as for a client, whatever its age. `None` if the rule does not concern it.
    fn admits(&self, node: &Node, event: &Event) -> Option<Result<(), String>>;

    /// True if a key may reveal more of what a filter asks for.
    fn may_gain_by_auth(&self, viewer: &Viewer, filter: &Filter) -> bool;
}

/// The guard of one reader.
#[derive(Clone)]
pub(crate) struct Visibility {
    viewer: Viewer,
    /// The settings, if the store still has events that their bans hide.
    bans: Option<Arc<Settings>>,
}

impl Node {
    /// True if the store may have events that not everybody sees.
    pub(crate) fn guards_events(&self) -> bool {
        let settings = self.settings();
        self.extensions.visibility.is_active(&settings) || settings.stored.has_unmoved_events()
    }

    pub(crate) fn visibility(self: &Arc<Self>, keys: SortedList<PublicKey>) -> Visibility {
        let settings = self.settings();
        Visibility {
            viewer: Viewer {
                is_host: settings.rules.has_rooms,
                node: Arc::clone(self),
                keys,
                guest_of: SortedList::default(),
            },
            bans: settings
                .stored
                .has_unmoved_events()
                .then(|| Arc::clone(&settings)),
        }
    }

    /// Returns a view of the store for a reader with these keys, or the store itself if everybody sees all of it.
    pub(crate) fn view(
        self: &Arc<Self>,
        keys: impl FnOnce() -> SortedList<PublicKey>,
    ) -> Arc<dyn EventStore> {
        let store = Arc::clone(&self.store);
        if self.guards_events() {
            Arc::new(Guarded::new(store, Arc::new(self.visibility(keys()))))
        } else {
            store
        }
    }

    /// The store as another relay may see it, and the filter with which to synchronise it.
    pub(crate) fn public_view(self: &Arc<Self>, filter: Filter) -> (Arc<dyn EventStore>, Filter) {
        let store = Arc::clone(&self.store);
        if !self.extensions.visibility.is_active(&self.settings()) {
            return (store, filter);
        }
        let guard = self.visibility(SortedList::default()).for_new_events();
        // With a reader, a reconciliation reads the events once, instead of asking for the store's sums in each step.
        (
            Arc::new(Guarded::new(store, Arc::new(OtherRelay(guard)))),
            without_records(filter),
        )
    }
}

impl Visibility {
    fn rule(&self) -> &dyn VisibilityRule {
        &*self.viewer.node.extensions.visibility
    }

    /// The same guard without today's bans, for a reader that outlives them. The relay accepts no banned event.
    pub(crate) fn for_new_events(self) -> Self {
        Self { bans: None, ..self }
    }

    /// The same reader, to whom the operator has opened the rooms that a filter names.
    pub(crate) fn with_rooms_of(mut self, filter: &Filter) -> Self {
        let named = filter.tags.iter().find(|tag| tag.name == 'h');
        self.viewer.guest_of = named.map(|tag| tag.values.clone()).unwrap_or_default();
        self
    }

    pub(crate) async fn is_shut_out(&self, filters: &[Filter]) -> Result<bool, Error> {
        self.rule().is_shut_out(&self.viewer, filters).await
    }

    pub(crate) fn may_gain_by_auth(&self, filter: &Filter) -> bool {
        self.rule().may_gain_by_auth(&self.viewer, filter)
    }

    /// Passes on the live events that the reader sees.
    pub(crate) fn before(self, sink: Arc<dyn Sink>) -> Arc<dyn Sink> {
        Arc::new(GuardedSink(self.for_new_events(), sink))
    }
}

impl Guard for Visibility {
    fn catch_up(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.rule().catch_up(&self.viewer, offset)
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        let is_banned = self
            .bans
            .as_ref()
            .is_some_and(|settings| settings.hides(&event).is_some());
        !is_banned && self.rule().sees(&self.viewer, event)
    }
}

/// The guard of another relay. One that hosts rooms would take a fresh 9007 for a new room, without the flags that follow.
struct OtherRelay(Visibility);

impl Guard for OtherRelay {
    fn catch_up(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.0.catch_up(offset)
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        event.kind() != CREATE_ROOM && self.0.sees(event)
    }
}

struct GuardedSink(Visibility, Arc<dyn Sink>);

impl Sink for GuardedSink {
    fn deliver(&self, offset: Option<i64>, event: &Bytes) {
        if self.0.sees(Canonical::new(event)) {
            self.1.deliver(offset, event);
        }
    }

    fn in_force(&self, last: Option<i64>) {
        self.1.in_force(last);
    }
}
