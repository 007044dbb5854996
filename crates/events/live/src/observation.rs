//! Observations: streams of matching inserts and removals, with which code in the process keeps a view up to
//! date (LIVE-15).
//!
//! An observation is the reading end of a bounded channel. The dispatcher holds the sending end, and drops it to end
//! the observation.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use esker_events_api::{Change, Filters};
use tokio::sync::mpsc;

use crate::{
    observer::{Delivery, Message, ObservationSender, Observed},
    queue::{Queue, Target},
    registration::Registration,
};

/// The reason for which an observation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Ended {
    /// The reader did not keep up, and later changes are missing; or the store has failed over, and earlier
    /// changes may be lost. Start again with a new observation and a new query.
    Lagged,
    /// The dispatcher has stopped.
    Stopped,
}

/// A stream of matching changes, in commit order and without gaps. Dropping it ends it.
///
/// To keep a view, first observe, then query, then apply every change in order, including inserts that the
/// query returned already. Each change is idempotent, and the last change of an event counts.
pub struct Observation {
    receiver: mpsc::Receiver<Message>,
    /// Set by the dispatcher before it drops the sender, if changes are missing.
    lagged: Arc<AtomicBool>,
    ended: Option<Ended>,
    /// The dispatcher's queue, which counts observations, and passes on removals only while there are any.
    queue: Arc<Queue>,
    /// Keeps the filters registered. `None` after `finish`.
    registration: Option<Registration>,
}

impl Observation {
    /// Begins to observe. The stream buffers at most `capacity` changes.
    /// `delivery` says whether it also reports the end of each batch of changes.
    pub(crate) fn begin(queue: Arc<Queue>, filters: Filters, capacity: usize, delivery: Delivery) -> Self {
        let (sender, receiver) = mpsc::channel(capacity.max(1));
        let lagged = Arc::new(AtomicBool::new(false));
        let target = Target::Observer(ObservationSender::new(sender, Arc::clone(&lagged), delivery));
        let registration = Registration::new(queue.register(filters, target, None), Arc::clone(&queue));
        Self {
            receiver,
            lagged,
            ended: None,
            queue,
            registration: Some(registration),
        }
    }

    /// Ends the observation after the changes that are committed by now.
    pub(crate) fn finish(&mut self) {
        self.registration = None;
    }

    /// Returns `true` if a message is ready to be received.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.receiver.is_empty()
    }

    pub(crate) fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Message, Ended>> {
        let message = ready!(self.receiver.poll_recv(cx));
        Poll::Ready(message.ok_or_else(|| {
            let lagged = self.lagged.load(Ordering::SeqCst);
            let reason = if lagged { Ended::Lagged } else { Ended::Stopped };
            self.ended = Some(reason);
            reason
        }))
    }

    /// Waits for the next change. Returns `None` after the end, whose reason [`Observation::ended`] gives.
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<Observed> {
        loop {
            match poll_fn(|cx| self.poll_message(cx)).await.ok()? {
                Message::Change(Change::Accepted(accepted)) => return Some(Observed::Inserted(accepted)),
                Message::Change(Change::Removed(removal)) => return Some(Observed::Removed(removal)),
                Message::BatchEnd(_) => {}
            }
        }
    }

    /// The reason of the end, once [`Observation::recv`] has returned `None`.
    pub fn ended(&self) -> Option<Ended> {
        self.ended
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        self.queue.observation_ended();
    }
}
