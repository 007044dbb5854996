//! Passes checked events to the store, in the order in which each connection has sent them.
//!
//! Most events of a chunk go at once, as one batch. An event is *delayed* if it waits for a policy's lookup, or behind
//! such an event of its connection. It then gets a task of its own. Both ways end in [`IngestState::submit`].

use std::{
    sync::Arc,
    task::{Context, Waker},
};

use esker_events_api::audience;
use esker_nostr::EventFields;

use super::{
    Accepted, Checked, InFlight, IngestState, events_of,
    outcomes::{answer_batch, refuse},
};
use crate::{
    handlers::Handled,
    node::Node,
    policy::{Stage, Verdict},
    reason::PrefixedReason,
};

impl IngestState {
    /// Submits the events of a chunk as one batch, except those that must wait for a lookup or behind one.
    pub(super) fn pass_on(self: &Arc<Self>, chunk: Vec<Checked>, in_flight: InFlight) {
        let mut batch = Vec::with_capacity(chunk.len());
        let mut delayed = Vec::new();
        for mut checked in chunk {
            if checked.lookup.is_some() || checked.incoming.must_wait() {
                checked.incoming.delay();
                delayed.push(checked);
            } else {
                let Checked { incoming, event, .. } = checked;
                batch.push(Accepted { incoming, event });
            }
        }
        self.submit(batch, Some(in_flight));

        // The tasks start last, so that none of them overtakes an earlier event of the batch.
        for checked in delayed {
            self.runtime.spawn(Arc::clone(self).resume(checked));
        }
    }

    /// Submits a delayed event after its lookup, if it has one, and after its connection's earlier events.
    async fn resume(self: Arc<Self>, checked: Checked) {
        let Checked {
            mut incoming,
            event,
            now,
            lookup,
        } = checked;

        if let Some(lookup) = lookup {
            // The lookup waits until the connection's earlier events have taken effect if it reads the store. So does
            // that of a reply while the handler queue has an earlier event, such as the request to join its room.
            let follows_handled =
                incoming.publisher().has_events_in_handler_queue() && audience::is_reply(&event);
            if lookup.reads_store || follows_handled {
                incoming.earlier_answered().await;
            }

            let stage = lookup.stage();
            let verdict = self.policies.finish(lookup, incoming.describe(&event, now)).await;
            if let Verdict::Refuse { reason, message } = verdict {
                return refuse(
                    &self.node,
                    incoming,
                    &event,
                    reason,
                    &PrefixedReason::parse(message),
                );
            }
            if stage == Stage::BeforeSignature {
                // The signature is still unchecked, and that work belongs on the verifying threads.
                incoming.prechecked = Some(event);
                return self.enqueue(incoming);
            }
        }

        incoming.earlier_submitted().await;

        // `submit` consumes the event, and the later events may go on only after it has returned.
        let release_later_events = incoming.releaser();
        self.submit(vec![Accepted { incoming, event }], None);
        release_later_events();
    }

    /// The only entry to the store. When it returns, each event has its place in the store's queue or in the
    /// handler queue, so later events of the same connection may follow at once.
    fn submit(&self, batch: Vec<Accepted>, in_flight: Option<InFlight>) {
        let mut direct = Vec::with_capacity(batch.len());
        let mut queued = Vec::new();
        for Accepted { mut incoming, event } in batch {
            let event = self.node.mark_reply(event);
            // An event without a handler takes the handler queue too if an earlier event of its connection is there, so
            // that it cannot overtake that event.
            let handler = self.handler_queue.handlers.wanting(&event);
            let is_queued = handler.is_some() || incoming.publisher().has_events_in_handler_queue();
            incoming.mark_submitted(event.id(), is_queued);
            if is_queued {
                queued.push((Accepted { incoming, event }, handler));
            } else {
                direct.push(Accepted { incoming, event });
            }
        }

        if !direct.is_empty() {
            // The store orders its calls by their first poll, which therefore cannot be left to a new task.
            let mut inserting = Box::pin(insert(Arc::clone(&self.node), direct, in_flight));
            let _runtime = self.runtime.enter();
            let polled = inserting.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            if polled.is_pending() {
                self.runtime.spawn(inserting);
            }
        }

        // A connection's queued events are later than its direct ones, so they go second.
        for (accepted, handler) in queued {
            self.handler_queue.push(accepted, handler);
        }
    }
}

/// Inserts submitted events in one transaction, and answers them. The first poll queues them in the store.
pub(super) async fn insert(node: Arc<Node>, batch: Vec<Accepted>, in_flight: Option<InFlight>) {
    let outcomes = node.store.insert_batch(events_of(&batch)).await;
    drop(in_flight);

    let results = outcomes.into_iter().map(Handled::Inserted).collect();
    answer_batch(&node, batch, results).await;
}
