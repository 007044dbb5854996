//! The keys of `[members]` and `[rooms]`.

use esker_relay::Rules;
use serde::Deserialize;

use super::{bool, checks, choice, fields, integer, section, table, text};

section! {
    /// `[members]`
    struct Members(prefix = "members.", rules: Rules) {
        /// Let people join with an invite and leave (NIP-43), and publish the list of members to everybody
        /// who may read. Members are the allowed authors; set `policy.writers` and `policy.readers` to keep
        /// others out.
        enabled: bool = bool(rules.has_members).reloaded() => rules.has_members;

        /// The URL of the page where people pay for an invite.
        #[serde(deserialize_with = "fields::optional")]
        payments_url: Option<String> = text("", checks::public).reloaded();

        /// The fees in the information document (NIP-11), such as `{ admission = [{ amount = 21000, unit =
        /// "msats" }] }`. The relay only announces them.
        #[serde(deserialize_with = "fields::json")]
        fees: Option<serde_json::Value> = table("", checks::fees).reloaded();
    }
}

section! {
    /// `[rooms]`
    struct Rooms(prefix = "rooms.", rules: Rules) {
        /// Host rooms, which NIP-29 calls groups. Events with an `h` tag are then accepted and served only
        /// for the relay's own rooms.
        enabled: bool = bool(rules.has_rooms).reloaded() => rules.has_rooms;

        /// Who may create a room: everybody who may write, the allowed authors, or the operators.
        creators: Creators = choice("all", &["all", "allowed", "operators"]).reloaded();

        /// Maximum number of rooms. A deleted room counts until an operator deletes it too.
        max: usize =
            integer(rules.rooms_max.try_into().expect("the default is small"), (0, 10_000_000)).reloaded()
            => rules.rooms_max;

        /// Maximum age of an event that a client sends to a room, in seconds. Raise it for clients that queue
        /// messages while offline. 0 means no limit. Events that change a room may always be at most ten
        /// minutes old.
        max_age_secs: u32 = integer(rules.room_max_age_secs.into(), (0, 31_536_000)).reloaded()
            => rules.room_max_age_secs;

        /// Refuse an edit that makes a private room public, unless it has the tag `public`. Some clients drop
        /// `private` by accident, and others cannot send `public`.
        keep_private: bool = bool(rules.keeps_rooms_private).reloaded() => rules.keeps_rooms_private;
    }
}

/// The people who may create a room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Creators {
    All,
    Allowed,
    Operators,
}
