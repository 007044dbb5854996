//! Keeps imported events from gaining readers (RELAY-83).
//!
//! An export states each event's limits. In other files, only a room's metadata shows that the room is private, and it
//! may follow the room's events. So those events wait until all files are read. An answer may not name its room
//! and may precede its parent, so all answers wait too if another process could serve them meanwhile.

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

/// A room's metadata, and the events that set it (NIP-29).
const METADATA: u16 = 39_000;
const EDITS: [u16; 2] = [9002, 9007];

/// What becomes of an event.
pub(super) enum Fate {
    Store(Arc<Event>),
    /// More people could read it, because the store lacks this limit.
    Skip(AccessLimit),
    /// It may belong to a private room, which is known at the end.
    Wait(Arc<Event>),
}

/// What the files have shown of a room.
#[derive(Default)]
struct Room {
    /// Whether it is private according to its metadata, if there is any.
    is_described_private: Option<bool>,
    /// True if an edit has made it private, or an export says that it is.
    was_private: bool,
    has_events: bool,
}

impl Room {
    fn is_private(&self) -> bool {
        self.is_described_private.unwrap_or(self.was_private)
    }
}

/// Decides about the events of one import.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Gate {
    readership: Readership,
    /// True if the operator has chosen to store everything.
    includes_private: bool,
    /// True if another process may serve the store during the import.
    is_shared: bool,
    rooms: HashMap<Arc<str>, Room>,
    /// The room of each waiting event that has one.
    waiting_ids: HashMap<EventId, Arc<str>>,
    waiting_addresses: HashMap<Address, Arc<str>>,
    /// True if the files were not read to their end, so that any room may be private.
    is_incomplete: bool,
    /// True once all files are read, if they have events of a private room.
    has_private_events: bool,
}

fn has_tag(event: &Event, names: &[&str]) -> bool {
    event.tags().any(|tag| names.contains(&tag.name()))
}

impl Gate {
    pub(super) fn new(readership: Readership, includes_private: bool, is_shared: bool) -> Self {
        Self {
            readership,
            includes_private,
            is_shared,
            rooms: HashMap::new(),
            waiting_ids: HashMap::new(),
            waiting_addresses: HashMap::new(),
            is_incomplete: false,
            has_private_events: false,
        }
    }

    /// The reason why the store never takes an event.
    pub(super) fn refusal(&self, event: &Event, privacy: &Privacy) -> Option<&'static str> {
        self.readership.refusal(event, privacy)
    }

    /// Decides about an event of the file `source`, whose line states this `privacy`.
    pub(super) fn admit(&mut self, source: &str, event: Arc<Event>, mut privacy: Privacy) -> Fate {
        let name = source.rsplit(['/', '\\']).next().unwrap_or_default();
        if HAVEN_FILES.iter().any(|known| name.starts_with(known)) && event.kind() != kind::VANISH {
            privacy.by.push(AccessLimit::Readers);
        }

        let event = match self.readership.protect(Arc::clone(&event), &privacy) {
            Ok(protected) => protected,
            Err(_) if self.includes_private => event,
            Err(limit) => return Fate::Skip(limit),
        };
        if !self.includes_private && self.readership.reveals_code(&event) {
            return Fate::Skip(AccessLimit::Rooms);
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
            let may_answer_room =
                held::names_room_kind(&event) || self.is_shared && audience::is_reply(&event);
            return if may_answer_room {
                Fate::Wait(event)
            } else {
                self.store(event)
            };
        };

        let room = self.rooms.entry(Arc::clone(&id)).or_default();
        let is_private = || has_tag(&event, &["private", "hidden"]);
        if event.kind() == METADATA {
            *room.is_described_private.get_or_insert_default() |= is_private();
        } else {
            room.was_private |= EDITS.contains(&event.kind()) && is_private();
            room.has_events = true;
        }

        // Even a private room shows its metadata, unless it is hidden.
        let is_public = room.is_described_private == Some(false)
            || event.kind() == METADATA && !has_tag(&event, &["hidden"]);
        if is_public || self.readership.hides(&event) {
            return self.store(event);
        }
        self.waiting_addresses
            .extend(Address::of(&event).map(|address| (address, Arc::clone(&id))));
        self.waiting_ids.insert(event.id(), id);
        Fate::Wait(event)
    }

    /// With rooms, a reply is held if its parent is missing and has a kind that rooms use (RELAY-154).
    fn store(&self, event: Arc<Event>) -> Fate {
        Fate::Store(if self.holds_replies() {
            held::mark_by_kind(event)
        } else {
            event
        })
    }

    pub(super) fn holds_replies(&self) -> bool {
        self.readership.has_rooms()
    }

    /// The room of a waiting event that this one answers or deletes.
    fn room_of_parents(&self, event: &Event) -> Option<Arc<str>> {
        if self.waiting_ids.is_empty() {
            return None;
        }
        let Targets { ids, addresses } = audience::targets([event]);
        let by_id = ids.iter().filter_map(|id| self.waiting_ids.get(id));
        let by_address = addresses
            .iter()
            .filter_map(|address| self.waiting_addresses.get(address));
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
        let waiting: HashSet<_> = self.waiting_ids.values().cloned().collect();
        for ids in Vec::from_iter(waiting).chunks(200) {
            let filter = Filter::default()
                .kinds([METADATA])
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

    /// Finds the waiting events that answer a private one, at any depth and in any order.
    pub(super) fn trace_answers(
        &mut self,
        waiting: impl Iterator<Item = anyhow::Result<Event>>,
    ) -> anyhow::Result<()> {
        let mut answers = HashMap::<_, Vec<_>>::new();
        for event in waiting {
            let event = event?;
            if let Some(room) = self.room_of_parents(&event) {
                self.waiting_ids.entry(event.id()).or_insert(room);
            }
            for parent in audience::targets([&event]).ids {
                answers.entry(parent).or_default().push(event.id());
            }
        }

        let mut parents = self.private_ids();
        while let Some(parent) = parents.pop() {
            let room = Arc::clone(&self.waiting_ids[&parent]);
            for answer in answers.remove(&parent).unwrap_or_default() {
                self.waiting_ids.insert(answer, Arc::clone(&room));
                parents.push(answer);
            }
        }
        Ok(())
    }

    /// Decides about an event that has waited. `None` if it must be left out.
    pub(super) fn admit_waiting(&self, event: Arc<Event>) -> Option<Arc<Event>> {
        let room = self.waiting_ids.get(&event.id()).cloned();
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
        let waiting = self.waiting_ids.iter();
        waiting
            .filter(|(_, room)| self.is_private(room))
            .map(|(id, _)| *id)
            .collect()
    }

    /// The ids of the rooms whose events nobody can read, because those rooms do not exist here, each with whether the
    /// files show it to be private.
    pub(super) fn missing_rooms(&self) -> BTreeSet<(&str, bool)> {
        let rooms = self
            .rooms
            .iter()
            .filter(|_| self.readership.hides_unknown_rooms());
        rooms
            .filter(|(id, room)| room.has_events && !self.readership.has_room(id))
            .map(|(id, room)| (&**id, room.is_private()))
            .collect()
    }
}
