//! Rooms, as the commands of the program `esker` see and change them.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use esker_events_api::{
    EventStore, Outcome,
    audience::{self, Lacking, Reach},
};
use esker_events_sync::Screen;
use esker_nostr::{Event, EventFields, EventId, Filter, PublicKey, kind, nip19};

use super::Administration;
use crate::{
    community::rooms::{
        Edit, Edits, Room, RoomDraft, RoomEvents, RoomImport, Rooms, Standing, VALUES_AT_ONCE, deletion,
        operator_actions, orphans, room_of,
    },
    kinds::{
        CREATE_INVITE, DELETE_EVENT, JOIN_ROOM, LEAVE_ROOM, PUT_USER, REMOVE_USER, ROOM_CONTROL, ROOM_LISTS,
        ROOM_METADATA, ROOM_RECORD,
    },
    node::insert_own,
    reason::Reason,
    services::ServiceError,
    settings::{Settings, is_withdrawal},
    tags::values,
};

/// A room, for a list.
#[derive(Debug)]
#[non_exhaustive]
pub struct ListedRoom {
    /// Its id.
    pub id: String,
    /// Its name, or nothing.
    pub name: String,
    /// Those of `private`, `restricted`, `hidden` and `closed` that it is.
    pub flags: Vec<&'static str>,
    /// The id of its parent.
    pub parent: Option<String>,
    /// The number of its members.
    pub members: usize,
    /// The number of those who are not members of the relay, if only these may use it.
    pub outsiders: usize,
    /// Its admins.
    pub admins: Vec<PublicKey>,
    /// The unix time of its deletion, if that can be undone.
    pub undoable_since: Option<i64>,
}

impl ListedRoom {
    fn new(settings: &Settings, id: &str, room: &Room) -> Self {
        let is_closed = settings.limits_writers() || settings.limits_readers();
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
    /// The events that were new here.
    pub copied: u64,
    /// Those whose authors had no right to send them.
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
    /// The unix time of that.
    pub created_at: i64,
    /// The unix time from which it is refused.
    pub expires: Option<i64>,
}

impl Administration {
    async fn read_rooms(&self) -> Result<(), ServiceError> {
        self.0.signer().await?;
        Ok(self.0.refresh().await?)
    }

    /// The same for work with the events of rooms, which need their audiences.
    async fn index_rooms(&self) -> Result<(), ServiceError> {
        self.read_rooms().await?;
        Ok(self.0.part::<Rooms>().assign(&self.0).await?)
    }

    /// The rooms that are not deleted.
    pub async fn rooms(&self) -> Result<Vec<ListedRoom>, ServiceError> {
        self.rooms_with(|room| !room.about.is_deleted).await
    }

    /// The deleted rooms that can be brought back, or still count among `rooms.max`.
    pub async fn deleted_rooms(&self) -> Result<Vec<ListedRoom>, ServiceError> {
        self.rooms_with(Room::awaits_operator).await
    }

    async fn rooms_with(&self, is_wanted: fn(&Room) -> bool) -> Result<Vec<ListedRoom>, ServiceError> {
        self.read_rooms().await?;
        let rooms = self
            .0
            .part::<Rooms>()
            .all()
            .into_iter()
            .filter(|(_, room)| is_wanted(room));
        Ok(rooms
            .map(|(id, room)| ListedRoom::new(&self.0.settings(), &id, &room))
            .collect())
    }

    /// The codes of a room, the newest first.
    pub async fn codes(&self, id: &str) -> Result<Vec<ListedCode>, ServiceError> {
        self.read_rooms().await?;
        let listed = |(code, invite): (String, Event)| ListedCode {
            code,
            by: invite.pubkey(),
            created_at: invite.created_at(),
            expires: invite.expiration(),
        };
        Ok(operator_actions::invites(&self.0, id)
            .await?
            .into_iter()
            .map(listed)
            .collect())
    }

    /// Ends a code. Those who have used it stay members.
    pub async fn revoke_code(&self, id: &str, code: &str) -> Result<(), ServiceError> {
        self.read_rooms().await?;
        Ok(operator_actions::revoke(&self.0, id, code).await?)
    }

    /// The number of stored events that name a room.
    pub async fn events_of_room(&self, id: &str) -> Result<u64, ServiceError> {
        Ok(self
            .0
            .store
            .count([Filter::default().tag('h', [id])].into())
            .await?)
    }

    /// Deletes a room, and frees its place. The relay then removes its events.
    pub async fn delete_room(&self, id: &str) -> Result<(), ServiceError> {
        self.read_rooms().await?;
        Ok(operator_actions::delete(&self.0, id).await?)
    }

    /// Brings back a deleted room that is not purged yet.
    pub async fn undelete_room(&self, id: &str) -> Result<(), ServiceError> {
        self.read_rooms().await?;
        Ok(deletion::undelete(&self.0, id).await?)
    }

    /// Makes the deletion of a room final. The relay then removes its events.
    pub async fn purge_room(&self, id: &str) -> Result<(), ServiceError> {
        self.read_rooms().await?;
        Ok(deletion::purge(&self.0, id).await?)
    }

    /// Makes a room for the stored events that name it, with one member.
    pub async fn adopt(
        &self,
        id: &str,
        admin: PublicKey,
        is_public: bool,
    ) -> Result<ListedRoom, ServiceError> {
        self.index_rooms().await?;
        operator_actions::adopt(&self.0, id, admin, is_public).await?;
        let mut rooms = self.rooms().await?.into_iter();
        Ok(rooms
            .find(|room| room.id == id)
            .ok_or("the room was deleted meanwhile")?)
    }

    /// The same with the members and flags of the stored lists that a former relay has signed with the key `origin`.
    pub async fn adopt_from(&self, id: &str, origin: PublicKey) -> Result<ListedRoom, ServiceError> {
        self.index_rooms().await?;
        operator_actions::check_orphaned(&self.0, id).await?;
        if !self.describers(id).await?.contains(&origin) {
            return Err("the store has no metadata of this room that this key has signed".into());
        }
        let (room, _) = self.make_room(&*self.0.store, id, Some(origin)).await?;
        Ok(ListedRoom::new(&self.0.settings(), id, &room))
    }

    /// The ids that stored events name although no room has them, each with its number of events.
    pub async fn orphaned_rooms(&self) -> Result<Vec<(String, u64)>, ServiceError> {
        if !self.0.settings().rules.has_rooms {
            return Err("this relay hosts no rooms; set `rooms.enabled = true`".into());
        }
        self.index_rooms().await?;
        Ok(orphans::scan(&self.0).await?)
    }

    /// The keys that have signed stored metadata of a room.
    pub async fn describers(&self, id: &str) -> Result<Vec<PublicKey>, ServiceError> {
        let filter = Filter::default().kinds([ROOM_METADATA]).tag('d', [id]);
        let found = self.0.store.query([filter].into()).await?;
        Ok(found
            .into_iter()
            .flat_map(Event::from_canonical)
            .map(|list| list.pubkey())
            .collect())
    }

    /// Decides about events from another relay by the rules of rooms (RELAY-115).
    pub async fn screen(&self) -> Result<Screen, ServiceError> {
        self.index_rooms().await?;
        let node = Arc::clone(&self.0);
        let screen: Screen = Arc::new(move |event: Arc<Event>| {
            let node = Arc::clone(&node);
            Box::pin(async move {
                if room_of(&event).is_some() {
                    node.part::<Rooms>()
                        .read(&node)
                        .await
                        .map_err(|error| Reason::error(&error.to_string()))?;
                }

                let rule = &node.extensions.visibility;
                rule.admits_answer(&node, &event, None)
                    .await
                    .map_err(|error| error.to_string())?;
                rule.admits(&node, &event).unwrap_or(Ok(())).map_err(String::from)
            })
        });
        Ok(screen)
    }

    /// The store without what a stranger may not see of rooms, and the filters with which to synchronise it.
    pub async fn public_view(
        &self,
        filters: Vec<Filter>,
    ) -> Result<(Arc<dyn EventStore>, Vec<Filter>), ServiceError> {
        self.index_rooms().await?;
        let filters = filters.into_iter().map(|filter| self.0.public_view(filter).1);
        Ok((self.0.public_view(Filter::default()).0, filters.collect()))
    }

    /// The filters that find a room's lists and events on another relay.
    pub fn filters_of_room(id: &str) -> Vec<Filter> {
        vec![
            Filter::default().kinds(ROOM_LISTS).tag('d', [id]),
            Filter::default().tag('h', [id]),
        ]
    }

    /// The filters that find the answers to those of a room's events in `source` that were not `asked` about. There are none at the end.
    pub async fn filters_of_answers(
        source: &dyn EventStore,
        id: &str,
        asked: &mut HashSet<EventId>,
    ) -> Result<Vec<Filter>, ServiceError> {
        index(source, id).await?;
        let (mut pages, mut references) = (RoomEvents::new(source, id), BTreeMap::<_, Vec<_>>::new());
        while let Some(events) = pages.next().await? {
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

    /// Makes a room from another relay's events, which are in `source`, and copies them (RELAY-60). `origin` is that relay's key.
    /// A second call copies only the events that are new.
    pub async fn move_in(
        &self,
        source: &dyn EventStore,
        id: &str,
        origin: Option<PublicKey>,
    ) -> Result<Moved, ServiceError> {
        self.move_in_with(source, id, origin, false).await
    }

    /// The same. With `takes_all`, it also copies the events whose authors had no right to send them.
    pub async fn move_in_with(
        &self,
        source: &dyn EventStore,
        id: &str,
        origin: Option<PublicKey>,
        takes_all: bool,
    ) -> Result<Moved, ServiceError> {
        let node = &*self.0;
        let (room, moderators) = self.make_room(source, id, origin).await?;
        self.index_rooms().await?;
        let belongs = |event: &Event| {
            let is_left_behind = matches!(event.kind(), CREATE_INVITE | ROOM_RECORD | kind::VANISH)
                || room.erased.contains(&event.id());
            room_of(event) == Some(id)
                && !ROOM_LISTS.contains(&event.kind())
                && values(event, "h").all(|own| own == id)
                && !is_left_behind
                && node.settings().hides(event).is_none()
        };
        let (mut copied, mut held_back) = (0, 0);
        index(source, id).await?;
        let mut pages = RoomEvents::new(source, id);
        while let Some(events) = pages.next().await? {
            let events = events.into_iter().filter(belongs);
            let (events, refused): (Vec<_>, Vec<_>) = events
                // They are checked here, in whichever order they came.
                .map(|event| Arc::new(event.with_audience(id, None, false)))
                .partition(|event| takes_all || had_right(&room, &moderators, event));
            let are_stored = node
                .store
                .contains(refused.iter().map(|event| event.id()).collect())
                .await?;
            held_back += are_stored.into_iter().filter(|is_stored| !is_stored).count() as u64;
            for outcome in node.store.insert_batch(events).await {
                match outcome {
                    Outcome::Failed(reason) => return Err(reason.into()),
                    outcome => copied += u64::from(outcome == Outcome::Stored),
                }
            }
        }
        Ok(Moved {
            room: ListedRoom::new(&self.0.settings(), id, &room),
            copied,
            held_back,
        })
    }

    /// Makes a room from the lists and the moderation in `source`. Returns it with the keys whose moderation counts.
    async fn make_room(
        &self,
        source: &dyn EventStore,
        id: &str,
        origin: Option<PublicKey>,
    ) -> Result<(Arc<Room>, BTreeSet<PublicKey>), ServiceError> {
        let node = &*self.0;
        if !node.settings().rules.has_rooms {
            return Err("this relay hosts no rooms; set `rooms.enabled = true`".into());
        }
        let mut filters = Self::filters_of_room(id);
        filters[1] = filters[1].clone().kinds([PUT_USER, REMOVE_USER, DELETE_EVENT]);
        let found = source.query(filters.into()).await?;
        let events: Vec<_> = found.into_iter().rev().flat_map(Event::from_canonical).collect();
        let origin = origin.map_or_else(|| only_signer(&events), Ok)?;

        // The room comes first, so that its events are never without their guard.
        let mut turn = node.begin_short().await?;
        let mut draft = RoomDraft::begin(node, &mut turn).await?;
        let import = RoomImport {
            origin,
            events: &events,
        };
        let (known, mut edits) = (draft.get(id), import.edits()?);
        if let Some(Edit::About(about)) = edits.first_mut() {
            about.adopted_at = Some(draft.now);
        }
        if let Some(room) = &known {
            if room.about.origin != Some(origin.to_string()) || room.about.is_deleted {
                return Err(format!("this relay already has a room `{id}`").into());
            }
            // The room is managed here now, so only deletions still count.
            let is_new = |id: &str| EventId::from_hex(id).is_some_and(|id| !room.erased.contains(&id));
            edits.retain(|edit| matches!(edit, Edit::Erase(id) if is_new(id)));
        }
        if !edits.is_empty() {
            let mut edits: Edits = edits.into_iter().map(|edit| (id.to_owned(), edit)).collect();
            let record = draft.edit(edits.clone());
            // The clients of those whom the list omits would take them for members.
            let seeming = import.seeming_members();
            edits.retain(|(_, edit)| {
                matches!(edit, Edit::Person(key, person) if person.standing != Standing::Member && seeming.contains(&**key))
            });
            let notices = draft.confirm(&edits, &record);
            insert_own(&mut turn, [vec![record], notices].concat()).await?;
        }
        let room = Arc::clone(draft.touch(id));
        draft.finish(&mut turn).await?;
        turn.commit().await?;

        Ok((room, import.moderators()))
    }
}

/// Gives the events that were fetched from another relay their audiences, also the answers to those that a room has deleted.
async fn index(source: &dyn EventStore, id: &str) -> Result<(), ServiceError> {
    audience::assign_stored(source).await?;
    if let Some(audiences) = source.audiences() {
        let filter = Filter::default().kinds(audience::DELETIONS).tag('h', [id]);
        let (deletions, _) = audience::read(audiences, vec![filter], &Reach::ALL).await?;
        let lacking = Lacking::among(audiences, &deletions.iter().collect::<Vec<_>>()).await?;
        audiences.assign(lacking).await?;
    }
    Ok(())
}

/// True if the author of an event could send it to a room at its time, as far as the other relay shows.
fn had_right(room: &Room, moderators: &BTreeSet<PublicKey>, event: &Event) -> bool {
    let (author, kind) = (event.pubkey(), event.kind());
    match kind {
        _ if is_withdrawal(kind) || moderators.contains(&author) => true,
        JOIN_ROOM | LEAVE_ROOM => true,
        _ if ROOM_CONTROL.contains(&kind) => false,
        _ => room.took(event),
    }
}

/// The key that has signed a room's metadata, if there is only one.
fn only_signer(events: &[Event]) -> Result<PublicKey, String> {
    let signers: Vec<_> = events
        .iter()
        .filter(|event| event.kind() == ROOM_METADATA)
        .map(Event::pubkey)
        .collect();
    match signers[..] {
        [only] => Ok(only),
        [] => Err(
            "the relay did not send such a group: it has none, or hides it unless --key-file is a member's key".into(),
        ),
        _ => {
            let keys: Vec<_> = signers.into_iter().map(nip19::npub).collect();
            Err(format!(
                "several keys describe this group ({}); name the relay's own with --relay-key",
                keys.join(", ")
            ))
        }
    }
}
