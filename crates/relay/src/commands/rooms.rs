//! Rooms, as the commands of the program `esker` see and change them. `creation.rs` makes rooms for existing events.

mod creation;
mod fetching;

use std::sync::Arc;

use esker_events_api::EventStore;
use esker_events_sync::Screen;
use esker_nostr::{Event, EventFields, Filter, PublicKey};

pub use self::creation::Moved;
use super::{Administration, CommandError};
use crate::{
    community::rooms::{Rank, Room, Rooms, deletion, operator_actions, room_of},
    reason::PrefixedReason,
    settings::Settings,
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
        Ok(self.node.part::<Rooms>().assign_audiences(&self.node).await?)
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

    /// Returns the callback with which a sync accepts or refuses each event from another relay, by the rules of
    /// rooms (RELAY-115).
    pub async fn screen(&self) -> Result<Screen, CommandError> {
        self.index_rooms().await?;
        let node = Arc::clone(&self.node);
        let screen: Screen = Arc::new(move |event: Arc<Event>| {
            let node = Arc::clone(&node);
            Box::pin(async move {
                if room_of(&event).is_some() {
                    node.part::<Rooms>()
                        .read(&node)
                        .await
                        .map_err(|error| PrefixedReason::error(&error.to_string()))?;
                }

                let rule = &node.extensions.visibility;
                rule.admits_reply(&node, &event, None)
                    .await
                    .map_err(|error| error.to_string())?;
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
        Ok(self.node.public_view(filters))
    }
}
