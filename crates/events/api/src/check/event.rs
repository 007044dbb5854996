//! The check of one stored event.
//!
//! `esker check` verifies a store. For each row of its table of events, the store's implementation does this:
//!
//! 1. It calls `Examined::new`, which checks the event itself.
//! 2. It fills in `Examined::rows` with the index rows that the event should have.
//! 3. It calls `forbidden` to learn whether the event should have been removed, and passes the result to `forbid`.
//!
//! `check::compare` then reports the problems, and compares the rows with the index tables.

use bytes::Bytes;
use esker_nostr::{Event, EventError, EventFields, EventId, kind};

use super::{Check, IndexRow, Part};
use crate::{Address, Facts, Reason, admission::position, deletion, replacement, vanish};

/// A stored event after its check.
#[derive(Debug)]
pub struct Examined {
    /// The event's sequence number.
    pub seq: i64,
    /// The event, unless its JSON is damaged.
    pub event: Option<Event>,
    /// The columns that are stored next to the JSON in the event's own row. They have the form of an index row, so that
    /// they can be compared like one.
    pub stored_row: IndexRow,
    /// The rows that the event should have, computed from its JSON: its index rows, and the expected value of
    /// `stored_row`. `None` if the JSON is damaged.
    pub rows: Option<Vec<IndexRow>>,
    /// The problems found so far, each with the part of the store that it concerns and a message for the operator.
    pub problems: Vec<(Part, String)>,
}

impl Examined {
    /// Checks an event's JSON and id, and its signature if `check` asks for that. If the JSON is known to be damaged,
    /// pass empty bytes.
    pub fn new(stored_row: IndexRow, json: Bytes, check: Check) -> Self {
        let seq = stored_row.seq;
        let event = Event::from_canonical(json).ok();

        let mut problems = Vec::new();
        match &event {
            None => problems.push((
                Part::Events,
                format!(
                    "event {seq} has damaged JSON, so readers skip it; `esker check --set-aside` takes it out"
                ),
            )),
            Some(event) => {
                if let Some(wrong) = invalidity(event, check.signatures) {
                    let id = event.id();
                    let text =
                        format!("event {id} is invalid: {wrong}; remove it with `esker delete --id {id}`");
                    problems.push((Part::Events, text));
                }
            }
        }

        Self {
            seq,
            event,
            stored_row,
            rows: None,
            problems,
        }
    }

    /// Adds the result of [`forbidden`] to the problems. `None` adds nothing.
    pub fn forbid(&mut self, forbidden: Option<(EventId, Reason)>) {
        let Some((id, reason)) = forbidden else { return };
        let why = match reason {
            Reason::Replaced => "a newer version is stored",
            Reason::Vanished => "its owner asked to vanish",
            _ => "a stored deletion request covers it",
        };
        let text = format!(
            "event {id} should not be stored, because {why}; remove it with `esker delete --id {id}`"
        );
        self.problems.push((Part::Rules, text));
    }
}

/// Returns the error if an event's id is wrong or, with `signatures`, its signature.
fn invalidity(event: &Event, signatures: bool) -> Option<EventError> {
    match Event::parse(event.json()) {
        Err(error @ EventError::Id(_)) => Some(error),
        // Other parse errors are ignored, because a store may have events that an older release accepted.
        _ if signatures => event.verify().err(),
        _ => None,
    }
}

/// Returns the id of a stored event that the insertion rules ([`decide`](crate::decide)) exclude, with the reason.
///
/// That is `event` itself if a deletion request or a request to vanish covers it, or if a newer version is stored. If
/// an older version is still stored at its address, it is that older version.
pub fn forbidden<F: Facts>(event: &Event, facts: &mut F) -> Result<Option<(EventId, Reason)>, F::Error> {
    let id = event.id();
    let owner = event.owner();

    // A request to vanish is exempt, because it would otherwise count as removed by itself.
    if event.kind() != kind::VANISH
        && let Some(at) = facts.vanished_at(owner)?
        && vanish::removes((owner, at), owner, event.created_at())
    {
        return Ok(Some((id, Reason::Vanished)));
    }

    let address = Address::of(event);
    // Only the owner's deletion requests count, so `owner` is passed as both the request's author and the owner.
    // Whether deletion requests can themselves be deleted is a setting that may have changed. `false` assumes that
    // they cannot, so that no stored request is reported as deleted.
    if deletion::may_reach(owner, owner, event.kind(), false)
        && let Some(at) = facts.deleted_at(owner, id, address.as_ref())?
        && deletion::blocks(at, event)
    {
        return Ok(Some((id, Reason::Deleted)));
    }

    // An address keeps only one version.
    let Some(address) = address else { return Ok(None) };
    let own = position(event);
    let other = facts.version(&address)?.filter(|version| *version != own);
    Ok(other.map(|other| {
        let is_newer = replacement::supersedes(own, other);
        (if is_newer { other.id } else { id }, Reason::Replaced)
    }))
}
