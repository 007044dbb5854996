//! The records of the stream of settings. They are part of the stored format.
//!
//! The stream is an append-only log of what changes at run time, such as bans and memberships. Every node replays it,
//! and so builds the same settings. Records refer to each other by number, which is the same in every copy of the
//! store.

use serde::{Deserialize, Serialize};

use super::{Change, Operator};

/// One entry of the stream. `at` is a time in unix seconds, `events` is a number of Nostr events, and `key` is a
/// public key in hexadecimal.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Record {
    /// An operator has changed a setting.
    Change {
        #[serde(flatten)]
        change: Change,
        by: Operator,
        at: i64,
    },
    /// Joins the last `changes` changes into one action.
    Together { changes: usize },
    /// A token that works only once was used: a link, a signed request, or a session that has signed out.
    Used { token: String },
    /// The relay has carried out the change with the number `change`: it has moved the affected events into the
    /// quarantine, restored them or deleted them. That work follows the change in the background.
    #[serde(alias = "removed")]
    Done {
        change: i64,
        events: u64,
        #[serde(default)]
        files: u64,
        #[serde(default)]
        at: i64,
    },
    /// The store has no space to move the events of this change. Meanwhile, the relay hides banned events
    /// from readers.
    Deferred { change: i64, events: u64 },
    /// Opens a case for events that the relay has removed suddenly (RELAY-95).
    Removal { cause: Cause, at: i64 },
    /// Events of a sudden removal are back in the store, because the settings keep them again.
    Returned { case: i64, events: u64, at: i64 },
    /// The size limit has no room left for strangers' events, or has room again (RELAY-99).
    NoRoom(bool),
    /// A change of a membership's end, or of the invites.
    Members(MemberRecord),
    /// A key has asked to vanish, so it is no longer a member.
    Vanished { key: String },
    /// An operator has given up the unreadable record with this number.
    Dropped { record: i64 },
    /// The secret that signs the sessions of the operators' web console was replaced.
    SessionsRotated,
    /// The relay's key is being replaced. `former` is the public key that it had.
    KeyRotated { former: String },
    /// A placeholder for the record in which an older store kept the relay's key. It has no effect.
    KeyCreated,
}

/// A record about members.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberRecord {
    /// This key's membership, which the previous record has granted, ends at the time `at`.
    Until { key: String, at: i64 },
    /// This key's membership has no end.
    Untimed(String),
    /// This key's membership has reached its end. The `Change` records just before this one have revoked it.
    Lapsed { key: String, lapse: Lapse },
    /// A record that the [`Annex`](super::Annex) interprets.
    #[serde(untagged)]
    Other(serde_json::Value),
}

/// A membership whose time was over, with all that is needed to bring it back if the clock was wrong.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Lapse {
    /// The time at which the key was last granted something.
    pub(crate) since: i64,
    /// The end of the membership.
    pub(crate) until: i64,
    /// The changes that had allowed the key and given it its roles.
    pub(crate) changes: Vec<Change>,
}

/// The reason for a sudden removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    /// The retention rules do not keep the events.
    Retention,
    /// The store exceeds `events.kept_bytes`.
    Size,
    /// The events' own expiration time has passed.
    Expiry,
}

impl Cause {
    /// Describes the removed events, for the history of changes that operators see.
    pub(crate) fn entry(self) -> &'static str {
        match self {
            Self::Retention => "events that the retention rules do not keep",
            Self::Size => "events beyond events.kept_bytes",
            Self::Expiry => "events that have expired",
        }
    }
}

impl Record {
    /// Appends a `Together` record if these records have several changes, which makes them one action.
    pub(crate) fn together(mut records: Vec<Self>) -> Vec<Self> {
        let changes = records
            .iter()
            .filter(|record| matches!(record, Self::Change { .. }))
            .count();
        records.extend((changes > 1).then_some(Self::Together { changes }));
        records
    }

    /// Returns the record that sets the end of a key's membership.
    pub(crate) fn until(key: &impl ToString, at: i64) -> Self {
        let key = key.to_string();
        Self::Members(MemberRecord::Until { key, at })
    }
}
