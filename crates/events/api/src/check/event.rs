//! The check of one stored event.
//!
//! An engine (a store's implementation) creates an `Examined` for each row of its table of events. It then fills in
//! `rows`, and passes the result of `forbidden` to `forbid`. `check::compare` reports the problems, and compares the
//! rows with the index tables. An event's *owner* is the key that may delete it, and `Facts` looks up the stored
//! requests and versions.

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
    /// The columns beside the JSON in the event's own row of the table of events, as they are stored.
    pub own: IndexRow,
    /// The index rows that the event should have, and the right value of `own`. `None` if its JSON is damaged.
    pub rows: Option<Vec<IndexRow>>,
    /// The disagreements so far.
    pub problems: Vec<(Part, String)>,
}

impl Examined {
    /// Checks the JSON of an event, its id, and its signature. For damaged JSON, pass no bytes.
    pub fn new(own: IndexRow, json: Bytes, check: Check) -> Self {
        let seq = own.seq;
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
            own,
            rows: None,
            problems,
        }
    }

    /// Notes an event that should not be stored, if there is one (see [`forbidden`]).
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

/// Returns an event that the rules of [`decide`](crate::decide) exclude, with the reason. That is `event` itself if
/// it was deleted, has vanished or is superseded, or else an older version that is still stored at its address.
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
    // Whether deletion requests can themselves be deleted is a setting that may have changed. `false` assumes that
    // they cannot, so that no stored request is reported as deleted.
    if deletion::may_reach(owner, owner, event.kind(), false)
        && let Some(at) = facts.deleted_at(owner, id, address.as_ref())?
        && deletion::blocks(at, event)
    {
        return Ok(Some((id, Reason::Deleted)));
    }

    let Some(address) = address else { return Ok(None) };
    let own = position(event);
    let other = facts.version(&address)?.filter(|version| *version != own);
    Ok(other.map(|other| {
        let is_newer = replacement::supersedes(own, other);
        (if is_newer { other.id } else { id }, Reason::Replaced)
    }))
}
