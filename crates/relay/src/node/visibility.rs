//! The events that a reader sees, on every path out of the store (RELAY-58, 98).
//!
//! A [`Visibility`] is the guard of one reader. It hides two things:
//!
//! - Banned events. A ban is in force at once, but moving its events out of the store takes time.
//! - The events that the [`VisibilityRule`] hides. The rooms implement that rule, so the relay's core need not know
//!   about them.
//!
//! Queries read through [`Visibility::store`], and live events pass [`Visibility::guard_sink`]. `sync.rs` has the guards
//! for a sync with another relay.

mod sync;

use std::sync::Arc;

use bytes::Bytes;
use esker_events_api::{
    BoxFuture, Error, EventStore, Guard, Guarded,
    audience::{Reach, held},
};
use esker_live::Sink;
use esker_nostr::{Canonical, Event, Filter, PublicKey, SortedList};
use tokio::sync::watch;

use super::Node;
use crate::{kinds::REPORT, reason::PrefixedReason, settings::Settings};

/// The identity of a reader. It caches no memberships of rooms, which are looked up anew for each event.
#[derive(Clone)]
pub(crate) struct Viewer {
    pub(crate) node: Arc<Node>,
    /// The public keys that the reader has authenticated (NIP-42).
    pub(crate) keys: SortedList<PublicKey>,
    /// The ids of the rooms that the reader may read like a member, whatever its keys.
    pub(crate) guest_of: SortedList<Box<str>>,
    /// True if the relay hosts rooms. The events of a room that the relay does not know are then hidden from everybody.
    pub(crate) hosts_rooms: bool,
    /// True for a reader that the operator has set up, such as a hook. Its keys need no membership of the relay.
    pub(crate) is_configured: bool,
    /// True if the viewer moderates for the relay, and so sees the reports in the rooms that it reads.
    pub(crate) reads_reports: bool,
}

/// The rooms' decisions about who may read an event, and about which events may enter a room.
pub(crate) trait VisibilityRule: Send + Sync {
    /// True if the store may have events that not everybody sees.
    fn is_active(&self, settings: &Settings) -> bool;

    /// Like `is_active`, for the events of rooms and held replies alone.
    fn has_rooms(&self, settings: &Settings) -> bool;

    /// A receiver that learns when the result of `is_active` may have changed.
    fn changes(&self) -> watch::Receiver<()>;

    /// Waits until the rule's state includes every commit up to this offset in the store's change log, so that events
    /// are not judged by outdated memberships.
    fn catch_up<'v>(&'v self, viewer: &'v Viewer, offset: i64) -> BoxFuture<'v, Result<(), Error>>;

    /// True if the viewer may read this event.
    fn sees(&self, viewer: &Viewer, event: Canonical<'_>) -> bool;

    /// Returns where a query must search to find every match that the viewer sees: in which rooms, and whether among
    /// the events outside rooms. This lets the query skip the rest.
    fn reach(&self, viewer: &Viewer, filter: &Filter) -> Reach;

    /// True if everybody sees all events that belong to no room.
    fn sees_public(&self) -> bool;

    /// True if all filters ask only for rooms that the viewer may not read.
    fn is_shut_out<'v>(
        &'v self,
        viewer: &'v Viewer,
        filters: &'v [Filter],
    ) -> BoxFuture<'v, Result<bool, Error>>;

    /// Decides whether to store an event from another relay. The rules are those for a client's event, except that its
    /// age does not matter. Returns `None` if rooms do not concern the event.
    fn admits(&self, node: &Node, event: &Event) -> Option<Result<(), PrefixedReason>>;

    /// Decides whether to store a reply that names no room, by the room of its parent. `now` is the current time for a
    /// client's event, and `None` for an event from another relay.
    fn admits_reply<'v>(
        &'v self,
        node: &'v Node,
        event: &'v Event,
        now: Option<i64>,
    ) -> BoxFuture<'v, Result<(), AdmissionError>>;

    /// True if the relay has private rooms, so that the missing parent of a reply may belong to one.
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
    /// The state of the event's room is damaged, so the event may pass after a repair.
    #[error("{0}")]
    Damaged(PrefixedReason),
    /// The store has failed, so another attempt may pass.
    #[error("{}", PrefixedReason::error(&.0.to_string()))]
    Store(Error),
}

// `#[from]` would also make the error a source, and a printed error chain would then repeat its text.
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

    /// Asks the store to hold a reply if its parent turns out to be missing (RELAY-154). This applies if the relay has
    /// private rooms, and the reply's `k` or `K` tag gives the parent a kind that rooms use. Other events are returned
    /// unchanged.
    pub(crate) fn mark_reply(&self, event: Arc<Event>) -> Arc<Event> {
        if held::names_room_kind(&event) && self.extensions.visibility.has_private_rooms() {
            held::mark(event)
        } else {
            event
        }
    }

    /// Returns the guard of a reader with these keys.
    pub(crate) fn visibility(self: &Arc<Self>, keys: SortedList<PublicKey>) -> Visibility {
        let settings = self.settings();
        Visibility {
            viewer: Viewer {
                hosts_rooms: settings.hides_unknown_rooms(),
                is_configured: false,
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
}

impl Visibility {
    fn rule(&self) -> &dyn VisibilityRule {
        &*self.viewer.node.extensions.visibility
    }

    /// Returns the same guard without the check for bans. A long-lived guard must not keep a snapshot of the bans,
    /// which may be lifted. New events need no such check, because the relay accepts no banned event.
    pub(crate) fn for_new_events(self) -> Self {
        Self { bans: None, ..self }
    }

    /// Also lets the reader see the rooms that a filter names in its `h` tag, and sets whether it sees reports by
    /// whether the filter names their kind. This grants access, so the filter must be a trusted one, such as an
    /// operator's.
    pub(crate) fn with_rooms_of(mut self, filter: &Filter) -> Self {
        let named = filter.tags.iter().find(|tag| tag.name == 'h');
        self.viewer.is_configured = true;
        self.viewer.guest_of = named.map_or_default(|tag| tag.values.clone());
        self.viewer.reads_reports = filter.kinds.as_ref().is_some_and(|kinds| kinds.contains(&REPORT));
        self
    }

    /// Also lets the reader see reports, as a moderator does in the web console.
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

    /// Wraps the receiver of a subscription's live events, so that it gets only those that the reader sees.
    pub(crate) fn guard_sink(self, sink: Arc<dyn Sink>) -> Arc<dyn Sink> {
        Arc::new(GuardedSink {
            guard: self.for_new_events(),
            sink,
        })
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
            .is_some_and(|settings| settings.ban_hiding(&event).is_some());
        !is_banned && self.rule().sees(&self.viewer, event)
    }

    fn reach(&self, filter: &Filter) -> Reach {
        self.rule().reach(&self.viewer, filter)
    }

    fn sees_public(&self) -> bool {
        self.bans.is_none() && self.rule().sees_public()
    }
}

/// The receiver of a subscription's live events, behind a guard.
struct GuardedSink {
    guard: Visibility,
    sink: Arc<dyn Sink>,
}

impl Sink for GuardedSink {
    fn wants(&self, event: &Event) -> bool {
        self.guard.sees(Canonical::new(event.stored()))
    }

    fn deliver(&self, offset: Option<i64>, event: &Bytes) {
        self.sink.deliver(offset, event);
    }

    fn on_registered(&self, last: Option<i64>) {
        self.sink.on_registered(last);
    }
}
