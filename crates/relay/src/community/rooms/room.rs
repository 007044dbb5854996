//! The state of one room, who sees which of its events, and the lists that the relay signs for it.

use std::{cmp::Reverse, sync::Arc};

use esker_nostr::{EventFields, EventId, PublicKey};
use rpds::{HashTrieSetSync, RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};

use crate::{
    community::lists::{List, Tags, tag},
    kinds::{
        CREATE_INVITE, DELETE_EVENT, DELETE_ROOM, JOIN_ROOM, LEAVE_ROOM, PUT_USER, REMOVE_USER, REPORT,
        ROOM_ADMINS, ROOM_CONTROL, ROOM_LISTS, ROOM_MEMBERS, ROOM_METADATA, ROOM_PINS, ROOM_ROLES,
        ZAP_RECEIPT,
    },
};

pub(super) const ADMIN: &str = "admin";
pub(super) const MODERATOR: &str = "moderator";

/// The rights of a key in a room, in ascending order. They follow from its standing and its roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    Stranger,
    Member,
    Moderator,
    Admin,
}

/// The tags without a value that limit a room to its members.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Flag {
    /// Only members read.
    Private,
    /// Only members write.
    Restricted,
    /// Only members see the metadata.
    Hidden,
    /// Joining needs a code.
    Closed,
}

impl Flag {
    /// The tag names, in the order of the variants.
    pub(crate) const NAMES: [&str; 4] = ["private", "restricted", "hidden", "closed"];
}

/// Everything about a room except its people and events.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Description {
    /// The tags of its metadata, without `d`, `parent` and `child`.
    pub(crate) metadata: Tags,
    pub(crate) parent: Option<String>,
    /// The visible subgroups, which its metadata names.
    pub(super) children: Vec<String>,
    /// The hidden subgroups, which its metadata must not reveal.
    pub(super) hidden_children: Vec<String>,
    /// The tags that name its pinned events.
    pub(super) pins: Tags,
    pub(crate) is_deleted: bool,
    /// The time of its deletion, until it is purged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deleted_at: Option<i64>,
    /// The number of its deletions that were undone. When a backup is restored, the numbers in the two stores show
    /// whether a deletion still counts.
    pub(super) undeletions: u32,
    /// True if an operator has deleted or purged it. Other deleted rooms still count towards `rooms.max`.
    #[serde(rename = "has_freed_place", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_exempt_from_limit: bool,
    /// The key of the relay from which it has moved here.
    pub(crate) origin: Option<String>,
    /// The time at which an operator created it for events that were already stored. Their authors need not
    /// be members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) adopted_at: Option<i64>,
}

impl Description {
    pub(super) fn forget_child(&mut self, id: &str) {
        self.children.retain(|child| child != id);
        self.hidden_children.retain(|child| child != id);
    }
}

/// Whether a key is still a member, and if not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
    Member,
    Left,
    /// A moderator has removed the key, and only a moderator can bring it back.
    Removed,
}

/// A key that is or was a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Participant {
    pub(crate) standing: Standing,
    pub(crate) roles: Vec<String>,
    /// The date of the newest [notice](super::RoomDraft::sign_notices) about the key.
    #[serde(rename = "dated")]
    pub(crate) last_notice_at: i64,
    /// Set if the key has left the room because its membership of the relay has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<EndedMembership>,
}

/// What an undo needs to give a room back.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct EndedMembership {
    /// The time of the change that has ended the membership.
    pub(super) at: i64,
    pub(super) roles: Vec<String>,
}

impl Participant {
    pub(super) fn rank(&self) -> Rank {
        let has = |role| self.roles.iter().any(|own| own == role);
        match self.standing {
            Standing::Member if has(ADMIN) => Rank::Admin,
            Standing::Member if has(MODERATOR) => Rank::Moderator,
            Standing::Member => Rank::Member,
            Standing::Left | Standing::Removed => Rank::Stranger,
        }
    }
}

/// A change of a room, as it is stored in a record. Keys and ids are hexadecimal.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Edit {
    /// Replaces the description.
    About(Description),
    /// Sets the standing and roles of a key.
    Person(String, Participant),
    /// Adds an invite: the id of its event, and its secret code.
    Invite(String, String),
    /// Blocks an event permanently. If the event is an invite, this revokes it.
    Erase(String),
}

/// The state of one room. A clone shares the collections, so a change costs the same in a room of any size.
#[derive(Debug, Clone, Default)]
pub(crate) struct Room {
    pub(crate) about: Description,
    /// The description that undoing its deletion brings back.
    pub(super) before_deletion: Option<Arc<Description>>,
    /// The flags in the metadata, indexed by [`Flag`].
    flags: [bool; 4],
    /// The present and former members.
    pub(super) people: Map<PublicKey, Participant>,
    /// The members, those with the most rights first.
    ranked: Set<(Reverse<Rank>, PublicKey)>,
    /// The code of each invite, by the id of its event.
    pub(super) invites: Map<EventId, String>,
    /// The events that moderators have deleted. They are never accepted again.
    pub(crate) deleted_events: HashTrieSetSync<EventId>,
    /// True if a record about the room may be lost. Nobody then reads or writes in it (RELAY-101).
    pub(crate) is_damaged: bool,
}

impl Room {
    /// Applies an edit. An edit with a malformed key or id is ignored.
    pub(crate) fn apply(&mut self, edit: Edit) {
        match edit {
            Edit::About(about) => {
                self.flags = Flag::NAMES.map(|name| about.metadata.iter().any(|tag| tag[0] == name));

                // Keep the former description from the deletion until the room is brought back or purged.
                let before = std::mem::replace(&mut self.about, about);
                if self.about.deleted_at.is_none() {
                    self.before_deletion = None;
                } else if !before.is_deleted {
                    self.before_deletion = Some(Arc::new(before));
                }
            }
            Edit::Person(key, person) => {
                let Some(key) = PublicKey::from_hex(&key) else {
                    return;
                };

                self.ranked.remove_mut(&(Reverse(self.rank(&key)), key));
                if person.standing == Standing::Member {
                    self.ranked.insert_mut((Reverse(person.rank()), key));
                }
                self.people.insert_mut(key, person);
            }
            Edit::Invite(id, code) => {
                if let Some(id) = EventId::from_hex(&id) {
                    self.invites.insert_mut(id, code);
                }
            }
            Edit::Erase(id) => {
                if let Some(id) = EventId::from_hex(&id) {
                    self.invites.remove_mut(&id);
                    self.deleted_events.insert_mut(id);
                }
            }
        }
    }

    /// The time of its deletion, if that can be undone.
    pub(crate) fn undoable_since(&self) -> Option<i64> {
        self.about.deleted_at.filter(|_| !self.is_damaged)
    }

    /// True if its deletion is final. Until then, a deleted room keeps its events, hidden, and can be brought back.
    pub(super) fn is_purged(&self) -> bool {
        self.about.is_deleted && self.about.deleted_at.is_none()
    }

    /// True for a deleted room that can be brought back, or that still counts towards `rooms.max`.
    pub(crate) fn awaits_operator(&self) -> bool {
        self.undoable_since().is_some() || self.about.is_deleted && !self.about.is_exempt_from_limit
    }

    pub(crate) fn is(&self, flag: Flag) -> bool {
        self.flags[flag as usize]
    }

    pub(crate) fn flags(&self) -> impl Iterator<Item = &'static str> {
        Flag::NAMES
            .into_iter()
            .zip(self.flags)
            .filter_map(|(name, is_set)| is_set.then_some(name))
    }

    /// A text of its metadata, such as its `name`, unless it is empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        let tag = self.about.metadata.iter().find(|tag| tag[0] == name)?;
        tag.get(1).map(String::as_str).filter(|text| !text.is_empty())
    }

    pub(crate) fn rank(&self, key: &PublicKey) -> Rank {
        self.people.get(key).map_or(Rank::Stranger, Participant::rank)
    }

    /// The members, in the order of their keys.
    pub(crate) fn members(&self) -> impl Iterator<Item = (&PublicKey, &Participant)> {
        self.people
            .iter()
            .filter(|(_, person)| person.standing == Standing::Member)
    }

    /// The code of an invite, unless that was revoked or its author was removed.
    pub(super) fn valid_code_of(&self, invite: &impl EventFields) -> Option<&String> {
        self.invites
            .get(&invite.id())
            .filter(|_| !self.has_removed(&invite.pubkey()))
    }

    pub(crate) fn has_removed(&self, key: &PublicKey) -> bool {
        self.people
            .get(key)
            .is_some_and(|person| person.standing == Standing::Removed)
    }

    /// True if the author of an ordinary event had the right to send it to the room at the event's date, as far as the
    /// present state shows.
    pub(crate) fn would_have_accepted(&self, event: &impl EventFields) -> bool {
        let standing = self
            .people
            .get(&event.pubkey())
            .map(|person| (person.standing, person.last_notice_at));
        match standing {
            _ if matches!(event.kind(), ZAP_RECEIPT | REPORT) => true,
            // A member's events always count, and a former member's count up to the end of the membership.
            Some((standing, last_notice_at))
                if standing == Standing::Member || event.created_at() <= last_notice_at =>
            {
                true
            }
            Some((Standing::Removed, _)) => false,
            // The author has left or has never joined, which is enough unless only members may write.
            _ => !self.is(Flag::Restricted),
        }
    }

    pub(crate) fn admins(&self) -> impl Iterator<Item = &PublicKey> {
        let admins = self.ranked.iter().take_while(|(rank, _)| rank.0 == Rank::Admin);
        admins.map(|(_, key)| key)
    }

    /// The rank that a reader needs to see an event of the room, or `None` if nobody sees it (RELAY-58). `keys` are the
    /// keys with which the reader has authenticated.
    ///
    /// `Rank::Stranger` means that this reader needs no rank.
    pub(crate) fn rank_to_read(&self, event: &impl EventFields, keys: &[PublicKey]) -> Option<Rank> {
        let kind = event.kind();
        // Nobody sees the events of a damaged room, those of a deleted room except the deletion itself, or an event
        // that a moderator has deleted.
        if self.is_damaged
            || self.about.is_deleted && kind != DELETE_ROOM
            || !self.deleted_events.is_empty() && self.deleted_events.contains(&event.id())
        {
            return None;
        }

        let is_own = |key: Option<PublicKey>| key.is_some_and(|key| keys.contains(&key));
        let is_about_reader = match kind {
            PUT_USER | REMOVE_USER => {
                event.any_tag(&mut |name, key| name == 'p' && is_own(PublicKey::from_hex(key)))
            }
            CREATE_INVITE | JOIN_ROOM | LEAVE_ROOM | REPORT => is_own(Some(event.pubkey())),
            _ => false,
        };

        // A hidden room shows its lists only to members. The events that change the room would reveal as much, so they
        // count as describing it too, except for the deletion of an event.
        let reveals_room = ROOM_CONTROL.contains(&kind) && kind != DELETE_EVENT || ROOM_LISTS.contains(&kind);

        Some(match kind {
            // Readers always see their own requests, invites and reports, and the changes of their own membership.
            _ if is_about_reader => Rank::Stranger,
            REPORT => Rank::Moderator,
            // Whoever sees a code could use it.
            CREATE_INVITE | JOIN_ROOM if event.any_long_tag(&mut |name, _| name == "code") => Rank::Moderator,
            // A request to join that still waits for a moderator.
            JOIN_ROOM if self.is(Flag::Closed) && self.rank(&event.pubkey()) == Rank::Stranger => {
                Rank::Moderator
            }
            _ if reveals_room && self.is(Flag::Hidden) => Rank::Member,
            // Even a private room shows its metadata, unless it is hidden.
            ROOM_METADATA => Rank::Stranger,
            _ => self.rank_to_read_messages(),
        })
    }

    pub(super) fn rank_to_read_messages(&self) -> Rank {
        if self.is(Flag::Private) {
            Rank::Member
        } else {
            Rank::Stranger
        }
    }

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
