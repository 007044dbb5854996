//! The events that handlers want, on their way into write turns (RELAY-51).
//!
//! Events that wait for the same handler share a turn. A connection's later events wait behind them, whatever they are, so that
//! its events take effect in order.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use esker_events_api::Outcome;
use esker_nostr::{Event, EventFields};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{IncomingEvent, held::HeldReplies};
use crate::{
    counters::Refusal,
    handlers::{Handled, Handlers, Incoming, blamed},
};

/// The most events without a handler that are inserted together.
const PLAIN_BATCH: usize = 1024;

/// The entrance of the handler queue. The intake bounds what waits in it.
pub(super) struct HandlerQueue {
    handlers: Arc<Handlers>,
    sender: UnboundedSender<Waiting>,
}

pub(super) struct Waiting {
    incoming: IncomingEvent,
    event: Arc<Event>,
    handler: Option<usize>,
}

impl HandlerQueue {
    /// Starts the task that works on the handler queue, until this is dropped.
    pub(super) fn start(handlers: Arc<Handlers>) -> Self {
        let (sender, receiver) = unbounded_channel();
        tokio::spawn(run(Arc::clone(&handlers), receiver));
        Self { handlers, sender }
    }

    /// Takes an event that belongs in the handler queue, or gives it back.
    pub(super) fn divert(
        &self,
        mut incoming: IncomingEvent,
        event: Arc<Event>,
    ) -> Result<Waiting, (IncomingEvent, Arc<Event>)> {
        let handler = self.handlers.wanting(&event);
        if handler.is_none() && !incoming.publisher().has_events_in_handler_queue() {
            return Err((incoming, event));
        }
        incoming.enter_handler_queue(event.id());
        Ok(Waiting {
            incoming,
            event,
            handler,
        })
    }

    /// Queues an event, after its connection's earlier ones were given to the store.
    pub(super) fn push(&self, waiting: Waiting) {
        // After the runtime has ended, dropping the event answers it.
        drop(self.sender.send(waiting));
    }
}

async fn run(handlers: Arc<Handlers>, mut receiver: UnboundedReceiver<Waiting>) {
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
        let batch = take(
            &mut waiting,
            handler,
            handler.map_or(PLAIN_BATCH, |handler| handlers.batch(handler)),
        );
        match handler {
            Some(handler) => handle(&handlers, handler, batch).await,
            None => {
                let events = batch.iter().map(|waiting| Arc::clone(&waiting.event));
                let outcomes = handlers.node.store.insert_batch(events.collect()).await;
                let answers: Vec<_> = outcomes.into_iter().map(Handled::Inserted).collect();
                reply(&handlers, batch, answers).await;
            }
        }
    }
}

/// Takes the first events for a handler, except those that follow another handler's event of the same connection.
fn take(waiting: &mut VecDeque<Waiting>, handler: Option<usize>, most: usize) -> Vec<Waiting> {
    let (mut batch, mut passed, mut blocked) = (Vec::new(), Vec::new(), HashSet::new());
    while batch.len() < most {
        let Some(next) = waiting.pop_front() else { break };
        let connection = Arc::as_ptr(next.incoming.publisher());
        if next.handler == handler && !blocked.contains(&connection) {
            batch.push(next);
        } else {
            blocked.insert(connection);
            passed.push(next);
        }
    }
    passed.into_iter().rev().for_each(|next| waiting.push_front(next));
    batch
}

async fn handle(handlers: &Handlers, handler: usize, batch: Vec<Waiting>) {
    if batch
        .iter()
        .any(|waiting| waiting.incoming.publisher().has_events_in_store())
    {
        // Calls take effect in order, so this one ends after those events.
        handlers.node.store.insert_batch(Vec::new()).await;
    }
    let mut parts = vec![batch];
    while let Some(mut part) = parts.pop() {
        let for_handler = |waiting: &Waiting| Incoming {
            event: Arc::clone(&waiting.event),
            client: Some(Arc::clone(waiting.incoming.publisher().client())),
        };
        let events: Vec<_> = part.iter().map(for_handler).collect();
        match handlers.commit(handler, &events).await {
            Ok(answers) => reply(handlers, part, answers).await,
            Err(error) => match blamed(&error, part.len()) {
                // Its outcome may depend on the events before it, which were rolled back too.
                Some(refused) if refused.index > 0 => {
                    parts.push(part.split_off(refused.index));
                    parts.push(part);
                }
                Some(refused) => {
                    parts.extend(Some(part.split_off(1)).filter(|rest| !rest.is_empty()));
                    reply(handlers, part, [Handled::Inserted(refused.outcome.clone())]).await;
                }
                None => {
                    let error = esker_coord_api::with_sources(&*error);
                    tracing::warn!(error, events = part.len(), "a write turn failed");
                    reply(
                        handlers,
                        part,
                        std::iter::repeat(Handled::Inserted(Outcome::Failed(error))),
                    )
                    .await;
                }
            },
        }
    }
}

async fn reply(handlers: &Handlers, batch: Vec<Waiting>, answers: impl IntoIterator<Item = Handled>) {
    let events: Vec<_> = batch.iter().map(|waiting| Arc::clone(&waiting.event)).collect();
    let held = HeldReplies::among(&handlers.node, &events).await;

    let counters = &handlers.node.counters;
    for (Waiting { incoming, event, .. }, handled) in batch.into_iter().zip(answers) {
        match handled {
            Handled::Inserted(outcome) => held.answer(&handlers.node, incoming, &event, &outcome),
            Handled::Accepted(text) => incoming.answer(event.id(), true, &text),
            Handled::Refused(reason) => {
                counters.refused(Refusal::Policy).increment();
                incoming.answer(event.id(), false, &reason);
            }
        }
    }
}
