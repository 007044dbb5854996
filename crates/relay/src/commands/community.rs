//! Members, invites and rooms, as the commands of the program `esker` see and change them.

use std::{sync::Arc, time::Duration};

use esker_events_api::{EventStore, Outcome, Query};
use esker_nostr::{Event, EventFields, EventId, Filter, PublicKey, kind, nip19};

use super::Administration;
use crate::{
    community::{
        Invite,
        members::{self, invites::Invites},
        rooms::{Edit, Room, RoomDraft, RoomImport, Rooms, room_of},
    },
    kinds::{CREATE_INVITE, DELETE_EVENT, PUT_USER, REMOVE_USER, ROOM_LISTS, ROOM_METADATA, ROOM_RECORD},
    node::{ChangeError, insert_own},
    services::ServiceError,
    settings::{Change, Operator, Record},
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
    /// Its admins.
    pub admins: Vec<PublicKey>,
}

impl ListedRoom {
    fn new(id: &str, room: &Room) -> Self {
        Self {
            id: id.to_owned(),
            name: room.text("name").unwrap_or_default().to_owned(),
            flags: room.flags().collect(),
            parent: room.about.parent.clone(),
            members: room.members().count(),
            admins: room.admins().copied().collect(),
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
}

impl Administration {
    /// Makes an invite.
    pub async fn invite(&self, invite: Invite) -> Result<(), ChangeError> {
        members::invite(&self.0, invite).await
    }

    /// Deletes an invite. Those who have used it stay members.
    pub async fn uninvite(&self, code: &str) -> Result<(), ChangeError> {
        members::uninvite(&self.0, Operator::Local, code).await
    }

    /// All invites.
    pub fn invites(&self) -> Vec<Invite> {
        Invites(&self.0.settings()).of(Operator::Local).cloned().collect()
    }

    /// Says why nobody can use an invite now.
    pub fn lapse_of(&self, invite: &Invite, now: i64) -> Option<&'static str> {
        Invites(&self.0.settings()).lapse_of(invite, now)
    }

    /// Allows an author for some seconds, and returns the number of the change.
    pub async fn allow_for(&self, change: Change, seconds: i64) -> Result<i64, ChangeError> {
        let until =
            |change: &Change, now: i64| vec![Record::until(&change.entry, now.saturating_add(seconds))];
        self.0.change_with(Operator::Local, change, until).await
    }

    /// The time at which a membership ends, if it does.
    pub fn member_until(&self, key: &PublicKey) -> Option<i64> {
        self.0.settings().member_until(key)
    }

    async fn read_rooms(&self) -> Result<(), ServiceError> {
        self.0.signer().await?;
        Ok(self.0.refresh().await?)
    }

    /// The rooms that are not deleted.
    pub async fn rooms(&self) -> Result<Vec<ListedRoom>, ServiceError> {
        self.read_rooms().await?;
        let rooms = self
            .0
            .part::<Rooms>()
            .all()
            .into_iter()
            .filter(|(_, room)| !room.about.is_deleted);
        Ok(rooms.map(|(id, room)| ListedRoom::new(&id, &room)).collect())
    }

    /// The store without what a stranger may not see of rooms, and the filters with which to synchronise it.
    pub async fn public_view(
        &self,
        filters: Vec<Filter>,
    ) -> Result<(Arc<dyn EventStore>, Vec<Filter>), ServiceError> {
        self.read_rooms().await?;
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

    /// Makes a room from another relay's events, which are in `source`, and copies them (RELAY-60). `origin` is that relay's key.
    /// A second call copies only the events that are new.
    pub async fn move_in(
        &self,
        source: &dyn EventStore,
        id: &str,
        origin: Option<PublicKey>,
    ) -> Result<Moved, ServiceError> {
        let node = &*self.0;
        if !node.settings().rules.has_rooms {
            return Err("this relay hosts no rooms; set `rooms.enabled = true`".into());
        }
        let mut filters = Self::filters_of_room(id);
        let all = filters[1].clone();
        filters[1] = all.clone().kinds([PUT_USER, REMOVE_USER, DELETE_EVENT]);
        let found = source.query(filters.into()).await?;
        let events: Vec<_> = found.into_iter().rev().flat_map(Event::from_canonical).collect();
        let origin = origin.map_or_else(|| only_signer(&events), Ok)?;

        // The room comes first, so that its events are never without their guard.
        let mut turn = node.begin().await?;
        let mut draft = RoomDraft::begin(node, &mut turn).await?;
        let (known, mut edits) = (
            draft.get(id),
            RoomImport {
                origin,
                events: &events,
            }
            .edits()?,
        );
        if let Some(room) = &known {
            if room.about.origin != Some(origin.to_string()) || room.about.is_deleted {
                return Err(format!("this relay already has a room `{id}`").into());
            }
            // The room is managed here now, so only deletions still count.
            let is_new = |id: &str| EventId::from_hex(id).is_some_and(|id| !room.erased.contains(&id));
            edits.retain(|edit| matches!(edit, Edit::Erase(id) if is_new(id)));
        }
        if !edits.is_empty() {
            let record = draft.edit(edits.into_iter().map(|edit| (id.to_owned(), edit)).collect());
            insert_own(&mut turn, vec![record]).await?;
        }
        let room = Arc::clone(draft.touch(id));
        draft.finish(&mut turn).await?;
        turn.commit().await?;

        let belongs = |event: &Event| {
            let is_left_behind = matches!(event.kind(), CREATE_INVITE | ROOM_RECORD | kind::VANISH)
                || room.erased.contains(&event.id());
            room_of(event).is_some()
                && values(event, "h").all(|own| own == id)
                && !is_left_behind
                && node.settings().hides(event).is_none()
        };
        let (mut copied, mut next) = (0, Some(Query::new([all])));
        while let Some(query) = next {
            let page = source
                .page(Query {
                    spent: Duration::ZERO,
                    ..query
                })
                .await?;
            let events = page
                .events
                .into_iter()
                .flat_map(Event::from_canonical)
                .filter(belongs);
            for outcome in node.store.insert_batch(events.map(Arc::new).collect()).await {
                match outcome {
                    Outcome::Failed(reason) => return Err(reason.into()),
                    outcome => copied += u64::from(outcome == Outcome::Stored),
                }
            }
            next = page.next;
        }
        Ok(Moved {
            room: ListedRoom::new(id, &room),
            copied,
        })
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
            "the relay did not send such a group; if it is hidden, use a member's key with --key-file".into(),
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
