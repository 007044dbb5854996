//! Applies a room's rules to *answers*: the replies, reactions, zaps and reports that name an event of the
//! room, but not the room itself (RELAY-117).
//!
//! A *room* is what NIP-29 calls a group. The events that an answer names are its *parents*. The store files an
//! answer under its parent's room, which is called its *audience*. A reply is *held*, so that only its author can
//! read it, while its parent is missing and may belong to a private room. A room is *damaged*, and closed to
//! everybody, if a stored change of it may be lost.
//!
//! `Rooms` is this node's copy of the rooms' state, which can lag behind other nodes. A lookup in the store
//! therefore returns the offset of the change log that it has seen (`as_of`), and `Rooms::catch_up` brings the copy
//! up to that offset.

use std::{fmt, sync::Arc};

use esker_events_api::{
    Address, Error,
    audience::{self, Answered, Audiences, Reach, held},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};

use super::{Flag, Request, Rooms, room_of};
use crate::{
    counters::Refusal,
    node::{AdmissionError, Node},
    policy::{Answer, OfferedEvent, Policy, Stage, Verdict},
    reason::PrefixedReason,
    settings::{Operator, signers},
};

/// True if an event without an `h` tag may belong to a room.
pub(super) fn may_answer(node: &Node, event: &Event) -> bool {
    let rooms = node.part::<Rooms>();
    if kind::is_ephemeral(event.kind()) {
        return !signers::is_message(event.kind())
            && rooms.has_private()
            && room_of(event).is_none()
            && parent_tags(event).next().is_some();
    }

    // Another node may just have made the first room.
    // `has_records` is true once this node knows of a room. Without one, a reply still counts if the store files
    // events by room (`are_assigned`), and the reply's `k` or `K` tag gives its parent a kind that rooms use.
    let may_have_rooms = rooms.has_records() || rooms.are_assigned() && held::names_room_kind(event);
    may_have_rooms && audience::is_reply(event)
}

/// Decides about an event for which [`may_answer`] is true. `now` is its time of arrival, or `None` if it
/// comes from another relay.
pub(super) async fn decide(node: &Node, event: &Event, now: Option<i64>) -> Result<(), AdmissionError> {
    let refuse = |reason: PrefixedReason| Err(AdmissionError::Refused(reason));
    let Some(audiences) = node.store.audiences() else {
        return Ok(());
    };

    if kind::is_ephemeral(event.kind()) {
        if Box::pin(has_private_parent(node, audiences, event)).await? {
            return refuse(PrefixedReason::invalid(
                "an ephemeral reply to a private event needs the group's id in an `h` tag",
            ));
        }
        return Ok(());
    }

    let answered = Answered::by(audiences, event).await?;
    let rooms = node.part::<Rooms>();
    // `answered.rooms` has the rooms of the parents. It is empty if they are public, missing or held.
    let id = match &answered.rooms[..] {
        [] if answered.is_deleted => {
            return refuse(PrefixedReason::invalid("the event that this answers was deleted"));
        }
        // Whether the reply is held depends on private rooms that other nodes may have made (RELAY-154).
        [] if !answered.is_held && held::names_room_kind(event) && !rooms.has_private() => {
            return Ok(rooms.catch_up(node, answered.as_of).await?);
        }
        // A client's reply that may be held counts against a limit.
        [] if now.is_some() && (answered.is_held || answered.is_missing && held::names_room_kind(event)) => {
            return Box::pin(check_hold_limit(node, event, answered.as_of)).await;
        }
        [] => return Ok(()),
        [id] => id,
        _ => return refuse(PrefixedReason::invalid("an event can belong to only one group")),
    };

    rooms.catch_up(node, answered.as_of).await?;
    let settings = node.settings();
    if !settings.rules.has_rooms {
        return rooms
            .get(id)
            .map_or(Ok(()), |_| refuse(PrefixedReason::blocked(Request::SWITCHED_OFF)));
    }

    // Decide as if the answer named the room itself. `keeps_private` and `targets` matter only for events that
    // change a room.
    let request = Request {
        event: &event.with_audience(id, None, false),
        rooms: &|id| rooms.get(id),
        is_operator: settings.is_admin(Operator::Key(event.pubkey())),
        keeps_private: true,
        max_age: settings.rules.room_max_age_secs,
        targets: &[],
        now: now.unwrap_or(event.created_at()),
    };
    request.decide().map(drop).map_err(|reason| match rooms.get(id) {
        Some(room) if room.is_damaged => AdmissionError::Damaged(reason),
        _ => AdmissionError::Refused(reason),
    })
}

/// The tags with the ids and addresses that an ephemeral event answers.
fn parent_tags(event: &Event) -> impl Iterator<Item = (char, &str)> {
    event
        .tags()
        .filter(|tag| tag.get(3) != Some("mention"))
        .filter_map(|tag| tag.indexed())
        .filter(|(name, _)| matches!(name, 'e' | 'E' | 'a' | 'A'))
}

/// Returns `true` if an ephemeral event answers a private or held event. An ephemeral event is not stored, so it
/// inherits no room, and everybody would get it (RELAY-195).
async fn has_private_parent(node: &Node, store: &dyn Audiences, event: &Event) -> Result<bool, Error> {
    let mut ids = Vec::new();
    let mut filters = Vec::new();
    for (name, value) in parent_tags(event) {
        if name.eq_ignore_ascii_case(&'e') {
            ids.extend(EventId::from_hex(value));
        } else if let Some(address) = Address::parse(value) {
            let version = Filter::default().kinds([address.kind]).authors([address.pubkey]);
            filters.push(version.tag('d', [address.identifier]));
        }
    }
    if !ids.is_empty() {
        filters.push(Filter::default().ids(ids.clone()));
    }

    let (parents, as_of) = audience::read(store, filters, &Reach::ALL).await?;
    let removed = if ids.is_empty() {
        Vec::new()
    } else {
        store.of_removed(ids).await?
    };

    let rooms = node.part::<Rooms>();
    rooms.catch_up(node, as_of).await?;
    // An unknown or damaged room counts as private.
    let is_private = |id: &str| {
        rooms
            .get(id)
            .is_none_or(|room| room.is(Flag::Private) || room.is_damaged)
    };
    Ok(parents.iter().any(held::is_held)
        || parents.iter().filter_map(audience::remembered).any(is_private)
        || removed.iter().any(|(_, id)| is_private(id)))
}

/// Refuses a reply that would be held, if many replies are held already and its author is in no room
/// (RELAY-154).
async fn check_hold_limit(node: &Node, event: &Event, as_of: i64) -> Result<(), AdmissionError> {
    let rooms = node.part::<Rooms>();
    rooms.catch_up(node, as_of).await?;
    if rooms.has_member(&event.pubkey()) {
        return Ok(());
    }

    if rooms.held_authors.is_full(&*node.store).await? {
        return Err(AdmissionError::Refused(PrefixedReason::blocked(
            "too many replies already wait for a missing parent; send the parent first",
        )));
    }
    Ok(())
}

/// Returns the address of an addressable event that names a room.
fn address_in_room(node: &Node, event: &Event) -> Option<Address> {
    let is_in_room = node.part::<Rooms>().has_records() && audience::own(event).is_some();
    is_in_room
        .then(|| Address::of(event))?
        .filter(|address| kind::is_addressable(address.kind))
}

/// Refuses a version of an addressable event that would move other people's public answers into a room.
async fn check_address(node: &Node, event: &Event, address: Address) -> Result<(), AdmissionError> {
    let Some(audiences) = node.store.audiences() else {
        return Ok(());
    };

    let named = address.to_string();
    let version = Filter::default().kinds([address.kind]).authors([address.pubkey]);
    let answers = ['a', 'A'].map(|name| Filter::default().tag(name, [&*named]).limit(100));
    let filters = answers
        .into_iter()
        .chain([version.tag('d', [address.identifier])]);
    let (found, _) = audience::read(audiences, filters.collect(), &Reach::PUBLIC).await?;

    // `found` has only public events. Another author's answer is affected if a public version exists at the
    // address, or if the answer is older than the new version.
    let was_public = found
        .iter()
        .any(|other| Address::of(other).is_some_and(|own| own.to_string() == named));
    let is_taken = |other: &Event| {
        other.pubkey() != event.pubkey()
            && audience::parent_references(other).any(|(_, value)| value == named)
            && (was_public || other.created_at() < event.created_at())
    };
    if found.iter().any(is_taken) {
        return Err(AdmissionError::Refused(PrefixedReason::invalid(
            "this event has public comments; to post it in a group, give it a new `d` tag",
        )));
    }
    Ok(())
}

/// The policy that applies these rules to events from clients and from mirrored relays. A policy runs before the
/// write transaction, which suits answers, because most of them concern no room.
pub(crate) struct AnswerRules(pub(crate) Arc<Node>);

impl fmt::Debug for AnswerRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AnswerRules")
    }
}

impl Policy for AnswerRules {
    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let address = offered
            .client
            .and_then(|_| address_in_room(&self.0, offered.event));
        if address.is_none() && !may_answer(&self.0, offered.event) {
            return Answer::ACCEPT;
        }

        let node = Arc::clone(&self.0);
        let event = offered.event.clone();
        let now = offered.client.map(|_| offered.now);
        Answer::Pending(Box::pin(async move {
            let decided = match address {
                Some(address) => check_address(&node, &event, address).await,
                None => decide(&node, &event, now).await,
            };
            match decided {
                Ok(()) => Verdict::Accept,
                Err(AdmissionError::Store(error)) => {
                    Verdict::refuse(Refusal::Policy, PrefixedReason::failure(&error))
                }
                Err(error) => Verdict::refuse(Refusal::Policy, error.to_string()),
            }
        }))
    }
}
