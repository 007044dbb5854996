//! Decides whether an author may send an event to a room, and what the event changes (RELAY-55, 56).
//!
//! [`evidence_filters`] names the stored events that a decision needs, and [`RoomRequest::decide`] makes the decision.
//! Neither does I/O or reads a clock. The author needs a [`Rank`] that depends on the event's kind and the room's
//! [`Flag`]s. A *control* event, whose kind is in [`ROOM_CONTROL`], results in [`Edit`]s. An ordinary message has none.
//!
//! `membership.rs` has the rules for joining, leaving, roles and invites, and `description.rs` those for a room's
//! metadata, subgroups and deletion.

mod description;
mod membership;

use std::{collections::HashSet, sync::Arc};

use esker_events_api::audience::held::HELD;
use esker_nostr::{Event, EventFields, EventId, Filter, PublicKey};

use super::{
    Edit, Edits, Flag, Lookup, Rank, Room, Standing,
    room::{ADMIN, Description},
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

/// The maximum age of an event that changes a room.
const CONTROL_MAX_AGE_SECS: i64 = 600;
/// The most bytes of a room's id, and of an event that changes a room. Every node keeps these in memory.
pub(super) const ID_BYTES: usize = 256;
const CONTROL_BYTES: usize = 64 << 10;
// The store files a reply that waits for its parent under the pseudo-room `HELD`.
const _: () = assert!(HELD.len() > ID_BYTES, "no room may have the id of held replies");
/// The most keys that a room remembers, and its most open invites.
const PEOPLE_MAX: usize = 100_000;
const INVITES_MAX: usize = 1000;
const DAILY_JOIN_REQUESTS_MAX: usize = 100;
/// The tags of an `EDIT_METADATA` that do not become metadata. The relay copies the metadata into an event of its own,
/// which must neither expire (`expiration`) nor be protected (`-`).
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
pub(crate) struct RoomRequest<'r> {
    pub(crate) event: &'r Event,
    /// Finds a room by its id.
    pub(crate) rooms: Lookup<'r>,
    pub(crate) is_relay_admin: bool,
    /// True if an edit must say `public` to remove a room's flag `private`.
    pub(crate) keeps_private: bool,
    /// The maximum age of an event that does not change the room, or 0 for no limit.
    pub(crate) max_age_secs: u32,
    /// The stored events that [`evidence_filters`] asks for.
    pub(crate) evidence: &'r [Arc<Event>],
    pub(crate) now: i64,
}

/// The filters for the stored events that the decision about an event depends on.
pub(super) fn evidence_filters(event: &Event, id: &str, room: &Room, now: i64) -> Vec<Filter> {
    let author = event.pubkey();
    let in_room = Filter::default().tag('h', [id]);

    match event.kind() {
        // The events to delete, whose rooms and authors `delete_events` checks.
        DELETE_EVENT => vec![Filter::default().ids(values(event, "e").filter_map(EventId::from_hex))],
        // At the limit, `invite` drops the invites that are no longer stored.
        CREATE_INVITE if room.invites.size() >= INVITES_MAX => {
            vec![Filter::default().ids(room.invites.keys().copied())]
        }
        // A member who asks again may need a new notice.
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
                requests.limit(2 * DAILY_JOIN_REQUESTS_MAX as u64),
            ]
        }
        _ => Vec::new(),
    }
}

impl RoomRequest<'_> {
    /// Returns the edits that storing the event makes, or the reason for refusing it.
    ///
    /// A request to join that makes no edit waits for a moderator. The caller checks whether the author may
    /// create rooms.
    pub(crate) fn decide(&self) -> Result<Edits, PrefixedReason> {
        let id = self.check_form()?;
        match ((self.rooms)(id), self.event.kind()) {
            (None, CREATE_ROOM) => {
                let room = Room::default();
                let mut edits = self.edit_description(id, &room)?;
                let creator =
                    self.membership_edit(&room, self.event.pubkey(), Standing::Member, vec![ADMIN.into()]);
                edits.push((id.to_owned(), creator));
                Ok(edits)
            }
            (Some(room), _) if room.is_damaged => Err(PrefixedReason::error(DAMAGED)),
            (_, CREATE_ROOM) => Err(PrefixedReason::duplicate(Self::TAKEN)),
            // Any more specific refusal would tell a stranger that a hidden room exists.
            (Some(room), _) if !room.about.is_deleted => self.decide_in(id, &room).map_err(|reason| {
                let is_stranger = self.author_rank(&room) == Rank::Stranger;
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
        self.check_age(is_control)?;
        if is_control && event.json().len() > CONTROL_BYTES {
            let detail = format!("an event that changes a group may have {CONTROL_BYTES} bytes");
            return Err(PrefixedReason::invalid(detail));
        }
        Ok(id)
    }

    fn check_age(&self, is_control: bool) -> Result<(), PrefixedReason> {
        let age = self.now.saturating_sub(self.event.created_at());
        let max_age_secs = if is_control {
            CONTROL_MAX_AGE_SECS
        } else {
            i64::from(self.max_age_secs)
        };
        if max_age_secs > 0 && age > max_age_secs {
            let subject = if is_control {
                "changes to a group"
            } else {
                "events for a group"
            };
            return Err(PrefixedReason::invalid(format!(
                "this event is dated {} ago, and this relay refuses {subject} that are more than {} old",
                duration(age),
                duration(max_age_secs)
            )));
        }
        Ok(())
    }

    fn author_rank(&self, room: &Room) -> Rank {
        if self.is_relay_admin {
            Rank::Admin
        } else {
            room.rank(&self.event.pubkey())
        }
    }

    /// Returns the rank that the event's author needs.
    fn required_rank(&self, room: &Room) -> Rank {
        let event = self.event;
        let kind = event.kind();
        let tags_member = || {
            let mut keys = values(event, "p").filter_map(PublicKey::from_hex);
            keys.any(|key| room.rank(&key) > Rank::Stranger)
        };
        match kind {
            PUT_USER | REMOVE_USER | DELETE_EVENT | CREATE_INVITE => Rank::Moderator,
            EDIT_METADATA | DELETE_ROOM | SET_PINS => Rank::Admin,
            // Without an `h` tag, a zap receipt or report has inherited the room from the event that it names. Anybody
            // who knows that event's id may send one.
            ZAP_RECEIPT | REPORT if values(event, "h").next().is_none() => Rank::Stranger,
            // A member's wallet signs the receipt, and wallets are not members.
            ZAP_RECEIPT if tags_member() => Rank::Stranger,
            // Requests to join or leave need no rank, and neither does a message to an unrestricted room. `decide_in`
            // refuses unknown kinds of `ROOM_CONTROL`.
            _ if ROOM_CONTROL.contains(&kind) || !room.is(Flag::Restricted) => Rank::Stranger,
            _ => Rank::Member,
        }
    }

    fn check_rank(&self, room: &Room) -> Result<(), PrefixedReason> {
        let required = self.required_rank(room);
        if self.author_rank(room) >= required {
            return Ok(());
        }
        let who_may = match required {
            Rank::Admin => "admins may do this",
            Rank::Moderator => "admins and moderators may do this",
            Rank::Member | Rank::Stranger => "members may write",
        };
        Err(PrefixedReason::restricted(format!(
            "in this group, only {who_may}"
        )))
    }

    /// Decides about an event for a room that exists and is intact.
    fn decide_in(&self, id: &str, room: &Room) -> Result<Edits, PrefixedReason> {
        let event = self.event;
        let kind = event.kind();
        self.check_rank(room)?;
        if room.deleted_events.contains(&event.id()) {
            return Err(PrefixedReason::blocked("a moderator has deleted this event"));
        }

        let edits = match kind {
            EDIT_METADATA => return self.edit_description(id, room),
            DELETE_ROOM => return Ok(self.delete_room(id, room)),
            PUT_USER | REMOVE_USER => self.put_or_remove(room)?,
            JOIN_ROOM => Vec::from_iter(self.join(room)?),
            LEAVE_ROOM => vec![self.leave(room)?],
            DELETE_EVENT => self.delete_events(id, room)?,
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
            _ => return self.check_message(room).map(|()| Vec::new()),
        };
        Ok(edits.into_iter().map(|edit| (id.to_owned(), edit)).collect())
    }

    /// Checks an ordinary event, which changes nothing in the room.
    fn check_message(&self, room: &Room) -> Result<(), PrefixedReason> {
        if !self.is_relay_admin && room.has_removed(&self.event.pubkey()) {
            return Err(PrefixedReason::restricted("you were removed from this group"));
        }

        let kind = self.event.kind();
        let mut supported_kinds = room
            .about
            .metadata
            .iter()
            .filter(|tag| tag[0] == "supported_kinds")
            .peekable();
        if matches!(kind, ZAP_RECEIPT | REPORT)
            || supported_kinds.peek().is_none()
            || supported_kinds.any(|tag| tag[1..].contains(&kind.to_string()))
        {
            return Ok(());
        }
        let detail = format!("this group does not take events of kind {kind}");
        Err(PrefixedReason::blocked(detail))
    }

    /// Only an admin may delete another author's event if that author has a role, or if it is a notice.
    fn may_delete(&self, room: &Room, target: &Event) -> bool {
        let is_own = target.pubkey() == self.event.pubkey();
        let has_role = room.rank(&target.pubkey()) > Rank::Member;
        let is_notice = matches!(target.kind(), PUT_USER | REMOVE_USER);
        self.author_rank(room) == Rank::Admin || is_own || !(has_role || is_notice)
    }

    /// Returns the edits with which a moderator deletes events of the room.
    fn delete_events(&self, id: &str, room: &Room) -> Result<Vec<Edit>, PrefixedReason> {
        let mut edits = Vec::new();
        for named in values(self.event, "e") {
            let is_target = |target: &&Arc<Event>| {
                Some(target.id()) == EventId::from_hex(named) && room_of(target) == Some(id)
            };
            // An event that is not stored can still be named if it is deleted already, or if it is an invite, which the
            // room remembers even after its event is gone.
            let is_known = |id: EventId| room.deleted_events.contains(&id) || room.invites.contains_key(&id);
            match self.evidence.iter().find(is_target) {
                Some(target) if !self.may_delete(room, target) => {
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
}

/// The tags of an event that describe a room.
pub(super) fn metadata(event: &Event) -> Tags {
    let tags = event
        .tags()
        .filter(|tag| !tag.name().is_empty() && !NOT_METADATA.contains(&tag.name()));
    tags.map(owned).collect()
}
