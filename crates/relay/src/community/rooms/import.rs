//! Derives the state of a room that moves in from another relay, from that relay's lists and moderation
//! events (RELAY-60).
//!
//! The result is the [`Edit`]s from which this relay builds the room. A key without any notice gets the date 0.

use std::collections::{BTreeMap, BTreeSet};

use esker_nostr::{Event, EventFields, PublicKey, Tag};

use super::{
    Edit, Standing,
    permissions::metadata,
    room::{ADMIN, Description, MODERATOR, Participant},
};
use crate::{
    community::lists::TAGS_MAX,
    kinds::{DELETE_EVENT, PUT_USER, REMOVE_USER, ROOM_ADMINS, ROOM_MEMBERS, ROOM_METADATA, ROOM_PINS},
    tags::{owned, values},
};

/// The other relay's copy of a room.
pub(crate) struct RoomImport<'m> {
    /// That relay's key.
    pub(crate) origin: PublicKey,
    /// The room's lists and moderation events, the oldest first.
    pub(crate) events: &'m [Event],
}

impl RoomImport<'_> {
    /// Returns the newest list of a kind that the other relay has signed.
    fn newest_list(&self, kind: u16) -> Option<&Event> {
        let mut events = self.events.iter().rev();
        events.find(|event| event.kind() == kind && event.pubkey() == self.origin)
    }

    /// Returns the keys whose moderation counts: the other relay's, its listed admins, and every key that
    /// once got a role from one of those.
    pub(crate) fn moderators(&self) -> BTreeSet<PublicKey> {
        let listed = self.newest_list(ROOM_ADMINS).into_iter().flat_map(keys);
        let mut moderators: BTreeSet<_> = listed.chain([self.origin]).collect();

        // A moderator may have appointed others, so the search repeats until it finds no new key.
        loop {
            let known = moderators.len();
            for event in self.events.iter().filter(|event| event.kind() == PUT_USER) {
                if moderators.contains(&event.pubkey()) {
                    // A tag is `["p", key, roles…]`. Any role other than plain membership counts.
                    let has_role = |tag: &Tag<'_>| {
                        tag.name() == "p"
                            && tag.elements().skip(2).any(|role| !["", "member"].contains(&role))
                    };
                    let tags = event.tags().filter(has_role);
                    moderators.extend(tags.filter_map(|tag| PublicKey::from_hex(tag.value()?)));
                }
            }
            if moderators.len() == known {
                return moderators;
            }
        }
    }

    /// Returns the keys that clients regard as members: the newest notice about each adds it, whoever signed that
    /// notice. The caller publishes a removal for those that are not members after the import.
    pub(crate) fn members_by_notices(&self) -> BTreeSet<&str> {
        let mut newest = BTreeMap::new();
        for event in self
            .events
            .iter()
            .filter(|event| matches!(event.kind(), PUT_USER | REMOVE_USER))
        {
            for key in values(event, "p") {
                let known = newest.entry(key).or_default();
                // Within one second, the removal wins, because its kind is the higher number.
                *known = (event.created_at(), event.kind()).max(*known);
            }
        }

        newest
            .into_iter()
            .filter_map(|(key, (_, kind))| (kind == PUT_USER).then_some(key))
            .collect()
    }

    /// Returns the edits that create the room on this relay. Invites and subgroups are not imported.
    ///
    /// The standings come from three sources, in this order: the moderators' events, the list of members, and the list
    /// of admins.
    pub(crate) fn edits(&self) -> Result<Vec<Edit>, String> {
        let list = |kind| self.newest_list(kind);
        let moderators = self.moderators();
        let unreadable = |what| {
            format!("the relay did not send the group's {what}; if the group is private, use a member's key")
        };
        let described = list(ROOM_METADATA).ok_or_else(|| unreadable("metadata"))?;
        let admins = roles(list(ROOM_ADMINS).ok_or_else(|| unreadable("admins"))?);
        if admins.is_empty() {
            return Err("the group has no admin".into());
        }

        let pins = list(ROOM_PINS)
            .into_iter()
            .flat_map(Event::tags)
            .filter(|tag| ["e", "a"].contains(&tag.name()));
        let mut edits = vec![Edit::About(Description {
            metadata: metadata(described),
            pins: pins.map(owned).collect(),
            origin: Some(self.origin.to_string()),
            ..Description::default()
        })];

        let mut people: BTreeMap<PublicKey, Participant> = BTreeMap::new();
        let person = |standing, last_notice_at| Participant {
            ended: None,
            standing,
            roles: Vec::new(),
            last_notice_at,
        };
        // The other relay signs a `REMOVE_USER` when somebody leaves, but may also sign one to repeat a moderator's
        // removal. To tell the two apart, this map has the time of each moderator's removal that is still in force.
        let mut moderators_removals = BTreeMap::new();

        // Replay the moderators' events by time. The order within a second is unknown, so a removal counts as the later
        // event.
        let mut events: Vec<&Event> = self
            .events
            .iter()
            .filter(|event| moderators.contains(&event.pubkey()))
            .collect();
        events.sort_by_key(|event| (event.created_at(), event.kind() == REMOVE_USER));
        for event in events {
            let kind = event.kind();
            let time = event.created_at();
            if kind == DELETE_EVENT {
                edits.extend(values(event, "e").map(|id| Edit::Erase(id.to_owned())));
            }
            for key in keys(event) {
                let standing = match kind {
                    PUT_USER => {
                        // An addition in a later second ends a moderator's removal.
                        if moderators_removals
                            .get(&key)
                            .is_some_and(|removed| *removed < time)
                        {
                            moderators_removals.remove(&key);
                        }
                        Standing::Member
                    }
                    // A moderator has removed the key.
                    REMOVE_USER if event.pubkey() != self.origin => {
                        moderators_removals.insert(key, time);
                        Standing::Removed
                    }
                    // The other relay repeats a moderator's removal.
                    REMOVE_USER if moderators_removals.contains_key(&key) => Standing::Removed,
                    // The other relay announces that the key has left.
                    REMOVE_USER => Standing::Left,
                    // Other kinds change no membership.
                    _ => break,
                };
                people.insert(key, person(standing, time));
            }
        }

        // Where a key's last notice and the list of members disagree, the newer one wins.
        if let Some(members) = list(ROOM_MEMBERS) {
            let listed: BTreeSet<_> = keys(members).collect();
            // A member that a newer list omits has left, as of that list's date. This needs a complete list: an empty
            // one was withheld, and a full one may be cut short. A list has at most `TAGS_MAX` tags, one of which is
            // its `d` tag.
            if (1..TAGS_MAX - 1).contains(&listed.len()) {
                for (_, omitted) in people.iter_mut().filter(|(key, _)| !listed.contains(key)) {
                    if omitted.standing == Standing::Member && omitted.last_notice_at < members.created_at() {
                        *omitted = person(Standing::Left, members.created_at());
                    }
                }
            }

            // A listed key is a member, unless its last notice is at least as new as the list.
            for key in keys(members) {
                let known = people.entry(key).or_insert_with(|| person(Standing::Member, 0));
                if known.last_notice_at < members.created_at() {
                    known.standing = Standing::Member;
                }
            }
        }

        // The listed admins are members, whatever the events say.
        for (key, role) in admins {
            let admin = people.entry(key).or_insert_with(|| person(Standing::Member, 0));
            admin.standing = Standing::Member;
            admin.roles = vec![role.to_owned()];
        }

        edits.extend(
            people
                .into_iter()
                .map(|(key, person)| Edit::Person(key.to_string(), person)),
        );
        Ok(edits)
    }
}

/// The keys in an event's `p` tags.
fn keys(event: &Event) -> impl Iterator<Item = PublicKey> {
    values(event, "p").filter_map(PublicKey::from_hex)
}

/// Maps the keys in a list of admins to this relay's roles. Other relays name their roles as they like, so an
/// unknown role makes a moderator. If that leaves no admin, the first key becomes one.
fn roles(list: &Event) -> Vec<(PublicKey, &'static str)> {
    let tags = list.tags().filter(|tag| tag.name() == "p");
    let mut roles: Vec<_> = tags
        .filter_map(|tag| {
            // The roles follow the key in its tag. A key without any role counts as an admin.
            let is_admin = tag.get(2).is_none()
                || tag
                    .elements()
                    .skip(2)
                    .any(|role| [ADMIN, "owner"].contains(&role));
            Some((
                PublicKey::from_hex(tag.value()?)?,
                if is_admin { ADMIN } else { MODERATOR },
            ))
        })
        .collect();

    if roles.iter().all(|(_, role)| *role != ADMIN)
        && let Some((_, role)) = roles.first_mut()
    {
        *role = ADMIN;
    }
    roles
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::*;

    const RELAY: u64 = 1;
    const OWNER: u64 = 2;
    const GUEST: u64 = 3;
    /// Stands for a list of members without the guest.
    const OMITTING: u16 = 0;

    /// The guest's standing after events about the guest, each given by its author, kind and time.
    fn standing(history: &[(u64, u16, i64)]) -> Standing {
        let key = |seed| Keys::from_seed(seed).public().to_string();
        let sign = |(author, kind, time), about| {
            Keys::from_seed(author).sign(kind, time, &[vec!["p", &key(about)]], "")
        };
        let mut events = Vec::from([ROOM_METADATA, ROOM_ADMINS].map(|kind| sign((RELAY, kind, 1), OWNER)));
        events.extend(history.iter().map(|event| match *event {
            (author, OMITTING, time) => sign((author, ROOM_MEMBERS, time), OWNER),
            event => sign(event, GUEST),
        }));
        let moving = RoomImport {
            origin: Keys::from_seed(RELAY).public(),
            events: &events,
        };
        let of_guest = |edit| match edit {
            Edit::Person(about, person) if about == key(GUEST) => Some(person.standing),
            _ => None,
        };
        moving.edits().unwrap().into_iter().find_map(of_guest).unwrap()
    }

    #[test]
    fn relay_60_only_a_list_of_a_later_second_brings_a_member_back() {
        for (remover, gone) in [(OWNER, Standing::Removed), (RELAY, Standing::Left)] {
            for (listed, expected) in [(10, gone), (11, Standing::Member)] {
                let history = [(remover, REMOVE_USER, 10), (RELAY, ROOM_MEMBERS, listed)];
                assert_eq!(standing(&history), expected, "{history:?}");
            }
        }
    }

    #[test]
    fn relay_60_only_an_addition_in_a_later_second_ends_a_removal() {
        for (added, expected) in [(10, Standing::Removed), (11, Standing::Left)] {
            let history = [
                (OWNER, REMOVE_USER, 10),
                (OWNER, PUT_USER, added),
                (RELAY, REMOVE_USER, 12),
            ];
            assert_eq!(standing(&history), expected, "{history:?}");
        }
    }

    #[test]
    fn relay_60_a_removal_beats_an_addition_of_the_same_second() {
        for (remover, gone) in [(OWNER, Standing::Removed), (RELAY, Standing::Left)] {
            let removal = (remover, REMOVE_USER, 10);
            let addition = (OWNER, PUT_USER, 10);
            assert_eq!(standing(&[removal, addition]), gone);
            assert_eq!(standing(&[addition, removal]), gone);
            assert_eq!(standing(&[removal, (OWNER, PUT_USER, 11)]), Standing::Member);
        }
    }

    #[test]
    fn relay_60_only_a_list_of_a_later_second_ends_a_membership_that_it_omits() {
        for (listed, expected) in [(10, Standing::Member), (11, Standing::Left)] {
            let history = [(OWNER, PUT_USER, 10), (RELAY, OMITTING, listed)];
            assert_eq!(standing(&history), expected, "{history:?}");
        }
    }

    #[test]
    fn relay_60_the_moderation_of_a_key_without_a_role_does_not_count() {
        assert_eq!(
            standing(&[(OWNER, REMOVE_USER, 10), (GUEST, PUT_USER, 11)]),
            Standing::Removed
        );
        assert_eq!(
            standing(&[(OWNER, PUT_USER, 10), (4, REMOVE_USER, 11)]),
            Standing::Member
        );
    }

    #[test]
    fn relay_60_only_the_list_that_the_other_relay_has_signed_counts() {
        let history = [(OWNER, REMOVE_USER, 10), (GUEST, ROOM_MEMBERS, 11)];
        assert_eq!(standing(&history), Standing::Removed);
    }
}
