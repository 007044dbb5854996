//! A claimed job's share of its dispatcher's capacity, and its messages to the claim loop (`dispatcher/slots.rs`).

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use esker_db_api::Instant;
use tokio::sync::{mpsc, oneshot};

use crate::{Claim, JobHandle, Name, Result};

/// What jobs and executors tell the claim loop.
pub(super) enum SlotMessage {
    /// A job has finished, and asks the claim loop to acknowledge it.
    Ack(PendingAck),
    /// A slot is free, because its job has ended without the claim loop's acknowledgement.
    Ended,
    /// The number of jobs that the executors can run has changed.
    CapacityChanged,
}

/// An acknowledgement that waits for the next claim. If it is dropped, its job acknowledges itself.
pub(super) struct PendingAck {
    pub(super) queue: Name,
    pub(super) queue_index: usize,
    pub(super) priority: i64,
    pub(super) claim: Claim,
    /// When the job's claim returned, which identifies its batch.
    pub(super) claimed_at: Instant,
    /// The time from `claimed_at` until the job finished.
    pub(super) duration: Duration,
    /// Tells the job whether its claim was still valid.
    pub(super) reply: oneshot::Sender<Result<bool>>,
}

/// The slot of a claimed job. Dropping it frees the slot.
pub(super) struct Slot {
    queue_index: usize,
    claimed_at: Instant,
    messages: mpsc::UnboundedSender<SlotMessage>,
    /// True once the acknowledgement was sent to the claim loop. A retry writes to the store directly instead.
    is_ack_sent: AtomicBool,
    /// True once the claim loop has acknowledged the job, and so has freed the slot.
    is_freed: AtomicBool,
}

impl Slot {
    pub(super) fn new(
        queue_index: usize,
        claimed_at: Instant,
        messages: mpsc::UnboundedSender<SlotMessage>,
    ) -> Self {
        Self {
            queue_index,
            claimed_at,
            messages,
            is_ack_sent: AtomicBool::new(false),
            is_freed: AtomicBool::new(false),
        }
    }

    /// Acknowledges the job, if possible in the commit that claims the next one. Returns whether the job's
    /// `Claim` was still valid.
    pub(super) async fn ack(&self, handle: &JobHandle) -> Result<bool> {
        if !self.is_ack_sent.swap(true, Relaxed) {
            let (reply, answer) = oneshot::channel();
            let ack = PendingAck {
                queue: handle.queue(),
                queue_index: self.queue_index,
                priority: handle.job().priority,
                claim: handle.claim.clone(),
                claimed_at: self.claimed_at,
                duration: self.claimed_at.elapsed(),
                reply,
            };

            drop(self.messages.send(SlotMessage::Ack(ack)));
            if let Ok(answer) = answer.await {
                self.is_freed.store(answer.is_ok(), Relaxed);
                return answer;
            }
        }

        // The claim loop has declined the acknowledgement or has stopped, or this call is a retry.
        handle.ack().await
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if !*self.is_freed.get_mut() {
            let _stopped = self.messages.send(SlotMessage::Ended);
        }
    }
}
