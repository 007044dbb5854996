//! Decides whether an author may send an event to a room, and what the event changes (RELAY-55, 56).
//!
//! [`evidence`] names the stored events that a decision needs, and [`Request::decide`] makes the decision. Neither does
//! I/O or reads a clock. Comments name NIP-29's events by their kinds: 9000 adds a member, 9001 removes one, 9002 edits
//! the metadata, and 9009 creates an invite.
//!
//! A *room* is what NIP-29 calls a group. An accepted event results in *edits* of the rooms' state, or in none if it is
//! an ordinary message. `ROOM_CONTROL` has the kinds that change a room, and `ROOM_LISTS` those in which the relay
//! describes one. Rooms form a tree of parents and subgroups.
//!
//! A *key* is a user's public key. `room.people` has each present and former member, with a *standing* (member, left or
//! removed) and *roles* (names such as `admin`). These two give the key's *rank*, on which its permissions depend:
//! stranger, member, moderator or admin, in ascending order. An *operator* is an admin of the whole relay.
//!
//! A *notice* is a 9000 or 9001. Clients learn a key's membership from the newest notice about it, and the key's
//! `dated` is the date of that notice.
//!
//! `room.about` has the room's metadata and its place in the tree. Flags in the metadata limit the room to members: for
//! reading (*private*), for writing (*restricted*), and for seeing that it exists (*hidden*). Joining a *closed* room
//! needs an invite code. `room.erased` has the events that moderators have deleted. A room is *damaged*, and refuses
//! everybody, if a stored change of it may be lost.

use std::{
    collections::{BTreeMap, HashSet},
    iter::successors,
    sync::Arc,
};

use esker_events_api::audience::held::HELD;
use esker_nostr::{Event, EventFields, EventId, Filter, PublicKey};

use super::{
    Edit, Edits, Flag, Lookup, Rank, Room, Standing,
    room::{ADMIN, Description, Participant},
    room_of,
};
use crate::{
    community::lists::Tags,
    kinds::{
        CREATE_INVITE, CREATE_ROOM, DELETE_EVENT, DELETE_ROOM, EDIT_METADATA, JOIN_ROOM, LEAVE_ROOM,
        PUT_USER, REMOVE_USER, REPORT, ROOM_CONTROL, ROOM_CREATORS, ROOM_LISTS, SET_PINS, ZAP_RECEIPT,
    },
    reason::PrefixedReason,
    settings::DAY,
    tags::{owned, values},
    text::duration,
};

/// The maximum age in seconds of an event that changes a room.
const CONTROL_AGE: i64 = 600;
/// The most bytes of a room's id, and of an event that changes a room. Every node keeps these in memory.
pub(super) const ID_BYTES: usize = 256;
const CONTROL_BYTES: usize = 64 << 10;
// The store files a reply that waits for its parent under the pseudo-room `HELD`.
const _: () = assert!(HELD.len() > ID_BYTES, "no room may have the id of held replies");
/// The most keys that a room remembers, and its most open invites.
const PEOPLE_MAX: usize = 100_000;
const INVITES_MAX: usize = 1000;
/// The most requests to join that a closed room keeps in a day.
const REQUESTS_MAX: usize = 100;
/// Confirms that a private room is to become public. An admin whose client cannot send the tag `public` adds this text
/// to the room's name.
const CONFIRMATION: &str = "[public]";
/// The tags of a 9002 that do not become metadata. The relay copies the metadata into an event of its own, which must
/// neither expire (`expiration`) nor be protected (`-`).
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
const NO_ROOM: &str = "there is no such group here, or it is not open to you";

const DAMAGED: &str =
    "this group is closed because its state is damaged; the relay's operator must run `esker check`";

/// An event for a room, with everything that the decision depends on.
pub(crate) struct Request<'r> {
    pub(crate) event: &'r Event,
    /// Finds the current state of a room by its id.
    pub(crate) rooms: Lookup<'r>,
    /// True if the author is an admin of the relay, and so of every room.
    pub(crate) is_operator: bool,
    /// True if a 9002 must say `public` to remove a room's flag `private`.
    pub(crate) keeps_private: bool,
    /// The maximum age in seconds of an event that does not change the room, or 0 for no limit.
    pub(crate) max_age: u32,
    /// The stored events that [`evidence`] asks for.
    pub(crate) targets: &'r [Arc<Event>],
    pub(crate) now: i64,
}

/// The filters for the stored events that the decision about an event depends on.
pub(super) fn evidence(event: &Event, id: &str, room: &Room, now: i64) -> Vec<Filter> {
    let author = event.pubkey();
    let in_room = Filter::default().tag('h', [id]);

    match event.kind() {
        // The events to delete, whose rooms and authors `erase` checks.
        DELETE_EVENT => vec![Filter::default().ids(values(event, "e").filter_map(EventId::from_hex))],
        // At the limit, `invite` needs to know which invites are still stored, so that it can drop the others.
        CREATE_INVITE if room.invites.size() >= INVITES_MAX => {
            vec![Filter::default().ids(room.invites.keys().copied())]
        }
        // If a member asks to join again, `join` checks whether the newest notice about them is a 9000.
        JOIN_ROOM if room.rank(&author) > Rank::Stranger => {
            let notices = in_room.kinds([PUT_USER, REMOVE_USER]);
            vec![notices.tag('p', [author.to_string()]).limit(1)]
        }
        // A closed room needs the invite, and the requests that already wait.
        JOIN_ROOM if room.is(Flag::Closed) => {
            let named: HashSet<_> = values(event, "code").collect();
            let invites = room
                .invites
                .iter()
                .filter(|(_, code)| named.contains(code.as_str()));
            let requests = in_room.kinds([JOIN_ROOM]).since(now.saturating_sub(DAY));
            vec![
                Filter::default().ids(invites.map(|(id, _)| *id)),
                requests.clone().authors([author]).limit(1),
                // Some of these requests are already answered, so more than the limit are read.
                requests.limit(2 * REQUESTS_MAX as u64),
            ]
        }
        _ => Vec::new(),
    }
}

impl Request<'_> {
    /// Returns the edits that storing the event makes, or the reason for refusing it.
    ///
    /// A request to join that makes no edit waits for a moderator. The caller checks whether the author may
    /// create rooms.
    pub(crate) fn decide(&self) -> Result<Edits, PrefixedReason> {
        let id = self.check_form()?;
        match ((self.rooms)(id), self.event.kind()) {
            (None, CREATE_ROOM) => {
                let room = Room::default();
                let mut edits = self.describe(id, &room)?;
                let creator = self.person(&room, self.event.pubkey(), Standing::Member, vec![ADMIN.into()]);
                edits.push((id.to_owned(), creator));
                Ok(edits)
            }
            (Some(room), _) if room.is_damaged => Err(PrefixedReason::error(DAMAGED)),
            (_, CREATE_ROOM) => Err(PrefixedReason::duplicate(Self::TAKEN)),
            // Any more specific refusal would tell a stranger that a hidden room exists.
            (Some(room), _) if !room.about.is_deleted => self.decide_in(id, &room).map_err(|reason| {
                let is_stranger = self.rank(&room) == Rank::Stranger;
                if is_stranger && room.is(Flag::Hidden) {
                    PrefixedReason::restricted(NO_ROOM)
                } else {
                    reason
                }
            }),
            _ => Err(PrefixedReason::restricted(NO_ROOM)),
        }
    }

    /// The refusal of a room's id that is in use. The client Flotilla ignores this refusal, because its text has the
    /// word `already`.
    pub(crate) const TAKEN: &'static str = "a group with this id already exists";

    /// The refusal that callers give when rooms are turned off in the configuration.
    pub(super) const SWITCHED_OFF: &'static str = "this relay no longer hosts groups";

    /// The answer to a request to join that is stored for the moderators. NIP-29 demands a refusal.
    pub(crate) fn pending(request: &Event) -> PrefixedReason {
        PrefixedReason::restricted(if values(request, "code").any(|code| !code.is_empty()) {
            "this invite code is not valid, and the group is closed; your request is pending until a moderator adds you"
        } else {
            "this group is closed; your request is pending until a moderator adds you or gives you an invite code"
        })
    }

    /// Checks the event's kind, `h` tags, age and size, and returns the id of its room.
    fn check_form(&self) -> Result<&str, PrefixedReason> {
        let event = self.event;
        let kind = event.kind();
        if ROOM_LISTS.contains(&kind) || kind == ROOM_CREATORS {
            let detail = format!("only the relay signs events of kind {kind}");
            return Err(PrefixedReason::blocked(detail));
        }

        let Some(id) = room_of(event).filter(|id| (1..=ID_BYTES).contains(&id.len())) else {
            let detail = format!("the `h` tag must have a group's id of 1 to {ID_BYTES} bytes");
            return Err(PrefixedReason::invalid(detail));
        };
        if values(event, "h").any(|other| other != id) {
            return Err(PrefixedReason::invalid("an event can belong to only one group"));
        }

        let is_control = ROOM_CONTROL.contains(&kind);
        let age = self.now.saturating_sub(event.created_at());
        let max_age = if is_control {
            CONTROL_AGE
        } else {
            i64::from(self.max_age)
        };
        if max_age > 0 && age > max_age {
            let subject = if is_control {
                "changes to a group"
            } else {
                "events for a group"
            };
            return Err(PrefixedReason::invalid(format!(
                "this event is dated {} ago, and this relay refuses {subject} that are more than {} old",
                duration(age),
                duration(max_age)
            )));
        }

        if is_control && event.json().len() > CONTROL_BYTES {
            let detail = format!("an event that changes a group may have {CONTROL_BYTES} bytes");
            return Err(PrefixedReason::invalid(detail));
        }
        Ok(id)
    }

    /// The rank of the event's author in `room`.
    fn rank(&self, room: &Room) -> Rank {
        if self.is_operator {
            Rank::Admin
        } else {
            room.rank(&self.event.pubkey())
        }
    }

    /// Decides about an event for a room that exists and is intact.
    fn decide_in(&self, id: &str, room: &Room) -> Result<Edits, PrefixedReason> {
        let event = self.event;
        let kind = event.kind();
        // The rank that the event needs, and the end of the refusal's text for an author who lacks it.
        let (needed, who) = match kind {
            PUT_USER | REMOVE_USER | DELETE_EVENT | CREATE_INVITE => {
                (Rank::Moderator, "admins and moderators may do this")
            }
            EDIT_METADATA | DELETE_ROOM | SET_PINS => (Rank::Admin, "admins may do this"),
            // Without an `h` tag, a zap receipt or report has inherited the room from the event that it names. Anybody
            // who knows that event's id may send one.
            ZAP_RECEIPT | REPORT if values(event, "h").next().is_none() => (Rank::Stranger, ""),
            // A member's wallet signs the receipt, and wallets are not members.
            ZAP_RECEIPT
                if values(event, "p")
                    .filter_map(PublicKey::from_hex)
                    .any(|key| room.rank(&key) > Rank::Stranger) =>
            {
                (Rank::Stranger, "")
            }
            // Requests to join or leave need no rank, and neither does a message to an unrestricted room. Unknown kinds
            // of `ROOM_CONTROL` are refused below.
            _ if ROOM_CONTROL.contains(&kind) || !room.is(Flag::Restricted) => (Rank::Stranger, ""),
            _ => (Rank::Member, "members may write"),
        };

        if self.rank(room) < needed {
            return Err(PrefixedReason::restricted(format!("in this group, only {who}")));
        }
        if room.erased.contains(&event.id()) {
            return Err(PrefixedReason::blocked("a moderator has deleted this event"));
        }

        let edits = match kind {
            EDIT_METADATA => return self.describe(id, room),
            DELETE_ROOM => return Ok(self.delete(id, room)),
            PUT_USER | REMOVE_USER => self.put_or_remove(room)?,
            JOIN_ROOM => Vec::from_iter(self.join(room)?),
            LEAVE_ROOM => vec![self.leave(room)?],
            DELETE_EVENT => self.erase(id, room)?,
            CREATE_INVITE => self.invite(room)?,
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
                let detail = format!("this relay does not know kind {kind} as a change of a group");
                return Err(PrefixedReason::invalid(detail));
            }
            _ => return self.post(room).map(|()| Vec::new()),
        };
        Ok(edits.into_iter().map(|edit| (id.to_owned(), edit)).collect())
    }

    /// Checks an ordinary event, which changes nothing in the room.
    fn post(&self, room: &Room) -> Result<(), PrefixedReason> {
        if !self.is_operator && room.has_removed(&self.event.pubkey()) {
            return Err(PrefixedReason::restricted("you were removed from this group"));
        }

        let kind = self.event.kind();
        // If the metadata has `supported_kinds` tags, only those kinds are accepted, besides zap receipts and
        // reports.
        let mut lists = room
            .about
            .metadata
            .iter()
            .filter(|tag| tag[0] == "supported_kinds")
            .peekable();
        if matches!(kind, ZAP_RECEIPT | REPORT)
            || lists.peek().is_none()
            || lists.any(|tag| tag[1..].contains(&kind.to_string()))
        {
            return Ok(());
        }
        let detail = format!("this group does not take events of kind {kind}");
        Err(PrefixedReason::blocked(detail))
    }

    /// Returns the edit that sets a key's standing and roles.
    ///
    /// Its date must be later than that of the key's previous notice. If the event is a notice with such a date,
    /// that date is used. Otherwise, the edit gets a new date, with which the relay signs a notice itself.
    fn person(&self, room: &Room, key: PublicKey, standing: Standing, roles: Vec<String>) -> Edit {
        // Without a previous notice, -1 lets any date from 0 on count as later.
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
                ended: None,
            },
        )
    }

    /// Returns the edits of a 9000 or 9001, each of whose `p` tags has a key, followed by its new roles.
    fn put_or_remove(&self, room: &Room) -> Result<Vec<Edit>, PrefixedReason> {
        let puts = self.event.kind() == PUT_USER;
        let mut named = BTreeMap::new();
        for tag in self.event.tags().filter(|tag| tag.name() == "p") {
            let Some(key) = tag.value().and_then(PublicKey::from_hex) else {
                return Err(PrefixedReason::invalid(
                    "a `p` tag must have a public key in hexadecimal",
                ));
            };
            let roles = tag.elements().skip(2).filter(|role| puts && !role.is_empty());
            named.insert(key, roles.map(str::to_owned).collect::<Vec<_>>());
        }
        if named.is_empty() {
            return Err(PrefixedReason::invalid("name a member in a `p` tag"));
        }

        // A key involves a role if the event gives it one, or if it ranks above a member already.
        let has_role =
            |(key, roles): (&PublicKey, &Vec<String>)| !roles.is_empty() || room.rank(key) > Rank::Member;
        if self.rank(room) < Rank::Admin && named.iter().any(has_role) {
            return Err(PrefixedReason::restricted(
                "only admins may give roles, or change those who have one",
            ));
        }
        // The event replaces the roles of every named key. Unless it makes one of them an admin, another admin must
        // remain.
        if !named.values().flatten().any(|role| role == ADMIN) {
            keep_an_admin(room, |key| named.contains_key(key))?;
        }
        let newcomers = named.keys().filter(|key| !room.people.contains_key(key));
        check_capacity(room, newcomers.count())?;

        let standing = if puts { Standing::Member } else { Standing::Removed };
        Ok(named
            .into_iter()
            .map(|(key, roles)| self.person(room, key, standing, roles))
            .collect())
    }

    /// Returns the edit that admits the author, or `None` if the request waits for a moderator.
    fn join(&self, room: &Room) -> Result<Option<Edit>, PrefixedReason> {
        let key = self.event.pubkey();
        // For a stranger, `targets` has the invites with the request's code, and recent requests to join. `code_of`
        // accepts only an invite that is still in force.
        let is_invited = self
            .targets
            .iter()
            .any(|target| room.code_of(&**target).is_some());

        let known = room.people.get(&key);
        match known.map(|person| (person.standing, &person.roles)) {
            Some((Standing::Member, roles)) => {
                // For a member, `targets` has the newest notice about them. Unless that is a 9000, the client takes its
                // user for a stranger. An edit that only renews the date makes the relay sign a new one.
                let newest = self.targets.iter().max_by_key(|notice| notice.created_at());
                if newest.is_some_and(|notice| notice.kind() == PUT_USER) {
                    return Err(PrefixedReason::duplicate("you are already a member"));
                }
                return Ok(Some(self.person(room, key, Standing::Member, roles.clone())));
            }
            // An admin of the relay may always join.
            _ if self.is_operator => {}
            Some((Standing::Removed, _)) => {
                return Err(PrefixedReason::restricted(
                    "you were removed from this group; only a moderator can add you again",
                ));
            }
            _ if room.is(Flag::Closed) && !is_invited => return self.keep_request(room).map(|()| None),
            known => check_capacity(room, usize::from(known.is_none()))?,
        }
        Ok(Some(self.person(room, key, Standing::Member, Vec::new())))
    }

    /// Returns `Ok` if a request to join a closed room is to be stored for the moderators. It is refused if too many
    /// requests wait, or if one of its author does. A hidden room stores none, because that would show that the room
    /// exists.
    fn keep_request(&self, room: &Room) -> Result<(), PrefixedReason> {
        // A request waits unless its author's membership has changed since.
        let is_waiting = |request: &&Arc<Event>| {
            let person = room.people.get(&request.pubkey());
            person.is_none_or(|person| person.dated < request.created_at())
        };
        let mut waiting = self.targets.iter().filter(is_waiting);

        if room.is(Flag::Hidden) || waiting.clone().count() >= REQUESTS_MAX {
            return Err(PrefixedReason::restricted(
                "this group is closed, and your request is not kept; join with a valid invite code",
            ));
        }
        if waiting.any(|request| request.pubkey() == self.event.pubkey()) {
            return Err(Self::pending(self.event));
        }
        Ok(())
    }

    fn leave(&self, room: &Room) -> Result<Edit, PrefixedReason> {
        let key = self.event.pubkey();
        if room.rank(&key) == Rank::Stranger {
            return Err(PrefixedReason::duplicate("you are already not a member"));
        }
        keep_an_admin(room, |other| *other == key)?;
        Ok(self.person(room, key, Standing::Left, Vec::new()))
    }

    /// Returns the edits of a 9009: the new invite, and at the limit the removal of those that are no longer in force.
    fn invite(&self, room: &Room) -> Result<Vec<Edit>, PrefixedReason> {
        let Some(code) = values(self.event, "code").find(|code| (1..=ID_BYTES).contains(&code.len())) else {
            let detail = format!("an invite needs a `code` tag of 1 to {ID_BYTES} bytes");
            return Err(PrefixedReason::invalid(detail));
        };

        let mut edits = Vec::new();
        // At the limit, the invites that have expired or were withdrawn make way.
        if room.invites.size() >= INVITES_MAX {
            let in_force = self
                .targets
                .iter()
                .filter(|target| room.code_of(&***target).is_some());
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

    /// Returns the edits with which a moderator deletes events of the room.
    fn erase(&self, id: &str, room: &Room) -> Result<Vec<Edit>, PrefixedReason> {
        let mut edits = Vec::new();
        for named in values(self.event, "e") {
            let is_target = |target: &&Arc<Event>| {
                Some(target.id()) == EventId::from_hex(named) && room_of(target) == Some(id)
            };
            // An event that is not stored can still be named if it is erased already, or if it is an invite, which the
            // room remembers even after its 9009 is gone.
            let is_known = |id: EventId| room.erased.contains(&id) || room.invites.contains_key(&id);
            match self.targets.iter().find(is_target) {
                // A moderator may not delete another author's event if that author has a role, or if it is a
                // notice.
                Some(target)
                    if self.rank(room) < Rank::Admin
                        && target.pubkey() != self.event.pubkey()
                        && (room.rank(&target.pubkey()) > Rank::Member
                            || matches!(target.kind(), PUT_USER | REMOVE_USER)) =>
                {
                    return Err(PrefixedReason::restricted(
                        "only admins may delete the events of those who have a role",
                    ));
                }
                None if !EventId::from_hex(named).is_some_and(is_known) => {
                    return Err(PrefixedReason::invalid("this group has no such event"));
                }
                _ => edits.push(Edit::Erase(named.to_owned())),
            }
        }

        if edits.is_empty() {
            return Err(PrefixedReason::invalid("name an event in an `e` tag"));
        }
        Ok(edits)
    }

    /// Returns the edits of a 9002, or of the event that creates a room. They replace the room's metadata, and move the
    /// room if the event names another parent.
    fn describe(&self, id: &str, room: &Room) -> Result<Edits, PrefixedReason> {
        let has = |name| self.event.tags().any(|tag| tag.name() == name);
        let mut metadata = metadata(self.event);
        // A 9002 replaces all metadata, so omitting `private` would publish the room's history by accident.
        let is_guarded = self.keeps_private && room.is(Flag::Private);
        let is_confirmed = is_guarded && take_confirmation(room, &mut metadata);

        if is_guarded && !has("private") && !has("public") && !is_confirmed {
            return Err(PrefixedReason::restricted(format!(
                "this edit would make the group's history public; keep the group private, or confirm by adding \
                 {CONFIRMATION} to its name, which the relay removes again"
            )));
        }

        // The `child` tags may only reorder the visible subgroups. A subgroup joins or leaves by its own `parent` tag.
        let children: Vec<_> = values(self.event, "child").map(str::to_owned).collect();
        let subgroups = &room.about.children;
        if children.len() != subgroups.len() || !subgroups.iter().all(|child| children.contains(child)) {
            return Err(PrefixedReason::invalid(
                "the `child` tags must name each of the group's subgroups once",
            ));
        }

        let mut parents = values(self.event, "parent").filter(|parent| !parent.is_empty());
        let parent = parents.next();
        if parents.next().is_some() {
            return Err(PrefixedReason::invalid("a group can have only one parent"));
        }

        let about = Description {
            metadata,
            parent: parent.map(str::to_owned),
            children,
            ..room.about.clone()
        };
        let mut edits = vec![(id.to_owned(), Edit::About(about))];
        let moves = parent != room.about.parent.as_deref();
        if moves {
            edits.extend(self.leave_parent(id, room));
            parent.map_or(Ok(()), |parent| self.check_parent(id, parent))?;
        }

        let is_hidden = has("hidden");

        // The metadata of a visible subgroup would name its hidden parent. So a hidden room may have no visible
        // subgroups, and a visible room no hidden parent.
        let has_hidden_parent = parent
            .and_then(self.rooms)
            .is_some_and(|parent| parent.is(Flag::Hidden));
        if is_hidden && !subgroups.is_empty() || !is_hidden && has_hidden_parent {
            return Err(PrefixedReason::invalid(
                "the subgroups of a hidden group must be hidden too",
            ));
        }

        // A parent keeps its hidden and its visible subgroups apart, so it changes if the room moves in or changes
        // its visibility.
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

    /// Checks that the author may put the room `id` under `parent`, and that no cycle results.
    fn check_parent(&self, id: &str, parent: &str) -> Result<(), PrefixedReason> {
        let room = (self.rooms)(parent).filter(|room| !room.about.is_deleted);
        if room.is_none_or(|room| self.rank(&room) < Rank::Admin) {
            return Err(PrefixedReason::restricted(
                "the parent must be a group of which you are an admin",
            ));
        }

        let mut ancestors = successors(Some(parent.to_owned()), |id| {
            (self.rooms)(id)?.about.parent.clone()
        });
        if ancestors.any(|ancestor| ancestor == id) {
            return Err(PrefixedReason::invalid("a group cannot be its own ancestor"));
        }
        Ok(())
    }

    /// Returns the edit that changes the description of the room `id`, or `None` if there is no such room.
    fn edit_about(&self, id: &str, edit: impl FnOnce(&mut Description)) -> Option<(String, Edit)> {
        let mut about = (self.rooms)(id)?.about.clone();
        edit(&mut about);
        Some((id.to_owned(), Edit::About(about)))
    }

    /// Returns the edit that takes the room `id` out of its current parent's subgroups, if it has a parent.
    fn leave_parent(&self, id: &str, room: &Room) -> Option<(String, Edit)> {
        self.edit_about(room.about.parent.as_ref()?, |about| about.forget_child(id))
    }

    /// Returns the edits that delete a room. The room keeps its id, flags and members, because they decide who may
    /// learn of the deletion.
    fn delete(&self, id: &str, room: &Room) -> Edits {
        let flags = room
            .about
            .metadata
            .iter()
            .filter(|tag| Flag::NAMES.contains(&&*tag[0]));
        let about = Description {
            metadata: flags.cloned().collect(),
            is_deleted: true,
            deleted_at: Some(self.now),
            // The number of earlier deletions that were undone.
            undeletions: room.about.undeletions,
            // A deleted room still counts towards the limit on rooms, unless an operator has deleted it.
            has_freed_place: self.is_operator,
            ..Description::default()
        };

        // Its subgroups stay, without a parent.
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

/// Removes [`CONFIRMATION`] from the new name of a room, and returns whether the name had it. An occurrence
/// that the old name has too does not count.
fn take_confirmation(room: &Room, metadata: &mut Tags) -> bool {
    let count = |name: &str| name.to_ascii_lowercase().matches(CONFIRMATION).count();
    let name = metadata
        .iter_mut()
        .find(|tag| tag[0] == "name")
        .and_then(|tag| tag.get_mut(1));
    let Some(name) = name.filter(|name| count(name) > room.text("name").map_or(0, count)) else {
        return false;
    };

    // Removing one occurrence can join the letters of another, so the name is rebuilt letter by letter.
    let mut rest = String::new();
    for letter in name.chars() {
        rest.push(letter);
        let start = rest.len().saturating_sub(CONFIRMATION.len());
        if rest.as_bytes()[start..].eq_ignore_ascii_case(CONFIRMATION.as_bytes()) {
            rest.truncate(start);
        }
    }
    *name = rest.trim().into();
    true
}

/// Fails if every admin is among those who lose their roles.
fn keep_an_admin(room: &Room, loses_roles: impl Fn(&PublicKey) -> bool) -> Result<(), PrefixedReason> {
    let mut admins = room.admins().peekable();
    if admins.peek().is_some() && admins.all(loses_roles) {
        return Err(PrefixedReason::restricted(
            "the last admin must stay; appoint another one first, or delete the group",
        ));
    }
    Ok(())
}

/// Fails if the room cannot remember `newcomers` more keys.
fn check_capacity(room: &Room, newcomers: usize) -> Result<(), PrefixedReason> {
    if newcomers > 0 && room.people.size() + newcomers > PEOPLE_MAX {
        let detail = format!("a group may have {PEOPLE_MAX} present and former members");
        return Err(PrefixedReason::blocked(detail));
    }
    Ok(())
}
