//! Keeps imported events from gaining readers (RELAY-83).
//!
//! An export states each event's limits. In other files, only a room's metadata shows that the room
//! is private, and it may follow the room's events. So those events wait until all files are read.
//! A reply may not name its room and may precede its parent, so all replies wait too if another
//! process could serve them meanwhile.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use esker_events_api::{
    Address, Error, EventStore, Targets,
    audience::{self, held},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};
use esker_relay::{
    AccessLimit,
    internal::{Privacy, Readership},
};

/// The files in a backup of haven, another relay, that only its owner's circle reads.
const HAVEN_FILES: [&str; 2] = ["private.jsonl", "chat.jsonl"];

const ROOM_METADATA_KIND: u16 = 39_000;
const ROOM_EDIT_KINDS: [u16; 2] = [9002, 9007];

pub(super) enum ImportDecision {
    Store(Arc<Event>),
    /// More people could read it, because the store lacks this limit.
    Skip(AccessLimit),
    /// It may belong to a private room, which is known at the end.
    Wait(Arc<Event>),
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MissingRoom<'g> {
    pub(super) id: &'g str,
    /// According to the imported files.
    pub(super) is_private: bool,
}

/// What the files have shown of a room.
#[derive(Default)]
struct RoomEvidence {
    /// Whether it is private according to its metadata, if there is any.
    is_described_private: Option<bool>,
    /// True if an edit has made it private, or an export says that it is.
    was_private: bool,
    has_events: bool,
}

impl RoomEvidence {
    fn is_private(&self) -> bool {
        self.is_described_private.unwrap_or(self.was_private)
    }
}

/// Decides about the events of one import.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct PrivacyGate {
    readership: Readership,
    includes_private: bool,
    may_be_served_meanwhile: bool,
    rooms: HashMap<Arc<str>, RoomEvidence>,
    /// The room of each waiting event that has one.
    room_by_waiting_id: HashMap<EventId, Arc<str>>,
    room_by_waiting_address: HashMap<Address, Arc<str>>,
    /// The files were not read to their end, so any room may be private.
    is_incomplete: bool,
    /// True once all files are read, if they have events of a private room.
    has_private_events: bool,
}

fn has_tag(event: &Event, names: &[&str]) -> bool {
    event.tags().any(|tag| names.contains(&tag.name()))
}

impl PrivacyGate {
    pub(super) fn new(readership: Readership, includes_private: bool, may_be_served_meanwhile: bool) -> Self {
        Self {
            readership,
            includes_private,
            may_be_served_meanwhile,
            rooms: HashMap::new(),
            room_by_waiting_id: HashMap::new(),
            room_by_waiting_address: HashMap::new(),
            is_incomplete: false,
            has_private_events: false,
        }
    }

    /// The reason why the store never takes an event.
    pub(super) fn refusal(&self, event: &Event, privacy: &Privacy) -> Option<&'static str> {
        self.readership.refusal(event, privacy)
    }

    /// Decides about an event of the file `source`, whose line states this `privacy`.
    pub(super) fn admit(&mut self, source: &str, event: Arc<Event>, mut privacy: Privacy) -> ImportDecision {
        let name = source.rsplit(['/', '\\']).next().unwrap_or_default();
        if HAVEN_FILES.iter().any(|known| name.starts_with(known)) && event.kind() != kind::VANISH {
            privacy.by.push(AccessLimit::Readers);
        }

        let event = match self.readership.protect(Arc::clone(&event), &privacy) {
            Ok(protected) => protected,
            Err(_) if self.includes_private => event,
            Err(limit) => return ImportDecision::Skip(limit),
        };
        if !self.includes_private && self.readership.reveals_code(&event) {
            return ImportDecision::Skip(AccessLimit::Rooms);
        }
        if let Some(id) = &privacy.room {
            let room = self.rooms.entry(id.as_str().into()).or_default();
            room.was_private = true;
            room.has_events = true;
        }
        if self.includes_private || privacy != Privacy::default() && event.room().is_some() {
            return self.store(event);
        }

        let id = audience::own(&event).map(Arc::from);
        let Some(id) = id.or_else(|| self.room_of_parents(&event)) else {
            let may_reply_into_room =
                held::names_room_kind(&event) || self.may_be_served_meanwhile && audience::is_reply(&event);
            return if may_reply_into_room {
                ImportDecision::Wait(event)
            } else {
                self.store(event)
            };
        };

        let room = self.rooms.entry(Arc::clone(&id)).or_default();
        let is_private = || has_tag(&event, &["private", "hidden"]);
        if event.kind() == ROOM_METADATA_KIND {
            *room.is_described_private.get_or_insert_default() |= is_private();
        } else {
            room.was_private |= ROOM_EDIT_KINDS.contains(&event.kind()) && is_private();
            room.has_events = true;
        }

        // Even a private room shows its metadata, unless it is hidden.
        let is_public = room.is_described_private == Some(false)
            || event.kind() == ROOM_METADATA_KIND && !has_tag(&event, &["hidden"]);
        if is_public || self.readership.hides(&event) {
            return self.store(event);
        }
        self.room_by_waiting_address
            .extend(Address::of(&event).map(|address| (address, Arc::clone(&id))));
        self.room_by_waiting_id.insert(event.id(), id);
        ImportDecision::Wait(event)
    }

    /// With rooms, a reply is held if its parent is missing and has a kind that rooms use (RELAY-154).
    fn store(&self, event: Arc<Event>) -> ImportDecision {
        ImportDecision::Store(if self.holds_replies() {
            held::mark_by_kind(event)
        } else {
            event
        })
    }

    pub(super) fn holds_replies(&self) -> bool {
        self.readership.has_rooms()
    }

    /// The room of a waiting event that this one replies to or deletes.
    fn room_of_parents(&self, event: &Event) -> Option<Arc<str>> {
        if self.room_by_waiting_id.is_empty() {
            return None;
        }
        let Targets { ids, addresses } = audience::targets([event]);
        let by_id = ids.iter().filter_map(|id| self.room_by_waiting_id.get(id));
        let by_address = addresses
            .iter()
            .filter_map(|address| self.room_by_waiting_address.get(address));
        by_id
            .chain(by_address)
            .max_by_key(|id| self.is_private(id))
            .cloned()
    }

    fn is_private(&self, id: &str) -> bool {
        let room = self.rooms.get(id);
        room.is_some_and(|room| {
            room.is_private() || self.is_incomplete && room.is_described_private.is_none()
        })
    }

    /// Ends the reading. The metadata of an earlier import counts too.
    pub(super) async fn close(&mut self, store: &dyn EventStore, is_complete: bool) -> Result<(), Error> {
        self.is_incomplete = !is_complete;
        let waiting: HashSet<_> = self.room_by_waiting_id.values().cloned().collect();
        for ids in Vec::from_iter(waiting).chunks(200) {
            let filter = Filter::default()
                .kinds([ROOM_METADATA_KIND])
                .tag('d', ids.iter().map(|id| &**id));
            for list in store
                .query([filter].into())
                .await?
                .into_iter()
                .flat_map(Event::from_canonical)
            {
                let room = self.rooms.entry(list.identifier().into()).or_default();
                *room.is_described_private.get_or_insert_default() |= has_tag(&list, &["private", "hidden"]);
            }
        }
        self.has_private_events = self
            .rooms
            .values()
            .any(|room| room.has_events && room.is_private());
        Ok(())
    }

    pub(super) fn may_have_private_events(&self) -> bool {
        self.has_private_events || self.is_incomplete
    }

    /// Finds the waiting events that reply to a private one, at any depth and in any order.
    pub(super) fn trace_replies(
        &mut self,
        waiting: impl Iterator<Item = anyhow::Result<Event>>,
    ) -> anyhow::Result<()> {
        let mut replies = HashMap::<_, Vec<_>>::new();
        for event in waiting {
            let event = event?;
            if let Some(room) = self.room_of_parents(&event) {
                self.room_by_waiting_id.entry(event.id()).or_insert(room);
            }
            for parent in audience::targets([&event]).ids {
                replies.entry(parent).or_default().push(event.id());
            }
        }

        let mut parents = self.private_ids();
        while let Some(parent) = parents.pop() {
            let room = Arc::clone(&self.room_by_waiting_id[&parent]);
            for reply in replies.remove(&parent).unwrap_or_default() {
                self.room_by_waiting_id.insert(reply, Arc::clone(&room));
                parents.push(reply);
            }
        }
        Ok(())
    }

    /// Decides about an event that has waited. `None` if it must be left out.
    pub(super) fn admit_waiting(&self, event: Arc<Event>) -> Option<Arc<Event>> {
        let room = self.room_by_waiting_id.get(&event.id()).cloned();
        match room.or_else(|| self.room_of_parents(&event)) {
            Some(id) if self.is_private(&id) => None,
            // Its parent is not among the waiting events, and may be private.
            None if self.may_have_private_events() && held::names_room_kind(&event) => {
                let is_request = event.kind() == kind::DELETION;
                (!is_request).then(|| held::mark(event))
            }
            _ if self.holds_replies() => Some(held::mark_by_kind(event)),
            _ => Some(event),
        }
    }

    /// The waiting events that were left out.
    pub(super) fn private_ids(&self) -> Vec<EventId> {
        let waiting = self.room_by_waiting_id.iter();
        waiting
            .filter(|(_, room)| self.is_private(room))
            .map(|(id, _)| *id)
            .collect()
    }

    /// The rooms whose events nobody can read, because those rooms do not exist here.
    pub(super) fn missing_rooms(&self) -> BTreeSet<MissingRoom<'_>> {
        let rooms = self
            .rooms
            .iter()
            .filter(|_| self.readership.hides_unknown_rooms());
        rooms
            .filter(|(id, room)| room.has_events && !self.readership.has_room(id))
            .map(|(id, room)| MissingRoom {
                id,
                is_private: room.is_private(),
            })
            .collect()
    }
}
