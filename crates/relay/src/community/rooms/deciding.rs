//! May this author send this event to a room, and what does it change? (RELAY-55, 56)

use std::{collections::BTreeMap, iter::successors};

use esker_nostr::{Event, EventFields, EventId, PublicKey};

use super::{
    Edit, Edits, Flag, Lookup, Rank, Room, Standing,
    room::{ADMIN, Description, Participant},
    room_of,
};
use crate::{
    community::lists::Tags,
    kinds::{
        CREATE_INVITE, CREATE_ROOM, DELETE_EVENT, DELETE_ROOM, EDIT_METADATA, JOIN_ROOM, LEAVE_ROOM,
        PUT_USER, REMOVE_USER, ROOM_CONTROL, ROOM_CREATORS, ROOM_LISTS, SET_PINS,
    },
    tags::{owned, values},
    text::duration,
};

/// The seconds for which an event that changes a room may have been on its way, and any other.
const CONTROL_AGE: i64 = 600;
const AGE: i64 = 3600;
/// The most bytes of a room's id, and of an event that changes a room. Every node keeps these in memory.
const ID_BYTES: usize = 256;
const CONTROL_BYTES: usize = 64 << 10;
/// The most keys that a room remembers, and its most open invites.
const PEOPLE_MAX: usize = 100_000;
const INVITES_MAX: usize = 1000;
/// The tags of a 9002 that do not become metadata. The relay's list must neither expire nor be protected.
const NOT_METADATA: [&str; 9] = [
    "h",
    "d",
    "previous",
    "public",
    "open",
    "parent",
    "child",
    "expiration",
    "-",
];

/// A hidden room gives a stranger the same answer as one that does not exist.
const NO_ROOM: &str = "restricted: there is no such group here, or it is not open to you";

const DAMAGED: &str =
    "error: this group is closed because its state is damaged; the relay's operator must run `esker check`";

/// An event for a room, with everything that the decision depends on. An error is the text of the `OK`.
pub(crate) struct Request<'r> {
    pub(crate) event: &'r Event,
    pub(crate) rooms: Lookup<'r>,
    /// The author is an admin of the relay, and so of every room.
    pub(crate) is_operator: bool,
    /// A 9002 without `private` must say `public`.
    pub(crate) keeps_private: bool,
    /// The stored events that a 9005 names.
    pub(crate) targets: &'r [Event],
    pub(crate) now: i64,
}

impl Request<'_> {
    /// Returns the edits that storing the event makes. Whether the author may create rooms is decided before.
    pub(crate) fn decide(&self) -> Result<Edits, String> {
        let id = self.check_form()?;
        match ((self.rooms)(id), self.event.kind()) {
            (None, CREATE_ROOM) => {
                let room = Room::default();
                let mut edits = self.describe(id, &room)?;
                edits.push((
                    id.to_owned(),
                    self.person(&room, self.event.pubkey(), Standing::Member, vec![ADMIN.into()]),
                ));
                Ok(edits)
            }
            (Some(room), _) if room.is_damaged => Err(DAMAGED.into()),
            (Some(_), CREATE_ROOM) => Err(Self::TAKEN.into()),
            (Some(room), _) if !room.about.is_deleted => self.decide_in(id, &room).map_err(|reason| {
                let is_stranger = self.rank(&room) == Rank::Stranger;
                if is_stranger && room.is(Flag::Hidden) {
                    NO_ROOM.into()
                } else {
                    reason
                }
            }),
            _ => Err(NO_ROOM.into()),
        }
    }

    /// Flotilla forgives this refusal for the word `already`.
    pub(crate) const TAKEN: &'static str = "duplicate: a group with this id already exists";

    fn check_form(&self) -> Result<&str, String> {
        let (event, kind) = (self.event, self.event.kind());
        if ROOM_LISTS.contains(&kind) || kind == ROOM_CREATORS {
            return Err(format!("blocked: only the relay signs events of kind {kind}"));
        }
        let id = room_of(event).filter(|id| (1..=ID_BYTES).contains(&id.len()));
        let id = id
            .ok_or_else(|| format!("invalid: the `h` tag must have a group's id of 1 to {ID_BYTES} bytes"))?;
        if values(event, "h").any(|other| other != id) {
            return Err("invalid: an event can belong to only one group".into());
        }
        let is_control = ROOM_CONTROL.contains(&kind);
        let age = if is_control { CONTROL_AGE } else { AGE };
        if self.now.saturating_sub(event.created_at()) > age {
            return Err(format!(
                "invalid: this event is more than {} old; check your clock",
                duration(age)
            ));
        }
        if is_control && event.json().len() > CONTROL_BYTES {
            return Err(format!(
                "invalid: an event that changes a group may have {CONTROL_BYTES} bytes"
            ));
        }
        Ok(id)
    }

    fn rank(&self, room: &Room) -> Rank {
        if self.is_operator {
            Rank::Admin
        } else {
            room.rank(&self.event.pubkey())
        }
    }

    fn decide_in(&self, id: &str, room: &Room) -> Result<Edits, String> {
        let (event, kind) = (self.event, self.event.kind());
        let (needed, who) = match kind {
            PUT_USER | REMOVE_USER | DELETE_EVENT | CREATE_INVITE => {
                (Rank::Moderator, "admins and moderators may do this")
            }
            EDIT_METADATA | DELETE_ROOM | SET_PINS => (Rank::Admin, "admins may do this"),
            _ if ROOM_CONTROL.contains(&kind) || !room.is(Flag::Restricted) => (Rank::Stranger, ""),
            _ => (Rank::Member, "members may write"),
        };
        if self.rank(room) < needed {
            return Err(format!("restricted: in this group, only {who}"));
        }
        if room.erased.contains(&event.id()) {
            return Err("blocked: a moderator has deleted this event".into());
        }
        let edits = match kind {
            EDIT_METADATA => return self.describe(id, room),
            DELETE_ROOM => return Ok(self.delete(id, room)),
            PUT_USER | REMOVE_USER => self.put_or_remove(room)?,
            JOIN_ROOM => vec![self.join(room)?],
            LEAVE_ROOM => vec![self.leave(room)?],
            DELETE_EVENT => self.erase(id, room)?,
            CREATE_INVITE => vec![self.invite(room)?],
            SET_PINS => {
                let pins = event
                    .tags()
                    .filter(|tag| ["e", "a"].contains(&tag.name()) && tag.value().is_some());
                vec![Edit::About(Description {
                    pins: pins.map(owned).collect(),
                    ..room.about.clone()
                })]
            }
            _ if ROOM_CONTROL.contains(&kind) => {
                return Err(format!(
                    "invalid: this relay does not know kind {kind} as a change of a group"
                ));
            }
            _ => return self.post(room).map(|()| Vec::new()),
        };
        Ok(edits.into_iter().map(|edit| (id.to_owned(), edit)).collect())
    }

    fn post(&self, room: &Room) -> Result<(), String> {
        let is_removed = |person: &Participant| person.standing == Standing::Removed;
        if !self.is_operator && room.people.get(&self.event.pubkey()).is_some_and(is_removed) {
            return Err("restricted: you were removed from this group".into());
        }
        let kind = self.event.kind();
        let mut lists = room
            .about
            .metadata
            .iter()
            .filter(|tag| tag[0] == "supported_kinds")
            .peekable();
        if lists.peek().is_none() || lists.any(|tag| tag[1..].contains(&kind.to_string())) {
            return Ok(());
        }
        Err(format!("blocked: this group does not take events of kind {kind}"))
    }

    /// The edit of a person. Unless the event itself is the newest 9000 or 9001 about the key, the relay signs one at `dated`.
    fn person(&self, room: &Room, key: PublicKey, standing: Standing, roles: Vec<String>) -> Edit {
        let before = room.people.get(&key).map_or(-1, |person| person.dated);
        let own = Some(self.event.created_at())
            .filter(|own| *own > before && matches!(self.event.kind(), PUT_USER | REMOVE_USER));
        let dated = own.unwrap_or(self.now.max(before.saturating_add(1)));
        Edit::Person(
            key.to_string(),
            Participant {
                standing,
                roles,
                dated,
            },
        )
    }

    fn put_or_remove(&self, room: &Room) -> Result<Vec<Edit>, String> {
        let puts = self.event.kind() == PUT_USER;
        let mut named = BTreeMap::new();
        for tag in self.event.tags().filter(|tag| tag.name() == "p") {
            let key = tag.value().and_then(PublicKey::from_hex);
            let key = key.ok_or("invalid: a `p` tag must have a public key in hexadecimal")?;
            let roles = tag.elements().skip(2).filter(|role| puts && !role.is_empty());
            named.insert(key, roles.map(str::to_owned).collect::<Vec<_>>());
        }
        if named.is_empty() {
            return Err("invalid: name a member in a `p` tag".into());
        }
        let has_role =
            |(key, roles): (&PublicKey, &Vec<String>)| !roles.is_empty() || room.rank(key) > Rank::Member;
        if self.rank(room) < Rank::Admin && named.iter().any(has_role) {
            return Err("restricted: only admins may give roles, or change those who have one".into());
        }
        if !named.values().flatten().any(|role| role == ADMIN) {
            keep_an_admin(room, |key| named.contains_key(key))?;
        }
        check_room_for(
            room,
            named.keys().filter(|key| !room.people.contains_key(key)).count(),
        )?;
        let standing = if puts { Standing::Member } else { Standing::Removed };
        Ok(named
            .into_iter()
            .map(|(key, roles)| self.person(room, key, standing, roles))
            .collect())
    }

    fn join(&self, room: &Room) -> Result<Edit, String> {
        let key = self.event.pubkey();
        let is_invited =
            values(self.event, "code").any(|code| room.invites.values().any(|known| known == code));
        match room.people.get(&key).map(|person| person.standing) {
            Some(Standing::Member) => return Err("duplicate: you are already a member".into()),
            _ if self.is_operator => {}
            Some(Standing::Removed) => {
                return Err(
                    "restricted: you were removed from this group; only a moderator can add you again".into(),
                );
            }
            _ if room.is(Flag::Closed) && !is_invited => {
                return Err("restricted: this group is closed, and your request is not kept; join with a valid invite code".into());
            }
            known => check_room_for(room, usize::from(known.is_none()))?,
        }
        Ok(self.person(room, key, Standing::Member, Vec::new()))
    }

    fn leave(&self, room: &Room) -> Result<Edit, String> {
        let key = self.event.pubkey();
        if room.rank(&key) == Rank::Stranger {
            return Err("duplicate: you are already not a member".into());
        }
        keep_an_admin(room, |other| *other == key)?;
        Ok(self.person(room, key, Standing::Left, Vec::new()))
    }

    fn invite(&self, room: &Room) -> Result<Edit, String> {
        let code = values(self.event, "code").find(|code| (1..=ID_BYTES).contains(&code.len()));
        let code =
            code.ok_or_else(|| format!("invalid: an invite needs a `code` tag of 1 to {ID_BYTES} bytes"))?;
        if room.invites.size() >= INVITES_MAX {
            return Err(format!(
                "blocked: a group may have {INVITES_MAX} invites; delete some first"
            ));
        }
        Ok(Edit::Invite(self.event.id().to_string(), code.to_owned()))
    }

    fn erase(&self, id: &str, room: &Room) -> Result<Vec<Edit>, String> {
        let mut edits = Vec::new();
        for named in values(self.event, "e") {
            let is_target = |target: &&Event| {
                Some(target.id()) == EventId::from_hex(named) && room_of(target) == Some(id)
            };
            // The 9009 of an invite may be gone, while its code still holds.
            let is_known = |id: EventId| room.erased.contains(&id) || room.invites.contains_key(&id);
            match self.targets.iter().find(is_target) {
                Some(target)
                    if self.rank(room) < Rank::Admin
                        && target.pubkey() != self.event.pubkey()
                        && (room.rank(&target.pubkey()) > Rank::Member
                            || matches!(target.kind(), PUT_USER | REMOVE_USER)) =>
                {
                    return Err(
                        "restricted: only admins may delete the events of those who have a role".into(),
                    );
                }
                None if !EventId::from_hex(named).is_some_and(is_known) => {
                    return Err("invalid: this group has no such event".into());
                }
                _ => edits.push(Edit::Erase(named.to_owned())),
            }
        }
        if edits.is_empty() {
            return Err("invalid: name an event in an `e` tag".into());
        }
        Ok(edits)
    }

    /// Replaces the metadata, and moves the room to its new parent.
    fn describe(&self, id: &str, room: &Room) -> Result<Edits, String> {
        let has = |name| self.event.tags().any(|tag| tag.name() == name);
        if self.keeps_private && room.is(Flag::Private) && !has("private") && !has("public") {
            return Err("restricted: this edit would make the group's history public; add the tag `private` to keep it private, or `public` to confirm".into());
        }
        let children: Vec<_> = values(self.event, "child").map(str::to_owned).collect();
        let before = &room.about.children;
        if children.len() != before.len() || !before.iter().all(|child| children.contains(child)) {
            return Err("invalid: the `child` tags must name each of the group's subgroups once".into());
        }
        let mut parents = values(self.event, "parent").filter(|parent| !parent.is_empty());
        let parent = parents.next();
        if parents.next().is_some() {
            return Err("invalid: a group can have only one parent".into());
        }
        let about = Description {
            metadata: metadata(self.event),
            parent: parent.map(str::to_owned),
            children,
            ..room.about.clone()
        };
        let mut edits = vec![(id.to_owned(), Edit::About(about))];
        let (is_hidden, moves) = (has("hidden"), parent != room.about.parent.as_deref());
        if moves {
            edits.extend(self.leave_parent(id, room));
            parent.map_or(Ok(()), |parent| self.check_parent(id, parent))?;
        }
        // The list of a visible subgroup names its parent.
        let has_hidden_parent = parent
            .and_then(self.rooms)
            .is_some_and(|parent| parent.is(Flag::Hidden));
        if is_hidden && !before.is_empty() || !is_hidden && has_hidden_parent {
            return Err("invalid: the subgroups of a hidden group must be hidden too".into());
        }
        if let Some(parent) = parent.filter(|_| moves || is_hidden != room.is(Flag::Hidden)) {
            edits.extend(self.edit_about(parent, |about| {
                about.forget_child(id);
                let children = if is_hidden {
                    &mut about.hidden_children
                } else {
                    &mut about.children
                };
                children.push(id.to_owned());
            }));
        }
        Ok(edits)
    }

    fn check_parent(&self, id: &str, parent: &str) -> Result<(), String> {
        let room = (self.rooms)(parent).filter(|room| !room.about.is_deleted);
        if room.is_none_or(|room| self.rank(&room) < Rank::Admin) {
            return Err("restricted: the parent must be a group of which you are an admin".into());
        }
        let mut ancestors = successors(Some(parent.to_owned()), |id| {
            (self.rooms)(id)?.about.parent.clone()
        });
        if ancestors.any(|ancestor| ancestor == id) {
            return Err("invalid: a group cannot be its own ancestor".into());
        }
        Ok(())
    }

    fn edit_about(&self, id: &str, edit: impl FnOnce(&mut Description)) -> Option<(String, Edit)> {
        let mut about = (self.rooms)(id)?.about.clone();
        edit(&mut about);
        Some((id.to_owned(), Edit::About(about)))
    }

    fn leave_parent(&self, id: &str, room: &Room) -> Option<(String, Edit)> {
        self.edit_about(room.about.parent.as_ref()?, |about| about.forget_child(id))
    }

    /// A deleted room keeps its id, and the flags and members that decide who learns of its end.
    fn delete(&self, id: &str, room: &Room) -> Edits {
        let flags = room
            .about
            .metadata
            .iter()
            .filter(|tag| Flag::NAMES.contains(&&*tag[0]));
        let about = Description {
            metadata: flags.cloned().collect(),
            is_deleted: true,
            ..Description::default()
        };
        let orphans = room
            .about
            .children
            .iter()
            .chain(&room.about.hidden_children)
            .filter_map(|child| self.edit_about(child, |about| about.parent = None));
        orphans
            .chain(self.leave_parent(id, room))
            .chain([(id.to_owned(), Edit::About(about))])
            .collect()
    }
}

/// The tags of an event that describe a room.
pub(super) fn metadata(event: &Event) -> Tags {
    let tags = event
        .tags()
        .filter(|tag| !tag.name().is_empty() && !NOT_METADATA.contains(&tag.name()));
    tags.map(owned).collect()
}

/// Fails if every admin is among those who lose their roles.
fn keep_an_admin(room: &Room, loses_roles: impl Fn(&PublicKey) -> bool) -> Result<(), String> {
    let mut admins = room.admins().peekable();
    if admins.peek().is_some() && admins.all(loses_roles) {
        return Err(
            "restricted: the last admin must stay; appoint another one first, or delete the group".into(),
        );
    }
    Ok(())
}

fn check_room_for(room: &Room, newcomers: usize) -> Result<(), String> {
    if newcomers > 0 && room.people.size() + newcomers > PEOPLE_MAX {
        return Err(format!(
            "blocked: a group may have {PEOPLE_MAX} present and former members"
        ));
    }
    Ok(())
}
