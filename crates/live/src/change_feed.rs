//! The input of live queries and subscribers: an observation that restarts after a lag, and ends with its
//! store.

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
    pub(crate) _observing: Observing,
    pub(crate) dispatcher: Dispatcher,
}

pub(crate) struct ChangeFeed {
    pub(crate) filters: Filters,
    delivery: Delivery,
    queue: Arc<Queue>,
    observation: Observation,
    /// Empty once the store is closed.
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
