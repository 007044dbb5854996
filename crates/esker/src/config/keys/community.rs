//! The keys of `[members]` and `[rooms]`.

use esker_relay::Rules;

use super::{Key, bool, checks, choice, integer, table, text};

pub(super) fn keys(defaults: &Rules) -> Vec<Key> {
    vec![
        bool(
            "members.enabled",
            defaults.has_members,
            "Let people join with an invite and leave (NIP-43), and publish the list of members to everybody \
             who may read. Members are the allowed authors; set `policy.writers` and `policy.readers` to \
             keep others out.",
        )
        .reloaded(),
        text(
            "members.payments_url",
            "",
            checks::public,
            "The URL of the page where people pay for an invite.",
        )
        .reloaded(),
        table(
            "members.fees",
            "",
            checks::fees,
            "The fees in the information document (NIP-11), such as `{ admission = [{ amount = 21000, unit = \
             \"msats\" }] }`. The relay only announces them.",
        )
        .reloaded(),
        bool(
            "rooms.enabled",
            defaults.has_rooms,
            "Host rooms, which NIP-29 calls groups. Events with an `h` tag are then accepted and served only \
             for the relay's own rooms.",
        )
        .reloaded(),
        choice(
            "rooms.creators",
            "all",
            &["all", "allowed", "operators"],
            "Who may create a room: everybody who may write, the allowed authors, or the operators.",
        )
        .reloaded(),
        integer(
            "rooms.max",
            defaults.rooms_max.try_into().expect("the default is small"),
            (0, 10_000_000),
            "Maximum number of rooms. A deleted room counts until an operator deletes it too.",
        )
        .reloaded(),
        integer(
            "rooms.max_age_secs",
            defaults.room_max_age_secs.into(),
            (0, 31_536_000),
            "Maximum age of an event that a client sends to a room, in seconds. Raise it for clients that \
             queue messages while offline. 0 means no limit. Events that change a room may always be at most \
             ten minutes old.",
        )
        .reloaded(),
        bool(
            "rooms.keep_private",
            defaults.keeps_rooms_private,
            "Refuse an edit that makes a private room public, unless it has the tag `public`. Some clients \
             drop `private` by accident, and others cannot send `public`.",
        )
        .reloaded(),
    ]
}
