//! The state of one room: its [`Description`], its present and former members, its invites and its blocked events.
//!
//! A [`Room`] begins empty, and changes only through the [`Edit`]s of the stored records. Its [`Lifecycle`] says whether
//! it is deleted. `reading.rs` decides who sees which of its events, and `lists.rs` builds the lists that describe it.

mod lists;
mod reading;

use std::{cmp::Reverse, sync::Arc};

use esker_nostr::{EventFields, EventId, PublicKey};
use rpds::{HashTrieSetSync, RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};

use crate::community::lists::Tags;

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

/// Whether a room is deleted. A deletion leads from `Live` to `Deleted`, an undo leads back, and a purge leads on to
/// `Purged`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifecycle {
    Live,
    /// The room keeps its events, hidden, and can be brought back.
    Deleted {
        at: i64,
    },
    /// The deletion is final.
    Purged,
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
    /// With `deleted_at`, this is the stored form of the room's [`Lifecycle`].
    pub(crate) is_deleted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deleted_at: Option<i64>,
    /// The number of its deletions that were undone. When a backup is restored, the numbers in the two stores show
    /// whether a deletion still counts.
    pub(super) undeletions: u32,
    /// True if an operator has deleted or purged it. A room that only its own admin has deleted still counts towards
    /// `rooms.max`.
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
    fn lifecycle(&self) -> Lifecycle {
        match self.deleted_at {
            Some(at) => Lifecycle::Deleted { at },
            None if self.is_deleted => Lifecycle::Purged,
            None => Lifecycle::Live,
        }
    }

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

/// What a key had in a room when its membership of the relay ended. If an operator undoes that, the key gets it back.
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
            Edit::About(about) => self.set_description(about),
            Edit::Person(key, person) => {
                if let Some(key) = PublicKey::from_hex(&key) {
                    self.set_participant(key, person);
                }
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

    fn set_description(&mut self, about: Description) {
        self.flags = Flag::NAMES.map(|name| about.metadata.iter().any(|tag| tag[0] == name));

        let before = std::mem::replace(&mut self.about, about);
        match (before.lifecycle(), self.about.lifecycle()) {
            (Lifecycle::Live, Lifecycle::Deleted { .. }) => self.before_deletion = Some(Arc::new(before)),
            (_, Lifecycle::Deleted { .. }) => {}
            (_, Lifecycle::Live | Lifecycle::Purged) => self.before_deletion = None,
        }
    }

    fn set_participant(&mut self, key: PublicKey, person: Participant) {
        self.ranked.remove_mut(&(Reverse(self.rank(&key)), key));
        if person.standing == Standing::Member {
            self.ranked.insert_mut((Reverse(person.rank()), key));
        }
        self.people.insert_mut(key, person);
    }

    /// The time of its deletion, if that can be undone.
    pub(crate) fn undoable_since(&self) -> Option<i64> {
        match self.about.lifecycle() {
            Lifecycle::Deleted { at } if !self.is_damaged => Some(at),
            _ => None,
        }
    }

    pub(super) fn is_purged(&self) -> bool {
        self.about.lifecycle() == Lifecycle::Purged
    }

    /// True for a deleted room about which an operator can still decide: to bring it back, or to free its place under
    /// `rooms.max`.
    pub(crate) fn awaits_operator(&self) -> bool {
        let occupies_place = self.about.is_deleted && !self.about.is_exempt_from_limit;
        self.undoable_since().is_some() || occupies_place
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

    pub(crate) fn admins(&self) -> impl Iterator<Item = &PublicKey> {
        let admins = self.ranked.iter().take_while(|(rank, _)| rank.0 == Rank::Admin);
        admins.map(|(_, key)| key)
    }
}
