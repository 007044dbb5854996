//! Who may read the events of a store, for the commands that move events into it or out of it (RELAY-83, 194, 209).

use std::sync::Arc;

use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::Store;
use esker_events_api::{
    EventStore,
    audience::{self, held, sealed},
};
use esker_events_sync::HoldRule;
use esker_nostr::{Canonical, Event, EventFields as _, SortedList, kind};
use serde::{Deserialize, Serialize};

use super::{Administration, CommandError};
use crate::{
    community::{Rooms, rooms::rooms_of},
    error::Error,
    kinds::{CREATE_INVITE, JOIN_ROOM, ROOM_RECORD},
    mirrors::Upload,
    node::{Node, Visibility},
    settings::{AccessLimit, Setup},
    state,
};

/// The limits on an event's readers, as an export writes them beside the event. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Privacy {
    /// The limits of the whole relay, or of the event's kind.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub by: Vec<AccessLimit>,
    /// The room that keeps the event from strangers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub room: Option<String>,
    /// True if the event arrived in its room before its parent (RELAY-117).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    early: bool,
    /// True for a held reply (RELAY-154), and for a sealed deletion request (RELAY-280).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    held: bool,
}

/// The limits of a store and of its configuration, as they were when it was loaded.
pub struct Readership {
    node: Arc<Node>,
    stranger: Visibility,
    /// True if the store may have rooms whose state cannot be read.
    doubts_rooms: bool,
}

impl Administration {
    /// The limits of this relay.
    pub async fn readership(&self) -> Result<Readership, CommandError> {
        self.read_rooms().await?;
        let doubts_rooms = self.node.part::<Rooms>().may_lack_private_room();
        Ok(Readership::new(Arc::clone(&self.node), doubts_rooms))
    }
}

impl Readership {
    /// Reads the relay's state. If `coordination` is missing or unreadable, the store's record of its limits applies, and
    /// every room counts as private if the store `may_have_rooms`.
    pub async fn load(
        events: &Arc<dyn EventStore>,
        coordination: Option<Store>,
        setup: Setup,
        may_have_rooms: bool,
    ) -> Self {
        let node = |coordination| super::node(Arc::clone(events), coordination, setup.clone());
        if let Some(node) = coordination.map(node)
            && node.load_read_only().await.is_ok()
        {
            let doubts_rooms = node.part::<Rooms>().may_lack_private_room();
            return Self::new(node, doubts_rooms);
        }

        let node = node(Store::new(MemoryEngine::open(Options::default())));
        let doubts_rooms = node.load_read_only().await.is_err() || may_have_rooms;
        state::inherit_last_access(&node).await;
        Self::new(node, doubts_rooms)
    }

    fn new(node: Arc<Node>, doubts_rooms: bool) -> Self {
        Self {
            stranger: node.visibility(SortedList::default()).for_new_events(),
            node,
            doubts_rooms,
        }
    }

    /// Makes the store keep the limits of the configuration. Call it before adding events.
    pub async fn record(&self) -> Result<(), CommandError> {
        Ok(state::record_limits(&self.node).await?)
    }

    /// Fails if a relay would not start, because it can neither apply nor has lifted one of the store's limits.
    pub fn check_access(&self) -> Result<(), Error> {
        state::check_access(&self.node)
    }

    /// True if the store may have events that a room hides.
    pub fn has_rooms(&self) -> bool {
        self.doubts_rooms || self.node.extensions.visibility.has_rooms(&self.node.settings())
    }

    /// Like [`has_rooms`](Self::has_rooms), and also true if the store has sealed requests or another relay's records.
    pub fn hides_events(&self) -> bool {
        self.doubts_rooms || self.node.extensions.visibility.is_active(&self.node.settings())
    }

    /// True if nobody reads the events of a room that the relay does not have.
    pub fn hides_unknown_rooms(&self) -> bool {
        self.node.settings().hides_unknown_rooms()
    }

    /// True if the relay has a room with this id.
    pub fn has_room(&self, id: &str) -> bool {
        self.node.part::<Rooms>().get(id).is_some()
    }

    /// True if a room is known to keep this event from strangers.
    pub fn hides(&self, event: &Event) -> bool {
        !self.doubts_rooms && !self.is_shown(event.stored())
    }

    /// True if the event has the code of a room's invite, and strangers could read it here (RELAY-281).
    pub fn reveals_code(&self, event: &Event) -> bool {
        matches!(event.kind(), CREATE_INVITE | JOIN_ROOM)
            && event.tags().any(|tag| tag.name() == "code")
            && !self.is_closed()
            && !self.hides(event)
    }

    fn is_shown(&self, stored: &[u8]) -> bool {
        esker_events_api::Guard::sees(&self.stranger, Canonical::new(stored))
    }

    /// The limits on an event of this store, which is given in its stored form.
    pub fn privacy_of(&self, stored: &bytes::Bytes) -> Privacy {
        let number = Canonical::new(stored).kind();
        if number == kind::VANISH {
            return Privacy::default();
        }
        let mut privacy = Privacy {
            by: self.node.settings().portable_limits_on(number).collect(),
            ..Privacy::default()
        };

        if (self.doubts_rooms || !self.is_shown(stored))
            && let Ok(event) = Event::from_canonical(stored.clone())
        {
            privacy.held = held::is_held(&event) || sealed::is_sealed(&event);
            let room = event.room().or_else(|| audience::own(&event));
            privacy.room = room.filter(|_| !privacy.held).map(str::to_owned);
            privacy.early = privacy.room.is_some() && Canonical::new(stored).is_early();
        }
        privacy
    }

    /// Returns an event in the form in which this store keeps its limits, or else the limit that the store lacks.
    pub fn protect(&self, mut event: Arc<Event>, privacy: &Privacy) -> Result<Arc<Event>, AccessLimit> {
        let settings = self.node.settings();
        if let Some(limit) = settings.first_lacking(event.kind(), privacy.by.iter().copied()) {
            return Err(limit);
        }
        if let Some(room) = &privacy.room {
            if audience::own(&event).is_none() {
                event = Arc::new(event.with_audience(room, None, privacy.early));
            }
            if !self.hides(&event) {
                return Err(AccessLimit::Rooms);
            }
        }
        if privacy.held {
            event = sealed::seal(&event).map_or_else(|| held::mark(event), Arc::new);
        }
        Ok(event)
    }

    /// The reason why an import must not store an event, whoever could read it (RELAY-281, 282).
    pub fn refusal(&self, event: &Event, privacy: &Privacy) -> Option<&'static str> {
        if event.kind() == ROOM_RECORD {
            return Some("blocked: a relay keeps kind 9029 for itself");
        }
        let ids = rooms_of(event).chain(privacy.room.as_deref());
        let mut rooms = ids.filter_map(|id| self.node.part::<Rooms>().get(id));
        rooms
            .any(|room| room.deleted_events.contains(&event.id()))
            .then_some("blocked: a moderator has deleted this event")
    }

    /// The kinds that only their authors and recipients read.
    pub fn private_kinds(&self) -> Vec<u16> {
        self.node.settings().read_limits().private_kinds
    }

    /// The rule for the downloads of a sync.
    pub fn hold_rule(&self, includes_private: bool) -> HoldRule {
        self.node.hold_rule(includes_private)
    }

    /// True if an upload sends nothing, unless it is for a member.
    pub fn is_closed(&self) -> bool {
        Upload::is_closed(&self.node.settings())
    }

    /// Decides whether an upload may have an event.
    pub fn may_send(&self, upload: &Upload, event: &Event) -> Result<(), String> {
        upload.may_send(&self.node.settings(), event)
    }
}
