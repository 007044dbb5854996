//! Rooms, as the commands of the program `esker` see and change them.
//!
//! Besides the operators' actions on existing rooms, there are two ways to make a room for existing events:
//!
//! - *Adopting* makes a room for events that are already stored here, and whose `h` tag names no room.
//! - *Moving in* makes a room from another relay's group, and then copies the group's events.
//!
//! In both, the room is stored before any event becomes visible in it, so a private room's events are never public.
//!
//! # Terms
//!
//! - A *room* is what NIP-29 calls a group. A deleted room keeps its events, hidden, and can be brought back until it
//!   is *purged*.
//! - A *list* is a replaceable event in which a relay describes a room to clients, such as its metadata or members.
//! - An *answer* is a reply, reaction, zap or report.
//! - An event's *audience* is the room under which the store files it: the room in its `h` tag, or else the room of
//!   the event that it answers.
//!
//! `Administration` is a command's access to the relay's stores, through a node that serves no clients.
//! `node.part::<Rooms>()` is that node's state of the rooms.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use esker_events_api::{
    EventStore, Outcome,
    audience::{self, PendingMoves, Reach},
    sums::PRIVATE,
};
use esker_events_sync::Screen;
use esker_nostr::{Canonical, Event, EventFields, EventId, Filter, PublicKey, kind};

use super::{Administration, CommandError};
use crate::{
    community::rooms::{
        Edit, Edits, Rank, Room, RoomDraft, RoomEvents, RoomImport, Rooms, Standing, VALUES_AT_ONCE,
        deletion, operator_actions, orphans, room_of,
    },
    kinds::{
        CREATE_INVITE, DELETE_EVENT, JOIN_ROOM, LEAVE_ROOM, PUT_USER, REMOVE_USER, ROOM_CONTROL, ROOM_LISTS,
        ROOM_METADATA, ROOM_RECORD, without_kinds,
    },
    node::insert_own,
    reason::PrefixedReason,
    settings::{Settings, is_withdrawal},
    tags::values,
};

/// A room, for a list.
#[derive(Debug)]
#[non_exhaustive]
pub struct ListedRoom {
    /// Its id.
    pub id: String,
    /// Its name, which may be empty.
    pub name: String,
    /// Its flags, out of `private`, `restricted`, `hidden` and `closed`.
    pub flags: Vec<&'static str>,
    /// The id of the room that it is nested in.
    pub parent: Option<String>,
    /// The number of its members.
    pub members: usize,
    /// The number of its members who cannot use the relay, because the relay admits only its own members and they are
    /// not among those.
    pub outsiders: usize,
    /// Its admins.
    pub admins: Vec<PublicKey>,
    /// The unix time of its deletion, if that can be undone.
    pub undoable_since: Option<i64>,
}

impl ListedRoom {
    fn new(settings: &Settings, id: &str, room: &Room) -> Self {
        let is_closed = settings.has_membership();
        Self {
            id: id.to_owned(),
            name: room.text("name").unwrap_or_default().to_owned(),
            flags: room.flags().collect(),
            parent: room.about.parent.clone(),
            members: room.members().count(),
            outsiders: room
                .members()
                .filter(|(key, _)| is_closed && !settings.is_member(key))
                .count(),
            admins: room.admins().copied().collect(),
            undoable_since: room.undoable_since(),
        }
    }
}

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

/// A code that admits people to a room.
#[derive(Debug)]
#[non_exhaustive]
pub struct ListedCode {
    /// The secret that a client sends.
    pub code: String,
    /// The key that has made it.
    pub by: PublicKey,
    /// The unix time at which it was made.
    pub created_at: i64,
    /// The unix time from which it is refused.
    pub expires: Option<i64>,
}

impl Administration {
    /// Loads the relay's key and the current state of the rooms.
    pub(super) async fn read_rooms(&self) -> Result<(), CommandError> {
        self.node.signer().await?;
        Ok(self.node.refresh().await?)
    }

    /// Like [`read_rooms`](Self::read_rooms), and also gives the stored events their audiences. Call it before reading
    /// or adding the events of rooms.
    async fn index_rooms(&self) -> Result<(), CommandError> {
        self.read_rooms().await?;
        Ok(self.node.part::<Rooms>().assign(&self.node).await?)
    }

    /// The rooms that are not deleted.
    pub async fn rooms(&self) -> Result<Vec<ListedRoom>, CommandError> {
        self.rooms_with(|room| !room.about.is_deleted).await
    }

    /// Like [`rooms`](Self::rooms), but leaves a store without rooms untouched, which may have no key yet.
    pub async fn hosted_rooms(&self) -> Result<Vec<ListedRoom>, CommandError> {
        if !self.node.settings().hides_unknown_rooms() {
            return Ok(Vec::new());
        }
        self.rooms().await
    }

    /// The deleted rooms that can be brought back, or still count towards the limit `rooms.max`.
    pub async fn deleted_rooms(&self) -> Result<Vec<ListedRoom>, CommandError> {
        self.rooms_with(Room::awaits_operator).await
    }

    async fn rooms_with(&self, is_wanted: fn(&Room) -> bool) -> Result<Vec<ListedRoom>, CommandError> {
        self.read_rooms().await?;
        let rooms = self.node.part::<Rooms>().all().into_iter();
        let listed = rooms
            .filter(|(_, room)| is_wanted(room))
            .map(|(id, room)| ListedRoom::new(&self.node.settings(), &id, &room));
        Ok(listed.collect())
    }

    /// The members of a room, each with its role: `member`, `moderator` or `admin`.
    pub async fn room_members(&self, id: &str) -> Result<Vec<(PublicKey, &'static str)>, CommandError> {
        self.read_rooms().await?;
        let room = operator_actions::live_room(&self.node, id).await?;
        let role = |key: &PublicKey| match room.rank(key) {
            Rank::Admin => "admin",
            Rank::Moderator => "moderator",
            _ => "member",
        };
        Ok(room.members().map(|(key, _)| (*key, role(key))).collect())
    }

    /// Adds a member to a room, or gives a member another role. Returns `false` if there was nothing to do.
    pub async fn add_to_room(
        &self,
        id: &str,
        key: PublicKey,
        role: Option<&str>,
    ) -> Result<bool, CommandError> {
        self.read_rooms().await?;
        Ok(operator_actions::add_member(&self.node, id, key, role).await?)
    }

    /// Removes a member from a room. Returns `false` if the key is not a member.
    pub async fn remove_from_room(&self, id: &str, key: PublicKey) -> Result<bool, CommandError> {
        self.read_rooms().await?;
        Ok(operator_actions::remove_member(&self.node, id, key).await?)
    }

    /// The invite codes of a room, the newest first.
    pub async fn codes(&self, id: &str) -> Result<Vec<ListedCode>, CommandError> {
        self.read_rooms().await?;
        let listed = |(code, invite): (String, Event)| ListedCode {
            code,
            by: invite.pubkey(),
            created_at: invite.created_at(),
            expires: invite.expiration(),
        };
        Ok(operator_actions::invites(&self.node, id)
            .await?
            .into_iter()
            .map(listed)
            .collect())
    }

    /// Ends a code. Those who have used it stay members.
    pub async fn revoke_code(&self, id: &str, code: &str) -> Result<(), CommandError> {
        self.read_rooms().await?;
        Ok(operator_actions::revoke(&self.node, id, code).await?)
    }

    /// The number of stored events that name a room.
    pub async fn events_of_room(&self, id: &str) -> Result<u64, CommandError> {
        let filter = Filter::default().tag('h', [id]);
        Ok(self.node.store.count([filter].into()).await?)
    }

    /// Deletes a room, so that it does not count towards `rooms.max`. The relay then removes its events.
    pub async fn delete_room(&self, id: &str) -> Result<(), CommandError> {
        self.read_rooms().await?;
        Ok(operator_actions::delete(&self.node, id).await?)
    }

    /// Brings back a deleted room that is not purged yet.
    pub async fn undelete_room(&self, id: &str) -> Result<(), CommandError> {
        self.read_rooms().await?;
        Ok(deletion::undelete(&self.node, id).await?)
    }

    /// Makes the deletion of a room final. The relay then removes its events.
    pub async fn purge_room(&self, id: &str) -> Result<(), CommandError> {
        self.read_rooms().await?;
        Ok(deletion::purge(&self.node, id).await?)
    }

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

        let (room, _) = self.make_room(&*self.node.store, id, Some(origin)).await?;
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

    /// Returns the callback with which a sync accepts or refuses each event from another relay, by the rules of
    /// rooms (RELAY-115).
    pub async fn screen(&self) -> Result<Screen, CommandError> {
        self.index_rooms().await?;
        let node = Arc::clone(&self.node);
        let screen: Screen = Arc::new(move |event: Arc<Event>| {
            let node = Arc::clone(&node);
            Box::pin(async move {
                // Bring the state of the rooms up to date before it judges an event of a room.
                if room_of(&event).is_some() {
                    node.part::<Rooms>()
                        .read(&node)
                        .await
                        .map_err(|error| PrefixedReason::error(&error.to_string()))?;
                }

                // `admits_answer` judges an answer by its parent's room, and `admits` judges an event that names a
                // room.
                let rule = &node.extensions.visibility;
                // `None`: the event comes from another relay, so it has no time of arrival.
                rule.admits_answer(&node, &event, None)
                    .await
                    .map_err(|error| error.to_string())?;
                // `admits` returns `None` for an event that concerns no room, which is accepted.
                rule.admits(&node, &event).unwrap_or(Ok(())).map_err(String::from)
            })
        });
        Ok(screen)
    }

    /// A view of the store that has only what a reader outside of all rooms may see, and `filters` as they apply to
    /// that view. A sync with another relay reads from it.
    pub async fn public_view(
        &self,
        filters: Vec<Filter>,
    ) -> Result<(Arc<dyn EventStore>, Vec<Filter>), CommandError> {
        self.index_rooms().await?;
        // `Node::public_view` returns a view of the store, and the filter for that view. One view serves all
        // filters.
        let filters = filters.into_iter().map(|filter| self.node.public_view(filter).1);
        Ok((self.node.public_view(Filter::default()).0, filters.collect()))
    }

    /// Two filters that find a room on another relay: first its lists, and then its events.
    pub fn filters_of_room(id: &str) -> Vec<Filter> {
        vec![
            Filter::default().kinds(ROOM_LISTS).tag('d', [id]),
            Filter::default().tag('h', [id]),
        ]
    }

    /// Filters for the parts of a room in `source` that its flags show to a stranger: its lists unless it is `hidden`,
    /// and one of its messages unless it is `private`.
    pub async fn filters_for_strangers(
        source: &dyn EventStore,
        id: &str,
    ) -> Result<Vec<Filter>, CommandError> {
        let lists = Filter::default().kinds(ROOM_LISTS).tag('d', [id]);
        let described = source
            .query([lists.clone().kinds([ROOM_METADATA])].into())
            .await?;
        let described: Vec<_> = described.into_iter().flat_map(Event::from_canonical).collect();
        // Several keys may describe the room, so a flag counts only if all of them set it.
        let lacks = |flag| {
            let mut all = described.iter();
            all.any(|metadata| metadata.tags().all(|tag| tag.name() != flag))
        };

        let mut filters = Vec::from_iter(lacks("hidden").then_some(lists));
        if lacks("private") {
            let guarded: Vec<_> = ROOM_CONTROL.chain(PRIVATE).collect();
            let messages = without_kinds(Filter::default().tag('h', [id]), &guarded);
            let newest = source.query([messages.limit(1)].into()).await?;
            let newest = newest.first().map(|json| Canonical::new(json).id());
            filters.extend(newest.map(|id| Filter::default().ids([id])));
        }
        Ok(filters)
    }

    /// Filters that find the replies and reactions to a room's events in `source`.
    ///
    /// Answers may have no `h` tag, so they must be fetched by the events that they name. They can have answers too, so
    /// the caller fetches into `source` and calls this again, until the result is empty. `asked` has the events whose
    /// answers were already requested, and this call adds the others.
    pub async fn filters_of_answers(
        source: &dyn EventStore,
        id: &str,
        asked: &mut HashSet<EventId>,
    ) -> Result<Vec<Filter>, CommandError> {
        assign_audiences(source, id).await?;

        // The values by which an answer can name one of the events, for each tag name.
        let mut references = BTreeMap::<_, Vec<_>>::new();
        let mut pages = RoomEvents::new(source, id);
        while let Some(events) = pages.next().await? {
            // Events that change the room (`ROOM_CONTROL`) are skipped, except for a moderator's deletions.
            // `mentions` returns the tags that name an event, and for a deletion also those that name its targets.
            let is_new = |event: &&Event| {
                (event.kind() == DELETE_EVENT || !ROOM_CONTROL.contains(&event.kind()))
                    && asked.insert(event.id())
            };
            for (name, value) in events.iter().filter(is_new).flat_map(audience::mentions) {
                references.entry(name).or_default().push(value);
            }
        }

        let filters = references.iter().flat_map(|(name, values)| {
            let parts = values.chunks(VALUES_AT_ONCE);
            parts.map(|values| Filter::default().tag(*name, values.iter().map(String::as_str)))
        });
        Ok(filters.collect())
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
        crate::state::keep_limits(node).await?;
        let (room, moderators) = self.make_room(source, id, origin).await?;
        self.index_rooms().await?;

        // The other relay's invites and state are not copied, nor anything that is deleted or banned here.
        // `room.erased` has the ids that moderators have deleted, and `hides` finds the ban that covers an event.
        let belongs = |event: &Event| {
            let is_left_behind = matches!(event.kind(), CREATE_INVITE | ROOM_RECORD | kind::VANISH)
                || room.erased.contains(&event.id());
            room_of(event) == Some(id)
                && !ROOM_LISTS.contains(&event.kind())
                && values(event, "h").all(|own| own == id)
                && !is_left_behind
                && node.settings().hides(event).is_none()
        };

        let mut copied = 0;
        let mut held_back = 0;
        assign_audiences(source, id).await?;
        let mut pages = RoomEvents::new(source, id);
        while let Some(events) = pages.next().await? {
            let events = events.into_iter().filter(belongs);
            let (events, refused): (Vec<_>, Vec<_>) = events
                // Each event is assigned to the room here, so the order of arrival does not matter.
                // It has no former offset (`None`), and is not marked as an early reply (`false`).
                .map(|event| Arc::new(event.with_audience(id, None, false)))
                .partition(|event| takes_all || had_right(&room, &moderators, event));

            // A refused event does not count if an earlier run with `takes_all` has copied it.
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
    /// metadata. Returns the room, and the keys whose moderation counts: `origin`, its admins, and their appointees.
    ///
    /// The room is written in one *turn*, a transaction during which all other writers wait, and which rolls back if it
    /// is dropped. A `RoomDraft` collects the turn's edits, and signs three sorts of events:
    ///
    /// - `edit` returns the *record*, a numbered event with the edits, in which the relay keeps its rooms' state.
    /// - `confirm` returns the *notices*, which tell clients that a key was added (kind 9000) or removed (kind 9001).
    /// - `finish` signs the lists that are out of date.
    async fn make_room(
        &self,
        source: &dyn EventStore,
        id: &str,
        origin: Option<PublicKey>,
    ) -> Result<(Arc<Room>, BTreeSet<PublicKey>), CommandError> {
        let node = &*self.node;
        if !node.settings().rules.has_rooms {
            return Err(CommandError::RoomsDisabled);
        }

        let mut filters = Self::filters_of_room(id);
        // Of the room's events, only those that moderate it are needed.
        filters[1] = filters[1].clone().kinds([PUT_USER, REMOVE_USER, DELETE_EVENT]);
        let found = source.query(filters.into()).await?;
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
            let is_new = |hex: &str| EventId::from_hex(hex).is_some_and(|id| !room.erased.contains(&id));
            edits.retain(|edit| matches!(edit, Edit::Erase(id) if is_new(id)));
        }

        if !edits.is_empty() {
            let mut edits: Edits = edits.into_iter().map(|edit| (id.to_owned(), edit)).collect();
            let record = draft.edit(edits.clone());

            // Some keys were added by a moderation event, but are not members here. Their clients would still take them
            // for members, so the relay publishes their removal.
            let seeming = import.seeming_members();
            edits.retain(|(_, edit)| {
                matches!(edit, Edit::Person(key, person) if person.standing != Standing::Member && seeming.contains(&**key))
            });
            let notices = draft.confirm(&edits, &record);
            insert_own(&mut turn, [vec![record], notices].concat()).await?;
        }

        // `touch` returns the edited room, and makes `finish` check its lists even if there was no edit.
        let room = Arc::clone(draft.touch(id));
        draft.finish(&mut turn).await?;
        turn.commit().await?;

        Ok((room, import.moderators()))
    }
}

/// Assigns the events that were fetched from another relay to their rooms, including the answers to deleted events.
async fn assign_audiences(source: &dyn EventStore, id: &str) -> Result<(), CommandError> {
    audience::assign_stored(source).await?;
    if let Some(audiences) = source.audiences() {
        let filter = Filter::default().kinds(audience::DELETIONS).tag('h', [id]);
        // A deleted event is missing, so its answers can get their room only from the deletion that names it.
        let (deletions, _) = audience::read(audiences, vec![filter], &Reach::ALL).await?;
        let lacking = PendingMoves::among(audiences, &deletions.iter().collect::<Vec<_>>()).await?;
        audiences.assign(lacking).await?;
    }
    Ok(())
}

/// True if the author of an event had the right to send it to the room at that time, as far as the other relay shows.
fn had_right(room: &Room, moderators: &BTreeSet<PublicKey>, event: &Event) -> bool {
    let kind = event.kind();
    match kind {
        // Anybody may ask to delete or vanish (a withdrawal), and a moderator may send anything.
        _ if is_withdrawal(kind) || moderators.contains(&event.pubkey()) => true,
        JOIN_ROOM | LEAVE_ROOM => true,
        // Only moderators may change the room.
        _ if ROOM_CONTROL.contains(&kind) => false,
        // `took` is true if the room would have accepted an ordinary event of this author at the event's time.
        _ => room.took(event),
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
