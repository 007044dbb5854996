//! Counts what has become of each event, and sends its `OK`.

use std::{sync::atomic::Ordering::Relaxed, time::Instant};

use esker_events_api::{Clock, Outcome, Rejection};
use esker_nostr::{Event, EventFields};

use super::{Accepted, IncomingEvent, events_of, held};
use crate::{counters::Refusal, handlers::Handled, node::Node, reason::PrefixedReason};

/// Sends each submitted event its `OK`, with the result from the store or from a handler.
pub(super) async fn answer_batch(node: &Node, batch: Vec<Accepted>, results: Vec<Handled>) {
    // A held reply is stored, but only its author can read it until its parent arrives. Its `OK` says so.
    let held_ids = held::find(node, &events_of(&batch)).await;

    for (Accepted { incoming, event }, result) in batch.into_iter().zip(results) {
        match result {
            Handled::Inserted(Outcome::Stored) if held_ids.contains(&event.id()) => {
                count_outcome(node, &incoming, &event, &Outcome::Stored);
                incoming.answer(event.id(), true, &PrefixedReason::parse(held::MESSAGE));
            }
            Handled::Inserted(outcome) => answer(node, incoming, &event, &outcome),
            Handled::Accepted(text) => incoming.answer(event.id(), true, &PrefixedReason::parse(text)),
            Handled::Refused(text) => refuse(
                node,
                incoming,
                &event,
                Refusal::Policy,
                &PrefixedReason::parse(text),
            ),
        }
    }
}

/// Counts the store's outcome for an event, and sends the matching `OK`.
pub(super) fn answer(node: &Node, incoming: IncomingEvent, event: &Event, outcome: &Outcome) {
    count_outcome(node, &incoming, event, outcome);
    if let Outcome::Failed(cause) = outcome {
        log_failure(node, cause);
    }
    let (is_accepted, reason) = PrefixedReason::of_outcome(outcome);
    incoming.answer(event.id(), is_accepted, &reason);
}

/// Logs why an event was not stored, which its client is not told.
pub(super) fn log_failure(node: &Node, error: &str) {
    let counters = &node.counters;
    if counters.insert_warning.is_due(Instant::now()) {
        tracing::warn!(
            error,
            failed = counters.events_failed.get(),
            "an event could not be stored"
        );
    }
}

/// Counts a refusal, and sends its `OK`.
pub(super) fn refuse(
    node: &Node,
    incoming: IncomingEvent,
    event: &Event,
    refusal: Refusal,
    reason: &PrefixedReason,
) {
    node.counters.refused(refusal).increment();
    // With `Refusal::Hidden`, the policy wants the client to be told that the event was accepted.
    incoming.answer(event.id(), refusal == Refusal::Hidden, reason);
}

/// Updates the counters, and notes a stored event's IP address, with which the console shows spam.
pub(super) fn count_outcome(node: &Node, incoming: &IncomingEvent, event: &Event, outcome: &Outcome) {
    let counters = &*node.counters;
    if *outcome == Outcome::Stored {
        node.arrivals
            .sent(event.id(), incoming.publisher().client().address());
    }
    if matches!(outcome, Outcome::Stored | Outcome::Ephemeral) {
        counters.by_kind.increment(event.kind());
    }

    match outcome {
        Outcome::Stored => counters.failed_at.store(0, Relaxed),
        Outcome::Failed(_) => counters.failed_at.store(Clock::system().now(), Relaxed),
        _ => {}
    }

    match outcome {
        Outcome::Stored => &counters.events_stored,
        Outcome::Ephemeral => &counters.events_ephemeral,
        Outcome::Duplicate => &counters.events_duplicate,
        Outcome::Replaced => &counters.events_replaced,
        Outcome::Rejected(Rejection::Expired) => counters.refused(Refusal::Expired),
        Outcome::Rejected(Rejection::Deleted) => counters.refused(Refusal::Deleted),
        Outcome::Rejected(Rejection::Vanished) => counters.refused(Refusal::Vanished),
        Outcome::Rejected(_) => counters.refused(Refusal::Other),
        Outcome::Failed(_) => &counters.events_failed,
    }
    .increment();
}
