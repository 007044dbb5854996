//! The outcome of an incoming event (STORE-W09).

/// The outcome of inserting an event. It is determined from the stored events, never from a driver's error message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The event is stored and durable.
    Stored,
    /// The event was accepted and broadcast, and is never stored (STORE-W03).
    Ephemeral,
    /// The same event is already stored.
    Duplicate,
    /// A stored version of the same replaceable or addressable event takes precedence (STORE-W01, W02).
    Replaced,
    /// The event is permanently rejected.
    Rejected(Rejection),
    /// The store failed, and a retry may succeed. The string gives the cause.
    Failed(String),
}

/// Why an event was permanently rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// The event had already expired when it arrived (STORE-W04).
    Expired,
    /// A stored deletion request from the event's owner names it (STORE-D04).
    Deleted,
    /// The event's owner has requested to vanish (STORE-D07).
    Vanished,
}

/// The first event in a group that was not accepted. None of the group's events were stored (STORE-W13).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no events were stored because of event {index}: {}", outcome.reply().1)]
pub struct Refused {
    /// The event's index in the group. If the store itself failed, this refers to the first event.
    pub index: usize,
    /// The event's outcome.
    pub outcome: Outcome,
}

impl Refused {
    /// Checks the outcomes of a group. A duplicate counts as success, because it is already stored.
    pub fn check(outcomes: &[Outcome]) -> Result<(), Self> {
        let is_refused =
            |outcome: &Outcome| !matches!(outcome, Outcome::Stored | Outcome::Ephemeral | Outcome::Duplicate);
        match outcomes.iter().position(is_refused) {
            None => Ok(()),
            Some(index) => Err(Self {
                index,
                outcome: outcomes[index].clone(),
            }),
        }
    }

    /// Creates the error for a store failure that affects the whole group.
    pub fn failed(error: &impl ToString) -> Self {
        Self {
            index: 0,
            outcome: Outcome::Failed(error.to_string()),
        }
    }
}

impl Outcome {
    /// Returns the fields of the NIP-01 `OK` message: whether the relay has the event, and the text with its
    /// standard prefix.
    pub fn reply(&self) -> (bool, String) {
        match self {
            Self::Stored | Self::Ephemeral => (true, String::new()),
            Self::Duplicate => (true, "duplicate: already have this event".into()),
            Self::Replaced => (false, "replaced: a newer version exists".into()),
            Self::Rejected(Rejection::Expired) => (false, "invalid: this event has expired".into()),
            Self::Rejected(Rejection::Deleted) => {
                (false, "blocked: a deletion event names this event".into())
            }
            Self::Rejected(Rejection::Vanished) => (false, "blocked: its owner asked to vanish".into()),
            Self::Failed(why) => (false, format!("error: {why}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome, Rejection};

    #[test]
    fn store_w09_every_outcome_has_its_reply() {
        for (outcome, accepted, prefix) in [
            (Outcome::Stored, true, ""),
            (Outcome::Ephemeral, true, ""),
            (Outcome::Duplicate, true, "duplicate: "),
            (Outcome::Replaced, false, "replaced: "),
            (Outcome::Rejected(Rejection::Expired), false, "invalid: "),
            (Outcome::Rejected(Rejection::Deleted), false, "blocked: "),
            (Outcome::Rejected(Rejection::Vanished), false, "blocked: "),
            (Outcome::Failed("disk full".into()), false, "error: disk full"),
        ] {
            let (ok, text) = outcome.reply();
            assert_eq!(ok, accepted, "{outcome:?}");
            assert!(
                text.starts_with(prefix) && text.is_empty() == prefix.is_empty(),
                "{text:?}"
            );
        }
    }
}
