//! The numbers of the event kinds for lists, for reports, for rooms and for the relay's members (NIP-43).

use std::ops::RangeInclusive;

use esker_nostr::{Filter, Reader, SortedList, kind};

/// The list of muted keys, words and threads (NIP-51).
pub(crate) const MUTE_LIST: u16 = 10_000;
/// The list of relays for private messages (NIP-17).
pub(crate) const MESSAGE_RELAYS: u16 = 10_050;
/// A named set of people (NIP-51).
pub(crate) const FOLLOW_SET: u16 = 30_000;
/// A user's profile, and the lists of follows, mutes and relays.
pub(crate) const PROFILE_AND_LISTS: [u16; 5] = [
    kind::METADATA,
    kind::CONTACTS,
    MUTE_LIST,
    kind::RELAY_LIST,
    MESSAGE_RELAYS,
];

/// A report (NIP-56).
pub(crate) const REPORT: u16 = 1984;
/// A payment in Cashu tokens (NIP-61).
pub(crate) const NUTZAP: u16 = 9321;
/// The request for a zap (NIP-57), which the payer signs.
pub(crate) const ZAP_REQUEST: u16 = 9734;
/// The receipt of a zap (NIP-57), which the recipient's wallet signs.
pub(crate) const ZAP_RECEIPT: u16 = 9735;

// The events with which clients manage, join and leave a room (NIP-29).
pub(crate) const PUT_USER: u16 = 9000;
pub(crate) const REMOVE_USER: u16 = 9001;
pub(crate) const EDIT_METADATA: u16 = 9002;
pub(crate) const DELETE_EVENT: u16 = 9005;
pub(crate) const CREATE_ROOM: u16 = 9007;
pub(crate) const DELETE_ROOM: u16 = 9008;
pub(crate) const CREATE_INVITE: u16 = 9009;
pub(crate) const SET_PINS: u16 = 9010;
pub(crate) const JOIN_ROOM: u16 = 9021;
pub(crate) const LEAVE_ROOM: u16 = 9022;
/// The kinds that change a room.
pub(crate) const ROOM_CONTROL: RangeInclusive<u16> = PUT_USER..=LEAVE_ROOM;
/// The kind in which Esker records each change of its rooms. No client gets it or may send it.
pub const ROOM_RECORD: u16 = 9029;

// The events in which the relay describes a room (NIP-29).
pub(crate) const ROOM_METADATA: u16 = 39000;
pub(crate) const ROOM_ADMINS: u16 = 39001;
pub(crate) const ROOM_MEMBERS: u16 = 39002;
pub(crate) const ROOM_ROLES: u16 = 39003;
pub(crate) const ROOM_PINS: u16 = 39005;
/// The kinds that a relay signs about a room.
pub(crate) const ROOM_LISTS: RangeInclusive<u16> = ROOM_METADATA..=ROOM_PINS;
/// The keys to which clients offer to create a room (nips#2076).
pub(crate) const ROOM_CREATORS: u16 = 19004;

// Membership of the relay itself (NIP-43). Clients send `JOIN` and `LEAVE`, and the relay signs the other kinds.
pub(crate) const MEMBER_ADDED: u16 = 8000;
pub(crate) const MEMBER_REMOVED: u16 = 8001;
pub(crate) const MEMBERS: u16 = 13534;
pub(crate) const JOIN: u16 = 28934;
pub(crate) const INVITE: u16 = 28935;
pub(crate) const LEAVE: u16 = 28936;
pub(crate) const ROLE: u16 = 33534;

/// Returns `true` for a *list*: a replaceable event in which the relay describes its members or a room.
pub(crate) fn is_list(kind: u16) -> bool {
    ROOM_LISTS.contains(&kind) || matches!(kind, ROOM_CREATORS | MEMBERS | ROLE)
}

/// Returns a filter that matches the same events, except for the records of rooms.
pub fn without_records(filter: Filter) -> Filter {
    without_kinds(filter, &[ROOM_RECORD])
}

/// Returns a filter that matches the same events, except for those of these kinds.
pub fn without_kinds(mut filter: Filter, kinds: &[u16]) -> Filter {
    // A filter returns events of a private kind only to its reader's keys. This reader has none.
    let earlier = filter
        .reader
        .iter()
        .flat_map(|reader| reader.private_kinds.iter());
    filter.reader = Some(Reader {
        private_kinds: earlier.chain(kinds).copied().collect(),
        keys: SortedList::default(),
    });
    filter
}
