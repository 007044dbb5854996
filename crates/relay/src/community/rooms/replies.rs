//! Applies a room's rules to *replies*: the comments, reactions, zaps and reports that name an event of the room, their
//! *parent*, but not the room itself (RELAY-117).
//!
//! [`ReplyRules`] makes one of two checks:
//!
//! - [`decide`] checks a reply as if it had named the room of its parents.
//! - [`check_address`] keeps an addressable event from taking other people's public replies with it into a room.
//!
//! This node's [`Rooms`] can lag behind the store. A lookup in the store therefore returns the offset that it has seen,
//! and [`Rooms::catch_up`] brings the rooms up to it.

use std::{fmt, sync::Arc};

use esker_events_api::{
    Address, Error,
    audience::{self, Audiences, ParentLookup, Reach, held},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};

use super::{Flag, RoomRequest, Rooms, room_of};
use crate::{
    counters::Refusal,
    node::{AdmissionError, Node},
    policy::{Answer, OfferedEvent, Policy, Stage, Verdict},
    reason::PrefixedReason,
    settings::{Operator, signers},
};

/// Returns `true` if [`decide`] must check an event. This does not read the store.
pub(super) fn may_be_room_reply(node: &Node, event: &Event) -> bool {
    let rooms = node.part::<Rooms>();
    if kind::is_ephemeral(event.kind()) {
        // An ephemeral event matters only if its parent may be private. The messages of wallets and remote signers are
        // encrypted, and exempt.
        return !signers::is_message(event.kind())
            && rooms.has_private()
            && room_of(event).is_none()
            && parent_tags(event).next().is_some();
    }

    // Another node may just have made the first room. So a reply is also checked if its `k` or `K` tag gives its parent
    // a kind that only rooms use.
    let may_have_rooms =
        rooms.has_records() || rooms.has_assigned_audiences() && held::names_room_kind(event);
    may_have_rooms && audience::is_reply(event)
}

/// Accepts or refuses an event for which [`may_be_room_reply`] is true. `now` is the time at which a client has sent
/// it, or `None` if it comes from another relay.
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

    let parents = ParentLookup::of(audiences, event).await?;
    let rooms = node.part::<Rooms>();
    // The parents have no room if they are public, missing or held.
    let id = match &parents.rooms[..] {
        // A parent was deleted from a room, and the store does not know which room.
        [] if parents.is_deleted => {
            return refuse(PrefixedReason::invalid("the event that this answers was deleted"));
        }
        // The parent has a room's kind, but this node knows of no private room. Accept the reply, but catch up first:
        // if another node has made a private room, the reply may have to be held (RELAY-154).
        [] if !parents.is_held && held::names_room_kind(event) && !rooms.has_private() => {
            return Ok(rooms.catch_up(node, parents.as_of).await?);
        }
        // A client's reply may be held, because its parent is held, or is missing and has a room's kind.
        [] if now.is_some() && (parents.is_held || parents.is_missing && held::names_room_kind(event)) => {
            return Box::pin(check_hold_limit(node, event, parents.as_of)).await;
        }
        [] => return Ok(()),
        [id] => id,
        _ => return refuse(PrefixedReason::invalid("an event can belong to only one group")),
    };

    rooms.catch_up(node, parents.as_of).await?;
    let settings = node.settings();
    if !settings.rules.has_rooms {
        return rooms.get(id).map_or(Ok(()), |_| {
            refuse(PrefixedReason::blocked(RoomRequest::SWITCHED_OFF))
        });
    }

    // `keeps_private` and `evidence` matter only for events that change a room.
    let request = RoomRequest {
        event: &event.with_audience(id, None, false),
        rooms: &|id| rooms.get(id),
        is_relay_admin: settings.is_admin(Operator::Key(event.pubkey())),
        keeps_private: true,
        max_age_secs: settings.rules.room_max_age_secs,
        evidence: &[],
        now: now.unwrap_or(event.created_at()),
    };
    request.decide().map(drop).map_err(|reason| match rooms.get(id) {
        Some(room) if room.is_damaged => AdmissionError::Damaged(reason),
        _ => AdmissionError::Refused(reason),
    })
}

/// The name and value of each tag that names a parent of an ephemeral event: by id (`e`, `E`) or by address (`a`, `A`).
/// A tag with the marker `mention` (NIP-10) names no parent.
fn parent_tags(event: &Event) -> impl Iterator<Item = (char, &str)> {
    event
        .tags()
        .filter(|tag| tag.get(3) != Some("mention"))
        .filter_map(|tag| tag.indexed())
        .filter(|(name, _)| matches!(name, 'e' | 'E' | 'a' | 'A'))
}

/// Returns `true` if an ephemeral event has a private or held parent. An ephemeral event is not stored, so it inherits
/// no room, and everybody would get it (RELAY-195).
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

/// Refuses a reply that would be held, if too many are. Members of any room are exempt (RELAY-154).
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

/// Refuses a version of an addressable event that would move other people's public replies into a room.
///
/// For example, an article is public and has comments, and its author then posts a new version with an `h` tag. The
/// comments name the article by its address, so they would follow it into the room.
async fn check_address(node: &Node, event: &Event, address: Address) -> Result<(), AdmissionError> {
    let Some(audiences) = node.store.audiences() else {
        return Ok(());
    };

    // Read the public version at this address, if there is one, and a bounded sample of the public replies to it.
    let named = address.to_string();
    let version = Filter::default().kinds([address.kind]).authors([address.pubkey]);
    let replies = ['a', 'A'].map(|name| Filter::default().tag(name, [&*named]).limit(100));
    let filters = replies
        .into_iter()
        .chain([version.tag('d', [address.identifier])]);
    let (found, _) = audience::read(audiences, filters.collect(), &Reach::PUBLIC).await?;

    // Another author's reply is affected if a public version exists at the address, or if the reply is older than the
    // new version.
    let was_public = found
        .iter()
        .any(|other| Address::of(other).is_some_and(|own| own.to_string() == named));
    let would_move = |other: &Event| {
        other.pubkey() != event.pubkey()
            && audience::parent_references(other).any(|(_, value)| value == named)
            && (was_public || other.created_at() < event.created_at())
    };
    if found.iter().any(would_move) {
        return Err(AdmissionError::Refused(PrefixedReason::invalid(
            "this event has public comments; to post it in a group, give it a new `d` tag",
        )));
    }
    Ok(())
}

/// The policy that applies these rules to events from clients and from mirrored relays.
///
/// A policy runs before the write turn. That suits replies, because most of them concern no room.
pub(crate) struct ReplyRules(pub(crate) Arc<Node>);

impl fmt::Debug for ReplyRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReplyRules")
    }
}

impl Policy for ReplyRules {
    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        // `client` is `None` for an event from another relay, whose address is not checked.
        let address = offered
            .client
            .and_then(|_| address_in_room(&self.0, offered.event));
        if address.is_none() && !may_be_room_reply(&self.0, offered.event) {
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
