//! The events that handlers want, on their way into write turns (RELAY-51).
//!
//! Events that wait for the same handler share a write turn. A connection's later events queue behind them
//! even if no handler wants them, so that its events take effect in order.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use esker_events_api::Outcome;
use esker_nostr::EventFields as _;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{
    Accepted,
    outcomes::{answer_batch, count_outcome},
    submission::insert,
};
use crate::{
    handlers::{Handled, HandlerError, Handlers, Incoming, blamed},
    node::Node,
    reason::PrefixedReason,
};

/// The most events without a handler that are inserted together.
const PLAIN_BATCH: usize = 1024;

/// The entrance of the handler queue. The channel needs no bound, because the relay limits the total size of unanswered
/// events.
pub(super) struct HandlerQueue {
    pub(super) handlers: Arc<Handlers>,
    sender: UnboundedSender<QueuedEvent>,
}

struct QueuedEvent {
    accepted: Accepted,
    /// The index of the handler, or `None` for an event that is here only to keep its order.
    handler: Option<usize>,
}

impl HandlerQueue {
    /// Starts the task that works on the handler queue, until this is dropped.
    pub(super) fn start(handlers: Arc<Handlers>) -> Self {
        let (sender, receiver) = unbounded_channel();
        tokio::spawn(commit_queued(Arc::clone(&handlers), receiver));
        Self { handlers, sender }
    }

    /// Queues an event. The connection's earlier events must already be in this queue, or submitted to the store.
    pub(super) fn push(&self, accepted: Accepted, handler: Option<usize>) {
        // The send fails only after the runtime has ended. The event is then dropped, which answers it.
        drop(self.sender.send(QueuedEvent { accepted, handler }));
    }
}

/// Commits the queued events, one batch at a time. The oldest event determines each batch's handler.
async fn commit_queued(handlers: Arc<Handlers>, mut receiver: UnboundedReceiver<QueuedEvent>) {
    let mut waiting = VecDeque::new();
    loop {
        if waiting.is_empty() {
            let Some(first) = receiver.recv().await else {
                return;
            };
            waiting.push_back(first);
        }
        waiting.extend(std::iter::from_fn(|| receiver.try_recv().ok()));

        let handler = waiting[0].handler;
        let most = handler.map_or(PLAIN_BATCH, |handler| handlers.batch(handler));
        let batch = take_batch(&mut waiting, handler, most);
        match handler {
            Some(handler) => handle(&handlers, handler, batch).await,
            None => insert(Arc::clone(&handlers.node), batch, None).await,
        }
    }
}

/// Takes up to `most` events for one handler, and leaves the others in their order. Once an event is skipped, so are
/// its connection's later events.
fn take_batch(waiting: &mut VecDeque<QueuedEvent>, handler: Option<usize>, most: usize) -> Vec<Accepted> {
    let mut batch = Vec::new();
    let mut skipped = Vec::new();
    let mut blocked = HashSet::new();
    while batch.len() < most {
        let Some(next) = waiting.pop_front() else { break };
        let connection = Arc::as_ptr(next.accepted.incoming.publisher());
        if next.handler == handler && !blocked.contains(&connection) {
            batch.push(next.accepted);
        } else {
            blocked.insert(connection);
            skipped.push(next);
        }
    }

    skipped
        .into_iter()
        .rev()
        .for_each(|next| waiting.push_front(next));
    batch
}

/// Commits a batch through its handler. If the store refuses one event, the others are tried without it.
async fn handle(handlers: &Handlers, handler: usize, batch: Vec<Accepted>) {
    let node = &handlers.node;
    // A connection's earlier events may have gone directly to the store, and must take effect before this batch.
    if batch
        .iter()
        .any(|accepted| accepted.incoming.publisher().has_events_in_store())
    {
        // The empty insert is a barrier: the store runs its calls in order, so it ends after those earlier events.
        node.store.insert_batch(Vec::new()).await;
    }

    // A refused event splits the batch into parts. They form a stack, with the earliest events on top.
    let mut parts = vec![batch];
    while let Some(mut part) = parts.pop() {
        let for_handler = |accepted: &Accepted| Incoming {
            event: Arc::clone(&accepted.event),
            client: Some(Arc::clone(accepted.incoming.publisher().client())),
        };
        let events: Vec<_> = part.iter().map(for_handler).collect();

        let results = match handlers.commit(handler, &events).await {
            Ok(results) => results,
            Err(error) => match blamed(&error, part.len()) {
                // The event's outcome may depend on those before it, which were rolled back too. So commit those first,
                // and then try again from this event on.
                Some(refused) if refused.index > 0 => {
                    parts.push(part.split_off(refused.index));
                    parts.push(part);
                    continue;
                }

                // The refused event is the first, so its outcome stands. The rest are tried again.
                Some(refused) => {
                    parts.extend(Some(part.split_off(1)).filter(|rest| !rest.is_empty()));
                    vec![Handled::Inserted(refused.outcome.clone())]
                }
                None => {
                    fail(node, part, &error);
                    continue;
                }
            },
        };
        answer_batch(node, part, results).await;
    }
}

/// Answers the events of a turn that has failed. Clients see a handler's own errors, but not the database's.
fn fail(node: &Node, events: Vec<Accepted>, error: &HandlerError) {
    let reason = PrefixedReason::failure(&**error);
    let error = esker_coord_runtime::with_sources(&**error);
    tracing::warn!(error, events = events.len(), "a write turn failed");

    let outcome = Outcome::Failed(error);
    for Accepted { incoming, event } in events {
        count_outcome(node, &incoming, &event, &outcome);
        incoming.answer(event.id(), false, &reason);
    }
}
