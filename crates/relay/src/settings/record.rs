//! The records of the stream of settings. They are part of the stored format.
//!
//! A record's number is the same in every copy of the store. A *case* is the events that one ban or sudden
//! removal has moved into the quarantine, and has the number of that record.
//!
//! The stream is an append-only log, from which every node builds the same settings. The *quarantine* holds
//! events for a limited time, so that they can come back. A removal is *sudden* if ageing does not explain it,
//! so that a setting or the clock may be wrong.

use serde::{Deserialize, Serialize};

use super::{Change, Operator};

/// An event of the stream. Times are in unix seconds, and keys are hexadecimal.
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
    /// This many changes before this record were one *action*: an operator made them in one step, and undoes
    /// them in one.
    Together { changes: usize },
    /// A token that works only once was used: a link, a signed request, or a session that has signed out.
    Used { token: String },
    /// The relay has hidden, restored or deleted the events of the change with this number.
    #[serde(alias = "removed")]
    Done {
        change: i64,
        events: u64,
        #[serde(default)]
        at: i64,
    },
    /// The store has no space to move the events of this change. Meanwhile, the relay hides banned events
    /// from readers.
    Deferred { change: i64, events: u64 },
    /// Opens a case for events that the relay has removed suddenly (RELAY-95).
    Removal { cause: Cause, at: i64 },
    /// Events of such a case have come back.
    Returned { case: i64, events: u64, at: i64 },
    /// A record about members.
    Members(MemberRecord),
    /// A key has asked to vanish, so it is no longer a member.
    Vanished { key: String },
    /// An operator has given up the unreadable record with this number.
    Dropped { record: i64 },
    /// The secret of the console's sessions was replaced.
    SessionsRotated,
    /// The relay's key is being replaced. `former` is the public key that it had.
    KeyRotated { former: String },
    /// A placeholder for the record in which an older store kept the relay's key.
    KeyCreated,
}

/// A record about members.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberRecord {
    /// The membership that the previous record has given ends at this time.
    Until { key: String, at: i64 },
    /// This key's membership has no end.
    Untimed(String),
    /// The previous records have ended a membership whose time was over.
    Lapsed { key: String, lapse: Lapse },
    /// A record that a feature, such as the invites, interprets itself. It is passed to the
    /// [`Annex`](super::Annex).
    #[serde(untagged)]
    Other(serde_json::Value),
}

/// A membership whose time was over, with all that is needed to bring it back.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Lapse {
    /// The time at which the key was last granted something.
    pub(crate) since: i64,
    /// The end of the membership.
    pub(crate) until: i64,
    /// The changes that had allowed the key and given it its roles.
    pub(crate) changes: Vec<Change>,
}

/// The setting that has removed events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    Retention,
    Size,
    Expiry,
}

impl Cause {
    /// Describes the removed events, for the list of changes.
    pub(crate) fn entry(self) -> &'static str {
        match self {
            Self::Retention => "events that the retention rules do not keep",
            Self::Size => "events beyond events.kept_bytes",
            Self::Expiry => "events that have expired",
        }
    }
}

impl Record {
    /// Marks the changes among these records as one action.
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
