//! Tells the author of a held reply that nobody else can read it yet (RELAY-197).

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{
    Outcome,
    audience::{self, Reach, held},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter};

use super::{IncomingEvent, answer, count_outcome};
use crate::node::Node;

const HELD_MESSAGE: &str = "held: only you can read this reply until the relay has the events that it answers, \
    because they may belong to a private group";

/// The replies that a commit has held.
#[derive(Default)]
pub(super) struct HeldReplies(HashSet<EventId>);

impl HeldReplies {
    /// Looks among events that were just inserted. A relay that holds no replies reads nothing.
    pub(super) async fn among(node: &Node, events: &[Arc<Event>]) -> Self {
        let has_held_replies = node.extensions.visibility.has_held_replies();
        let ids: Vec<_> = events
            .iter()
            .filter(|event| {
                held::is_held(event) || has_held_replies && audience::answered(event).next().is_some()
            })
            .map(|event| event.id())
            .collect();
        let Some(store) = node.store.audiences().filter(|_| !ids.is_empty()) else {
            return Self::default();
        };

        // The events are stored either way, so a failed read only costs the explanation.
        let reach = Reach::ALL;
        let read = audience::read(store, vec![Filter::default().ids(ids)], &reach);
        let (stored, _) = Box::pin(read).await.unwrap_or_default();
        Self(
            stored
                .iter()
                .filter(|event| held::is_held(event))
                .map(Event::id)
                .collect(),
        )
    }

    /// Counts an outcome, and sends its `OK`.
    pub(super) fn answer(&self, node: &Node, incoming: IncomingEvent, event: &Event, outcome: &Outcome) {
        if *outcome == Outcome::Stored && self.0.contains(&event.id()) {
            count_outcome(&node.counters, &node.arrivals, &incoming, event, outcome);
            incoming.answer(event.id(), true, HELD_MESSAGE);
        } else {
            answer(&node.counters, &node.arrivals, incoming, event, outcome);
        }
    }
}
