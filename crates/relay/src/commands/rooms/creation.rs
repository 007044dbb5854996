//! The two ways to make a room for existing events (RELAY-60).
//!
//! - *Adopting* makes a room for events that are already stored here, and whose `h` tag names no room.
//! - *Moving in* makes a room from another relay's group, and then copies the group's events.
//!
//! In both, the room is stored before any event becomes visible in it, so a private room's events are never public.
//! The *source* is the store that has the former relay's events. For a move, `fetching.rs` says what to download into it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use esker_events_api::{EventStore, Outcome};
use esker_nostr::{Event, EventFields, EventId, Filter, PublicKey, kind};

use super::{
    ListedRoom,
    fetching::{assign_audiences, events_filter, lists_filter},
};
use crate::{
    commands::{Administration, CommandError},
    community::rooms::{
        Edit, Edits, Room, RoomDraft, RoomEvents, RoomImport, Standing, operator_actions, orphans, room_of,
    },
    kinds::{
        CREATE_INVITE, DELETE_EVENT, JOIN_ROOM, LEAVE_ROOM, PUT_USER, REMOVE_USER, ROOM_CONTROL, ROOM_LISTS,
        ROOM_METADATA, ROOM_RECORD,
    },
    node::insert_own,
    settings::is_withdrawal,
    tags::values,
};

/// A room that has moved in.
#[derive(Debug)]
#[non_exhaustive]
pub struct Moved {
    /// The room as it is here.
    pub room: ListedRoom,
    /// The number of events that were new here.
    pub copied: u64,
    /// The number of events that were not copied, because their authors had no right to send them.
    pub held_back: u64,
}

/// A room that was made from a former relay's events.
struct ImportedRoom {
    room: Arc<Room>,
    /// The keys whose moderation counts: the former relay's, its admins, and their appointees.
    moderators: BTreeSet<PublicKey>,
}

impl Administration {
    /// Makes a room for the stored events that name it. `admin` is its only member.
    pub async fn adopt(
        &self,
        id: &str,
        admin: PublicKey,
        is_public: bool,
    ) -> Result<ListedRoom, CommandError> {
        self.index_rooms().await?;
        operator_actions::adopt(&self.node, id, admin, is_public).await?;
        let mut rooms = self.rooms().await?.into_iter();
        rooms.find(|room| room.id == id).ok_or(CommandError::RoomDeleted)
    }

    /// Like [`adopt`](Self::adopt), but takes the members and flags from the stored lists that a former relay has
    /// signed with the key `origin`.
    pub async fn adopt_from(&self, id: &str, origin: PublicKey) -> Result<ListedRoom, CommandError> {
        self.index_rooms().await?;
        operator_actions::check_orphaned(&self.node, id).await?;
        if !self.describers(id).await?.contains(&origin) {
            return Err(CommandError::NoSignedMetadata);
        }

        let ImportedRoom { room, .. } = self.make_room(&*self.node.store, id, Some(origin)).await?;
        Ok(ListedRoom::new(&self.node.settings(), id, &room))
    }

    /// The events that a room still has although a stored deletion (kind 9005) names them, each with that deletion's author.
    pub async fn unapplied_deletions(&self, id: &str) -> Result<BTreeMap<EventId, PublicKey>, CommandError> {
        Ok(crate::community::rooms::adoption::unapplied(&self.node, id).await?)
    }

    /// The ids that stored events name although no room has them, each with its number of events.
    pub async fn orphaned_rooms(&self) -> Result<Vec<(String, u64)>, CommandError> {
        if !self.node.settings().rules.has_rooms {
            return Err(CommandError::RoomsDisabled);
        }
        self.index_rooms().await?;
        Ok(orphans::scan(&self.node).await?)
    }

    /// The keys that have signed a stored metadata list of this room. Each is a candidate for `origin` in `adopt_from`.
    pub async fn describers(&self, id: &str) -> Result<Vec<PublicKey>, CommandError> {
        let filter = Filter::default().kinds([ROOM_METADATA]).tag('d', [id]);
        let found = self.node.store.query([filter].into()).await?;
        Ok(found
            .into_iter()
            .flat_map(Event::from_canonical)
            .map(|list| list.pubkey())
            .collect())
    }

    /// Makes a room from another relay's events, which are in `source`, and copies them (RELAY-60). `origin` is that
    /// relay's key. A second call copies only the events that are new.
    pub async fn move_in(
        &self,
        source: &dyn EventStore,
        id: &str,
        origin: Option<PublicKey>,
    ) -> Result<Moved, CommandError> {
        self.move_in_with(source, id, origin, false).await
    }

    /// Like [`move_in`](Self::move_in). With `takes_all`, it also copies the events whose authors had no right to send
    /// them.
    pub async fn move_in_with(
        &self,
        source: &dyn EventStore,
        id: &str,
        origin: Option<PublicKey>,
        takes_all: bool,
    ) -> Result<Moved, CommandError> {
        let node = &*self.node;
        crate::state::record_limits(node).await?;
        let ImportedRoom { room, moderators } = self.make_room(source, id, origin).await?;
        self.index_rooms().await?;

        // The other relay's invites and state are not copied, nor anything that is deleted or banned here.
        let belongs = |event: &Event| {
            let is_left_behind = matches!(event.kind(), CREATE_INVITE | ROOM_RECORD | kind::VANISH)
                || room.deleted_events.contains(&event.id());
            room_of(event) == Some(id)
                && !ROOM_LISTS.contains(&event.kind())
                && values(event, "h").all(|own| own == id)
                && !is_left_behind
                && node.settings().ban_hiding(event).is_none()
        };

        let mut copied = 0;
        let mut held_back = 0;
        assign_audiences(source, id).await?;
        let mut pages = RoomEvents::new(source, id);
        while let Some(events) = pages.next().await? {
            let events = events.into_iter().filter(belongs);
            let (events, refused): (Vec<_>, Vec<_>) = events
                // Each event is assigned to the room here, so the order of arrival does not matter.
                .map(|event| Arc::new(event.with_audience(id, None, false)))
                .partition(|event| takes_all || had_right(&room, &moderators, event));

            // A refused event does not count if an earlier call with `takes_all` has copied it.
            let are_stored = node
                .store
                .contains(refused.iter().map(|event| event.id()).collect())
                .await?;
            held_back += are_stored.into_iter().filter(|is_stored| !is_stored).count() as u64;

            for outcome in node.store.insert_batch(events).await {
                match outcome {
                    Outcome::Failed(reason) => return Err(CommandError::NotStored(reason)),
                    outcome => copied += u64::from(outcome == Outcome::Stored),
                }
            }
        }

        Ok(Moved {
            room: ListedRoom::new(&self.node.settings(), id, &room),
            copied,
            held_back,
        })
    }

    /// Makes a room from the lists and the moderation events in `source`, or updates one that an earlier call has made.
    ///
    /// `origin` is the key of the relay that has signed the lists. Without it, only one key may have signed the room's
    /// metadata.
    async fn make_room(
        &self,
        source: &dyn EventStore,
        id: &str,
        origin: Option<PublicKey>,
    ) -> Result<ImportedRoom, CommandError> {
        let node = &*self.node;
        if !node.settings().rules.has_rooms {
            return Err(CommandError::RoomsDisabled);
        }

        let moderation = events_filter(id).kinds([PUT_USER, REMOVE_USER, DELETE_EVENT]);
        let found = source.query([lists_filter(id), moderation].into()).await?;
        // A query returns the newest event first, but the import needs the oldest first.
        let events: Vec<_> = found.into_iter().rev().flat_map(Event::from_canonical).collect();
        let origin = origin.map_or_else(|| only_signer(&events), Ok)?;

        // The room commits before its events are copied, so that they are never stored without its access rules.
        let mut turn = node.begin_short().await?;
        let mut draft = RoomDraft::begin(node, &mut turn).await?;
        let import = RoomImport {
            origin,
            events: &events,
        };
        let known = draft.get(id);
        let edits = import.edits().map_err(CommandError::InvalidGroup)?;
        let mut edits = crate::community::rooms::adoption::within_room(node, id, edits).await?;
        // The first edit is always the room's description.
        if let Some(Edit::About(about)) = edits.first_mut() {
            about.adopted_at = Some(draft.now);
        }

        if let Some(room) = &known {
            if room.about.origin != Some(origin.to_string()) || room.about.is_deleted {
                return Err(CommandError::RoomExists(id.to_owned()));
            }
            // An earlier call has made the room, and its members and flags are managed here since then. So only the
            // other relay's new deletions of events are imported.
            let is_new =
                |hex: &str| EventId::from_hex(hex).is_some_and(|id| !room.deleted_events.contains(&id));
            edits.retain(|edit| matches!(edit, Edit::Erase(id) if is_new(id)));
        }

        if !edits.is_empty() {
            let mut edits: Edits = edits.into_iter().map(|edit| (id.to_owned(), edit)).collect();
            let record = draft.sign_record(edits.clone());

            // Some keys were added by a moderation event, but are not members here. Their clients would still take them
            // for members, so the relay publishes their removal.
            let members_by_notices = import.members_by_notices();
            edits.retain(|(_, edit)| {
                matches!(edit, Edit::Person(key, person) if person.standing != Standing::Member && members_by_notices.contains(&**key))
            });
            let notices = draft.sign_notices(&edits, &record);
            insert_own(&mut turn, [vec![record], notices].concat()).await?;
        }

        let room = Arc::clone(draft.touch(id));
        draft.finish(&mut turn).await?;
        turn.commit().await?;

        Ok(ImportedRoom {
            room,
            moderators: import.moderators(),
        })
    }
}

/// True if the author of an event had the right to send it to the room at that time, as far as the other relay shows.
fn had_right(room: &Room, moderators: &BTreeSet<PublicKey>, event: &Event) -> bool {
    let kind = event.kind();
    match kind {
        _ if is_withdrawal(kind) || moderators.contains(&event.pubkey()) => true,
        JOIN_ROOM | LEAVE_ROOM => true,
        _ if ROOM_CONTROL.contains(&kind) => false,
        _ => room.would_have_accepted(event),
    }
}

/// The key that has signed a room's metadata. Fails unless there is exactly one.
fn only_signer(events: &[Event]) -> Result<PublicKey, CommandError> {
    let signers: Vec<_> = events
        .iter()
        .filter(|event| event.kind() == ROOM_METADATA)
        .map(Event::pubkey)
        .collect();
    match signers[..] {
        [only] => Ok(only),
        [] => Err(CommandError::GroupNotFound),
        _ => Err(CommandError::SeveralSigners(signers)),
    }
}
