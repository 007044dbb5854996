//! The events that a reader sees, on every path out of the store (RELAY-58, 98).
//!
//! A [`Visibility`] is the guard of one reader. It hides the events of bans that are still in the store, and asks the
//! [`VisibilityRule`] about the rest. The rooms implement that rule, so the core need not know them.
//!
//! A *guard* is a test that hides events from a reader. A *room* is a NIP-29 group, and an event's *audience* is the
//! room that it belongs to. An *answer* is a reply, reaction, zap or report that names another event. A *held* reply is
//! one that only its author can read, because its parent is missing and may belong to a private room. A *stranger* is a
//! reader without keys.

use std::sync::Arc;

use bytes::Bytes;
use esker_events_api::{
    BoxFuture, Error, EventStore, Guard, Guarded,
    audience::{Reach, held},
};
use esker_events_sync::internal::{ExposureTest, HoldCriteria, HoldRule};
use esker_live::Sink;
use esker_nostr::{Canonical, Event, EventFields as _, Filter, PublicKey, SortedList};
use tokio::sync::watch;

use super::Node;
use crate::{
    kinds::{CREATE_ROOM, REPORT, without_records},
    reason::PrefixedReason,
    settings::Settings,
};

/// Somebody who reads. Membership is looked up anew for each event.
#[derive(Clone)]
pub(crate) struct Viewer {
    pub(crate) node: Arc<Node>,
    /// The keys that it has authenticated.
    pub(crate) keys: SortedList<PublicKey>,
    /// The rooms that it reads like a member, whatever its keys.
    pub(crate) guest_of: SortedList<Box<str>>,
    /// True if the relay hosts rooms. Nobody then sees the events of a room that it does not know.
    pub(crate) is_host: bool,
    /// True if the viewer moderates for the relay, and so sees the reports in the rooms that it reads.
    pub(crate) reads_reports: bool,
}

/// Hides events from some readers.
pub(crate) trait VisibilityRule: Send + Sync {
    /// True if the store may have events that not everybody sees.
    fn is_active(&self, settings: &Settings) -> bool;

    /// A receiver that learns when the result of `is_active` may have changed.
    fn changes(&self) -> watch::Receiver<()>;

    /// Returns when the rule knows of every commit up to an offset.
    fn catch_up<'v>(&'v self, viewer: &'v Viewer, offset: i64) -> BoxFuture<'v, Result<(), Error>>;

    /// True if the viewer may read this event.
    fn sees(&self, viewer: &Viewer, event: Canonical<'_>) -> bool;

    /// The ranges of the indexes that hold every event which matches a filter and which the viewer sees.
    fn reach(&self, viewer: &Viewer, filter: &Filter) -> Reach;

    /// True if everybody sees all events that belong to no room.
    fn sees_public(&self) -> bool;

    /// True if the filters ask for nothing but what is closed to the viewer.
    fn is_shut_out<'v>(
        &'v self,
        viewer: &'v Viewer,
        filters: &'v [Filter],
    ) -> BoxFuture<'v, Result<bool, Error>>;

    /// Decides about an event from another relay as for a client, whatever its age. `None` if the rule does not concern it.
    fn admits(&self, node: &Node, event: &Event) -> Option<Result<(), PrefixedReason>>;

    /// Decides about an event that names no room, by the room of the event that it answers. `now` is `None` for one from another relay.
    fn admits_answer<'v>(
        &'v self,
        node: &'v Node,
        event: &'v Event,
        now: Option<i64>,
    ) -> BoxFuture<'v, Result<(), AdmissionError>>;

    /// True if a missing event may belong to a private room of this relay.
    fn has_private_rooms(&self) -> bool;

    /// True once this node has heard of a held reply.
    fn has_held_replies(&self) -> bool;

    /// The number of private rooms, including deleted ones.
    fn private_room_count(&self) -> usize;

    /// True if authenticating with another key may reveal more of what a filter asks for.
    fn may_gain_by_auth(&self, viewer: &Viewer, filter: &Filter) -> bool;
}

/// The reason why an event is not admitted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    /// The rules refuse the event.
    #[error("{0}")]
    Refused(PrefixedReason),
    /// The state of its room is damaged, so it may pass after a repair.
    #[error("{0}")]
    Damaged(PrefixedReason),
    /// The store has failed, so another attempt may pass.
    #[error("{}", PrefixedReason::error(&.0.to_string()))]
    Store(Error),
}

// `#[from]` would also make the error a source, and reports would then repeat its text.
impl From<Error> for AdmissionError {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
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
        self.extensions.visibility.is_active(&settings) || settings.stored.may_have_banned_events()
    }

    /// Marks a reply that the store must hold back while its parent is missing, because the parent may be private (RELAY-154).
    pub(crate) fn mark_reply(&self, event: Arc<Event>) -> Arc<Event> {
        if held::names_room_kind(&event) && self.extensions.visibility.has_private_rooms() {
            held::mark(event)
        } else {
            event
        }
    }

    /// Returns the rule by which a download from another relay holds replies (RELAY-154, 155, 194, 223). Unless
    /// `includes_private` is set, it also declines the other relay's private events if anybody could read them here.
    pub(crate) fn hold_rule(self: &Arc<Self>, includes_private: bool) -> HoldRule {
        let node = Arc::clone(self);
        Arc::new(move || HoldCriteria {
            by_kind: node.extensions.visibility.has_private_rooms(),
            by_source: node.extensions.visibility.is_active(&node.settings()),
            is_exposed: (!includes_private && !node.settings().limits_readers())
                .then(|| node.exposure_test()),
            checks_deletions: !includes_private && node.extensions.visibility.is_active(&node.settings()),
            whole_store: Some(Arc::clone(&node.store)),
        })
    }

    /// Returns a test that is true for an event that a stranger could read on this relay.
    fn exposure_test(self: &Arc<Self>) -> ExposureTest {
        let stranger = self.visibility(SortedList::default()).for_new_events();
        Arc::new(move |event: &Event| stranger.sees(Canonical::new(event.stored())))
    }

    /// Returns the guard of a reader with these keys.
    pub(crate) fn visibility(self: &Arc<Self>, keys: SortedList<PublicKey>) -> Visibility {
        let settings = self.settings();
        Visibility {
            viewer: Viewer {
                is_host: settings.rules.has_rooms,
                node: Arc::clone(self),
                keys,
                guest_of: SortedList::default(),
                reads_reports: false,
            },
            bans: settings
                .stored
                .may_have_banned_events()
                .then(|| Arc::clone(&settings)),
        }
    }

    /// Returns a view of the store for a reader with these keys, or the store itself if everybody sees all of it.
    pub(crate) fn view(
        self: &Arc<Self>,
        keys: impl FnOnce() -> SortedList<PublicKey>,
    ) -> Arc<dyn EventStore> {
        if self.guards_events() {
            Arc::new(self.visibility(keys()).store())
        } else {
            Arc::clone(&self.store)
        }
    }

    /// The store as another relay may see it, and the filter with which to synchronise it.
    pub(crate) fn public_view(self: &Arc<Self>, filter: Filter) -> (Arc<dyn EventStore>, Filter) {
        let store = Arc::clone(&self.store);
        if !self.extensions.visibility.is_active(&self.settings()) {
            return (store, filter);
        }
        let guard = self.visibility(SortedList::default()).for_new_events();
        // The filter leaves out the relay's internal records of rooms. With a reader in it, a reconciliation (NIP-77)
        // reads the events once, instead of asking the store for sums of ids in each step.
        (
            Arc::new(Guarded::new(store, Arc::new(OutgoingGuard(guard)))),
            without_records(filter),
        )
    }
}

impl Visibility {
    fn rule(&self) -> &dyn VisibilityRule {
        &*self.viewer.node.extensions.visibility
    }

    /// The same guard without the present bans, for a reader that may outlive them. New events need no such check, because the
    /// relay accepts no banned event.
    pub(crate) fn for_new_events(self) -> Self {
        Self { bans: None, ..self }
    }

    /// The same reader, to whom the operator has opened the rooms that a filter names, and the reports if it names those.
    pub(crate) fn with_rooms_of(mut self, filter: &Filter) -> Self {
        let named = filter.tags.iter().find(|tag| tag.name == 'h');
        self.viewer.guest_of = named.map(|tag| tag.values.clone()).unwrap_or_default();
        self.viewer.reads_reports = filter.kinds.as_ref().is_some_and(|kinds| kinds.contains(&REPORT));
        self
    }

    /// The same reader, who also sees reports, as in the console.
    pub(crate) fn with_reports(mut self) -> Self {
        self.viewer.reads_reports = true;
        self
    }

    /// The store as this reader sees it.
    pub(crate) fn store(self) -> Guarded {
        Guarded::new(Arc::clone(&self.viewer.node.store), Arc::new(self))
    }

    pub(crate) async fn is_shut_out(&self, filters: &[Filter]) -> Result<bool, Error> {
        self.rule().is_shut_out(&self.viewer, filters).await
    }

    pub(crate) fn may_gain_by_auth(&self, filter: &Filter) -> bool {
        self.rule().may_gain_by_auth(&self.viewer, filter)
    }

    /// Passes on the live events that the reader sees.
    pub(crate) fn guard_sink(self, sink: Arc<dyn Sink>) -> Arc<dyn Sink> {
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

    fn reach(&self, filter: &Filter) -> Reach {
        self.rule().reach(&self.viewer, filter)
    }

    fn sees_public(&self) -> bool {
        self.bans.is_none() && self.rule().sees_public()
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

/// A subscription's sink that wants only the live events which its reader sees.
struct GuardedSink(Visibility, Arc<dyn Sink>);

impl Sink for GuardedSink {
    fn wants(&self, event: &Event) -> bool {
        self.0.sees(Canonical::new(event.stored()))
    }

    fn deliver(&self, offset: Option<i64>, event: &Bytes) {
        self.1.deliver(offset, event);
    }

    fn in_force(&self, last: Option<i64>) {
        self.1.in_force(last);
    }
}
