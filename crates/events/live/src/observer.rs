//! The dispatcher's end of an observation, and the changes that it sends.
//!
//! The dispatcher never waits, so an observer whose channel is full has lagged, and is dropped.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use esker_events_api::{Accepted, Change, Removal};
use tokio::sync::mpsc;

use crate::batch::BatchEnd;

/// One change among the events that an observer's filters match.
#[derive(Debug, Clone)]
pub enum Observed {
    /// An event was accepted.
    Inserted(Accepted),
    /// An event was removed. If another process removed it, only its id is known, and every observer is told.
    Removed(Removal),
}

/// An item in an observation's buffer.
pub(crate) enum Message {
    Change(Change),
    /// Follows the last matching change of each batch, with [`Delivery::Batches`].
    BatchEnd(BatchEnd),
}

/// The messages that an observer receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// Only the changes.
    Changes,
    /// The changes, and the end of each batch that had one. A live query needs that to show whole commits.
    Batches,
}

/// The dispatcher's end of an observation.
pub(crate) struct ObservationSender {
    sender: mpsc::Sender<Message>,
    lagged: Arc<AtomicBool>,
    delivery: Delivery,
    /// True if a change of the current batch was sent, and a `BatchEnd` must follow.
    owes_batch_end: Cell<bool>,
}

impl ObservationSender {
    /// `lagged` is set when the buffer of the channel is full.
    pub(crate) fn new(sender: mpsc::Sender<Message>, lagged: Arc<AtomicBool>, delivery: Delivery) -> Self {
        Self {
            sender,
            lagged,
            delivery,
            owes_batch_end: Cell::new(false),
        }
    }

    /// Tells the observer, once this sender is dropped, that its view is no longer complete.
    pub(crate) fn mark_lagged(&self) {
        self.lagged.store(true, Ordering::SeqCst);
    }

    /// Sends a change to the observer. `false` if its buffer is full, which ends the observation.
    pub(crate) fn send(&self, change: Change) -> bool {
        self.owes_batch_end.set(self.delivery == Delivery::Batches);
        self.send_message(Message::Change(change))
    }

    /// Ends the batch, if the observer has received a part of it. `false` if its buffer is full.
    pub(crate) fn end_batch(&self, end: BatchEnd) -> bool {
        !self.owes_batch_end.take() || self.send_message(Message::BatchEnd(end))
    }

    fn send_message(&self, message: Message) -> bool {
        match self.sender.try_send(message) {
            Err(mpsc::error::TrySendError::Full(_)) => {
                self.mark_lagged();
                false
            }
            // A closed receiver was dropped, and the command that unregisters it is in the queue.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => true,
        }
    }
}
