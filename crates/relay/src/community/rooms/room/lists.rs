//! The lists in which the relay describes a room to clients (NIP-29).

use super::{ADMIN, Description, MODERATOR, Rank, Room};
use crate::{
    community::lists::{List, tag},
    kinds::{ROOM_ADMINS, ROOM_MEMBERS, ROOM_METADATA, ROOM_PINS, ROOM_ROLES},
};

impl Room {
    /// The lists that the relay signs for the room.
    pub(crate) fn lists(&self, id: &str) -> Vec<List> {
        let Description {
            metadata,
            parent,
            children,
            pins,
            is_deleted,
            ..
        } = &self.about;
        if *is_deleted {
            return Vec::new();
        }

        let parent = parent.iter().map(|parent| tag(["parent", parent]));
        let children = children.iter().map(|child| tag(["child", child]));

        // The members are sorted by rank, so a list that is cut short keeps those with rights.
        let members = &self.ranked;
        // nostr-tools refuses a list in which a key has a second role.
        let admins = members.iter().map_while(|(rank, key)| match rank.0 {
            Rank::Admin => Some(tag(["p", &key.to_string(), ADMIN])),
            Rank::Moderator => Some(tag(["p", &key.to_string(), MODERATOR])),
            Rank::Member | Rank::Stranger => None,
        });
        let roles = [
            tag(["role", ADMIN, "Can do everything"]),
            tag([
                "role",
                MODERATOR,
                "Invites, adds and removes members without a role, and deletes their events",
            ]),
        ];

        vec![
            List::new(
                ROOM_METADATA,
                id,
                metadata.iter().cloned().chain(parent).chain(children),
            ),
            List::new(ROOM_ADMINS, id, admins),
            List::new(
                ROOM_MEMBERS,
                id,
                members.iter().map(|(_, key)| tag(["p", &key.to_string()])),
            ),
            List::new(ROOM_ROLES, id, roles),
            List::new(ROOM_PINS, id, pins.iter().cloned()),
        ]
    }
}
