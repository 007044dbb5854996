//! The records of the stream of settings. A record's number is the same in every copy of the store.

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
    /// So many changes before this record were one action.
    Together { changes: usize },
    /// Something that works once was used: a link, a signed request, or a session by signing out.
    Used { token: String },
    /// The relay has hidden, restored or deleted the events of the change with this number.
    #[serde(alias = "removed")]
    Done {
        change: i64,
        events: u64,
        #[serde(default)]
        at: i64,
    },
    /// The store has no space to move the events of this change. Readers see none that a ban hides meanwhile.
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
    /// The relay's key, of which this is the public one, is being replaced.
    KeyRotated { former: String },
    /// Stands where a store had the relay's key before its migration.
    KeyCreated,
}

/// A record about members.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberRecord {
    /// The membership that the record before has given ends at this time.
    Until { key: String, at: i64 },
    /// This key has no membership that ends.
    Untimed(String),
    /// The records before have ended a membership whose time was over.
    Lapsed { key: String, lapse: Lapse },
    /// A record for the [`Annex`](super::Annex).
    #[serde(untagged)]
    Other(serde_json::Value),
}

/// A membership that has ended by the clock, as it was before.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Lapse {
    pub(crate) since: i64,
    pub(crate) until: i64,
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
    /// The events that it removes, as the list of changes names them.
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

    /// The end of a key's membership.
    pub(crate) fn until(key: &impl ToString, at: i64) -> Self {
        let key = key.to_string();
        Self::Members(MemberRecord::Until { key, at })
    }
}
