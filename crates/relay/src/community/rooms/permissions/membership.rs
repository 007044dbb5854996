//! The rules for joining and leaving a room, and for its roles and invites (RELAY-55, 56).

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use esker_nostr::{Event, EventFields, PublicKey};

use super::{DAILY_JOIN_REQUESTS_MAX, ID_BYTES, INVITES_MAX, PEOPLE_MAX, RoomRequest};
use crate::{
    community::rooms::{
        Edit, Flag, Rank, Room, Standing,
        room::{ADMIN, Participant},
    },
    kinds::{PUT_USER, REMOVE_USER},
    reason::PrefixedReason,
    tags::values,
};

impl RoomRequest<'_> {
    /// Returns the edit that sets a key's standing and roles.
    ///
    /// Its date must be later than that of the key's previous notice. If the event is a notice with such a date, that
    /// date is used. Otherwise, the edit gets a new date, with which the relay signs a notice itself.
    pub(super) fn membership_edit(
        &self,
        room: &Room,
        key: PublicKey,
        standing: Standing,
        roles: Vec<String>,
    ) -> Edit {
        // Without a previous notice, -1 lets any date from 0 on count as later.
        let before = room.people.get(&key).map_or(-1, |person| person.last_notice_at);
        let own = Some(self.event.created_at())
            .filter(|own| *own > before && matches!(self.event.kind(), PUT_USER | REMOVE_USER));
        let last_notice_at = own.unwrap_or(self.now.max(before.saturating_add(1)));
        Edit::Person(
            key.to_string(),
            Participant {
                standing,
                roles,
                last_notice_at,
                ended: None,
            },
        )
    }

    /// Returns the edits of a `PUT_USER` or `REMOVE_USER`. Each `p` tag has a key, followed by its new roles.
    pub(super) fn put_or_remove(&self, room: &Room) -> Result<Vec<Edit>, PrefixedReason> {
        let is_addition = self.event.kind() == PUT_USER;
        let mut named = BTreeMap::new();
        for tag in self.event.tags().filter(|tag| tag.name() == "p") {
            let Some(key) = tag.value().and_then(PublicKey::from_hex) else {
                return Err(PrefixedReason::invalid(
                    "a `p` tag must have a public key in hexadecimal",
                ));
            };
            let roles = tag
                .elements()
                .skip(2)
                .filter(|role| is_addition && !role.is_empty());
            named.insert(key, roles.map(str::to_owned).collect::<Vec<_>>());
        }
        if named.is_empty() {
            return Err(PrefixedReason::invalid("name a member in a `p` tag"));
        }

        let involves_role =
            |(key, roles): (&PublicKey, &Vec<String>)| !roles.is_empty() || room.rank(key) > Rank::Member;
        if self.author_rank(room) < Rank::Admin && named.iter().any(involves_role) {
            return Err(PrefixedReason::restricted(
                "only admins may give roles, or change those who have one",
            ));
        }
        // The event replaces the roles of every named key. Unless it makes one of them an admin, another admin must
        // remain.
        if !named.values().flatten().any(|role| role == ADMIN) {
            check_admin_remains(room, |key| named.contains_key(key))?;
        }
        let newcomers = named.keys().filter(|key| !room.people.contains_key(key));
        check_capacity(room, newcomers.count())?;

        let standing = if is_addition {
            Standing::Member
        } else {
            Standing::Removed
        };
        Ok(named
            .into_iter()
            .map(|(key, roles)| self.membership_edit(room, key, standing, roles))
            .collect())
    }

    /// Returns the edit that admits the author, or `None` if the request waits for a moderator.
    pub(super) fn join(&self, room: &Room) -> Result<Option<Edit>, PrefixedReason> {
        let key = self.event.pubkey();
        // A stranger's evidence is the invites with the request's code, and the recent requests to join.
        let is_invited = self
            .evidence
            .iter()
            .any(|target| room.valid_code_of(&**target).is_some());

        let known = room.people.get(&key);
        match known.map(|person| (person.standing, &person.roles)) {
            Some((Standing::Member, roles)) => {
                // A member's evidence is the newest notice about them. Unless that is a `PUT_USER`, the client takes
                // its user for a stranger. An edit that only renews the date makes the relay sign a new one.
                let newest = self.evidence.iter().max_by_key(|notice| notice.created_at());
                if newest.is_some_and(|notice| notice.kind() == PUT_USER) {
                    return Err(PrefixedReason::duplicate("you are already a member"));
                }
                return Ok(Some(self.membership_edit(
                    room,
                    key,
                    Standing::Member,
                    roles.clone(),
                )));
            }
            _ if self.is_relay_admin => {}
            Some((Standing::Removed, _)) => {
                return Err(PrefixedReason::restricted(
                    "you were removed from this group; only a moderator can add you again",
                ));
            }
            _ if room.is(Flag::Closed) && !is_invited => {
                return self.check_pending_request(room).map(|()| None);
            }
            known => check_capacity(room, usize::from(known.is_none()))?,
        }
        Ok(Some(self.membership_edit(
            room,
            key,
            Standing::Member,
            Vec::new(),
        )))
    }

    /// Returns `Ok` if a request to join a closed room is to be stored for the moderators. It is refused if too many
    /// requests wait, or if one of its author does. A hidden room stores none, because that would show that the room
    /// exists.
    fn check_pending_request(&self, room: &Room) -> Result<(), PrefixedReason> {
        // A request waits unless its author's membership has changed since.
        let is_waiting = |request: &&Arc<Event>| {
            let person = room.people.get(&request.pubkey());
            person.is_none_or(|person| person.last_notice_at < request.created_at())
        };
        let mut waiting = self.evidence.iter().filter(is_waiting);

        if room.is(Flag::Hidden) || waiting.clone().count() >= DAILY_JOIN_REQUESTS_MAX {
            return Err(PrefixedReason::restricted(
                "this group is closed, and your request is not kept; join with a valid invite code",
            ));
        }
        if waiting.any(|request| request.pubkey() == self.event.pubkey()) {
            return Err(Self::pending(self.event));
        }
        Ok(())
    }

    pub(super) fn leave(&self, room: &Room) -> Result<Edit, PrefixedReason> {
        let key = self.event.pubkey();
        if room.rank(&key) == Rank::Stranger {
            return Err(PrefixedReason::duplicate("you are already not a member"));
        }
        check_admin_remains(room, |other| *other == key)?;
        Ok(self.membership_edit(room, key, Standing::Left, Vec::new()))
    }

    /// Returns the edits of a `CREATE_INVITE`: the new invite, and at the limit the removal of those that have expired
    /// or were withdrawn.
    pub(super) fn invite(&self, room: &Room) -> Result<Vec<Edit>, PrefixedReason> {
        let Some(code) = values(self.event, "code").find(|code| (1..=ID_BYTES).contains(&code.len())) else {
            let detail = format!("an invite needs a `code` tag of 1 to {ID_BYTES} bytes");
            return Err(PrefixedReason::invalid(detail));
        };

        let mut edits = Vec::new();
        if room.invites.size() >= INVITES_MAX {
            let in_force = self
                .evidence
                .iter()
                .filter(|target| room.valid_code_of(&***target).is_some());
            let in_force: HashSet<_> = in_force.map(|target| target.id()).collect();
            let ended = room.invites.keys().filter(|id| !in_force.contains(id));
            edits.extend(ended.map(|id| Edit::Erase(id.to_string())));
            if edits.is_empty() {
                let detail = format!("a group may have {INVITES_MAX} invites; delete some first");
                return Err(PrefixedReason::blocked(detail));
            }
        }

        edits.push(Edit::Invite(self.event.id().to_string(), code.to_owned()));
        Ok(edits)
    }
}

/// Fails if every admin is among those who lose their roles.
fn check_admin_remains(room: &Room, loses_roles: impl Fn(&PublicKey) -> bool) -> Result<(), PrefixedReason> {
    let mut admins = room.admins().peekable();
    if admins.peek().is_some() && admins.all(loses_roles) {
        return Err(PrefixedReason::restricted(
            "the last admin must stay; appoint another one first, or delete the group",
        ));
    }
    Ok(())
}

fn check_capacity(room: &Room, newcomers: usize) -> Result<(), PrefixedReason> {
    if newcomers > 0 && room.people.size() + newcomers > PEOPLE_MAX {
        let detail = format!("a group may have {PEOPLE_MAX} present and former members");
        return Err(PrefixedReason::blocked(detail));
    }
    Ok(())
}
