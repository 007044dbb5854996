//! The dispatcher's end of an observation, and the changes that it sends.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use esker_events_api::{Accepted, Removal};
use tokio::sync::mpsc;

/// One change among the events that an observer's filters match.
#[derive(Clone)]
pub enum Observed {
    /// An event was accepted.
    Inserted(Accepted),
    /// An event was removed. If another process removed it, only its id is known, and every observer is told.
    Removed(Removal),
}

/// The dispatcher's end of an observation.
pub(crate) struct ObservationSender {
    sender: mpsc::Sender<Observed>,
    lagged: Arc<AtomicBool>,
}

impl ObservationSender {
    /// `lagged` is set when the buffer of the channel is full.
    pub(crate) fn new(sender: mpsc::Sender<Observed>, lagged: Arc<AtomicBool>) -> Self {
        Self { sender, lagged }
    }

    /// Tells the observer, once this sender is dropped, that its view is no longer complete.
    pub(crate) fn mark_lagged(&self) {
        self.lagged.store(true, Ordering::SeqCst);
    }

    /// Sends a change to the observer. `false` if its buffer is full, which ends the observation.
    pub(crate) fn send(&self, observed: Observed) -> bool {
        match self.sender.try_send(observed) {
            Err(mpsc::error::TrySendError::Full(_)) => {
                self.mark_lagged();
                false
            }
            // A closed receiver was dropped, and the command that unregisters it is in the queue.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => true,
        }
    }
}
