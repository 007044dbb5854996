//! The input of live queries and subscribers: a stream of the store's changes that match some filters.
//!
//! An [`Observation`] ends permanently if its reader lets the channel fill up. A feed reports that lag, starts a new
//! observation, and ends only when the store closes or the dispatcher stops.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use esker_events_api::{EventStore, Filters, Observing};

use crate::{
    Dispatcher, Ended, Observation,
    future_slot::FutureSlot,
    observer::{Delivery, Message},
    queue::Queue,
};

/// The number of messages that may wait for a reader.
const CAPACITY: usize = 4096;

/// A dispatcher that observes a store until it is dropped.
pub(crate) struct AttachedDispatcher {
    /// Keeps the store passing its commits to the dispatcher.
    pub(crate) _observing: Observing,
    pub(crate) dispatcher: Dispatcher,
}

/// The changes that match `filters`, from a series of observations.
pub(crate) struct ChangeFeed {
    pub(crate) filters: Filters,
    /// Whether the end of each batch of changes is reported too.
    delivery: Delivery,
    /// The dispatcher's queue, through which a new observation is registered.
    queue: Arc<Queue>,
    observation: Observation,
    /// Completes when the store is closed, and is empty from then on.
    closed: FutureSlot<()>,
    _dispatcher: Option<Arc<AttachedDispatcher>>,
}

impl ChangeFeed {
    pub(crate) fn new(
        store: &dyn EventStore,
        dispatcher: &Dispatcher,
        filters: Filters,
        delivery: Delivery,
    ) -> Self {
        let queue = Arc::clone(&dispatcher.queue);
        Self {
            observation: Observation::begin(Arc::clone(&queue), filters.clone(), CAPACITY, delivery),
            filters,
            delivery,
            queue,
            closed: FutureSlot::new(Some(store.closed())),
            _dispatcher: None,
        }
    }

    /// Keeps the dispatcher running for as long as this feed exists.
    pub(crate) fn owning(self, dispatcher: Arc<AttachedDispatcher>) -> Self {
        Self {
            _dispatcher: Some(dispatcher),
            ..self
        }
    }

    /// Returns `true` if a message is ready to be received.
    pub(crate) fn has_waiting(&self) -> bool {
        self.observation.has_waiting()
    }

    /// Polls for the next message. After [`Ended::Lagged`], the feed continues with new changes.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Message, Ended>> {
        if self.closed.is_empty() || self.closed.poll(cx).is_ready() {
            self.observation.finish();
        }

        let message = ready!(self.observation.poll_message(cx));
        if matches!(message, Err(Ended::Lagged)) {
            let queue = Arc::clone(&self.queue);
            self.observation = Observation::begin(queue, self.filters.clone(), CAPACITY, self.delivery);
        }
        Poll::Ready(message)
    }
}
