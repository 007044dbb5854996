//! Counts a dispatcher's claimed jobs, and lets a finished job hand its slot to the next one (CQ-18, CQ-20).
//!
//! The claim loop owns [`Slots`], and each claimed job owns a [`Slot`]. The executors determine how many there are.
//!
//! To save a commit, a finished job sends its acknowledgement to the claim loop, which commits it together with the
//! next claim, in one *exchange*. If the loop has nothing to claim, it *declines* the acknowledgement, and the job
//! writes it itself.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use esker_db_api::{Instant, sleep};
use tokio::sync::mpsc;

use crate::{
    Claim, Error, Name,
    worker::{
        executors::Executors,
        slot::{PendingAck, Slot, SlotMessage},
    },
};

/// Up to this number of jobs, a claim costs little more than its commit.
const SMALL_CLAIM: usize = 16;

/// The longest time for which finished jobs wait for others to share their commit.
const MAX_GATHERING: Duration = Duration::from_millis(5);

/// The jobs of one claim.
struct ClaimBatch {
    claimed_at: Instant,
    claim_duration: Duration,
    /// The number of its jobs that have not sent an acknowledgement.
    unfinished: usize,
}

impl ClaimBatch {
    fn new(claim_duration: Duration) -> Self {
        Self {
            claimed_at: Instant::now(),
            claim_duration,
            unfinished: 0,
        }
    }
}

/// The dispatcher's side of its slots.
pub(super) struct Slots {
    pub(super) executors: Arc<Executors>,
    sender: mpsc::UnboundedSender<SlotMessage>,
    messages: mpsc::UnboundedReceiver<SlotMessage>,
    /// This includes the slots of the finished jobs in `acks`.
    occupied: usize,
    /// The capacity of the executors, as of their last message.
    capacity: usize,
    /// The acknowledgements for the next exchange.
    acks: Vec<PendingAck>,
    latest_batch: ClaimBatch,
}

impl Default for Slots {
    fn default() -> Self {
        let (sender, messages) = mpsc::unbounded_channel();
        Self {
            executors: Executors::new(sender.clone()),
            sender,
            messages,
            occupied: 0,
            capacity: 0,
            acks: Vec::new(),
            latest_batch: ClaimBatch::new(Duration::ZERO),
        }
    }
}

impl Slots {
    /// Call `occupy` for each of the claim's jobs next.
    pub(super) fn begin_batch(&mut self, claim_duration: Duration) {
        self.latest_batch = ClaimBatch::new(claim_duration);
    }

    /// Returns the slot for a job of the latest batch.
    pub(super) fn occupy(&mut self, queue_index: usize) -> Slot {
        self.occupied += 1;
        self.latest_batch.unfinished += 1;

        Slot::new(queue_index, self.latest_batch.claimed_at, self.sender.clone())
    }

    /// Waits briefly for the other jobs of the latest batch to finish, so that one exchange acknowledges them all.
    ///
    /// This pays only if the batch is small, and a finished job has taken less time than the claim. The wait ends once
    /// the batch has run for as long as its claim took, and for `MAX_GATHERING` at most.
    pub(super) async fn gather(&mut self) {
        let limit = self.latest_batch.claim_duration.min(MAX_GATHERING);
        let left = limit.saturating_sub(self.latest_batch.claimed_at.elapsed());
        let are_short = self.acks.iter().any(|ack| ack.duration < limit);
        if !are_short || left.is_zero() || self.acks.len() + self.latest_batch.unfinished > SMALL_CLAIM {
            return;
        }

        let mut timeout = pin!(sleep(left));
        poll_fn(|cx| {
            while self.receive(cx) {}
            if self.latest_batch.unfinished == 0 {
                Poll::Ready(())
            } else {
                timeout.as_mut().poll(cx)
            }
        })
        .await;
    }

    /// Waits until fewer jobs are unfinished than can run.
    pub(super) async fn wait_for_free_slot(&mut self) {
        poll_fn(|cx| {
            while self.receive(cx) {}
            if self.running() < self.capacity {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// The longest time from a claim to the end of its job, among the finished jobs.
    pub(super) fn slowest(&self) -> Option<Duration> {
        self.acks.iter().map(|ack| ack.duration).max()
    }

    /// The number of claimed jobs that have not finished.
    pub(super) fn running(&self) -> usize {
        self.occupied - self.acks.len()
    }

    /// The number of jobs that the next claim may take from a queue. `prefetch` is the number of extra jobs that
    /// the queue lets a worker hold beyond its capacity.
    pub(super) fn free_slots(&self, prefetch: usize) -> usize {
        let most = self.capacity + prefetch;
        let free = most.saturating_sub(self.running());

        // A large worker claims for half of its slots at once, so that the other half keeps running during the
        // exchange. That overlap gains nothing if handlers take hardly any time. So it is used only if the job that
        // finished last took more than a third as long as the latest claim.
        let overlaps = self
            .acks
            .last()
            .is_some_and(|ack| ack.duration > self.latest_batch.claim_duration / 3);
        if overlaps {
            free.min(most.div_ceil(2).max(SMALL_CLAIM))
        } else {
            free
        }
    }

    /// The index of each finished job's queue, and the job's priority.
    pub(super) fn finished(&self) -> impl Iterator<Item = (usize, i64)> {
        self.acks.iter().map(|ack| (ack.queue_index, ack.priority))
    }

    /// The queue and the `Claim` of each finished job, for the next exchange.
    pub(super) fn acks(&self) -> Vec<(Name, Claim)> {
        self.acks
            .iter()
            .map(|ack| (ack.queue.clone(), ack.claim.clone()))
            .collect()
    }

    /// Tells each finished job whether its claim was valid, and frees its slot. `acked` has the results of the
    /// exchange, in the order of `acks`.
    pub(super) fn confirm_acks(&mut self, acked: &[bool]) {
        for (ack, was_valid) in self.acks.drain(..).zip(acked) {
            // If the job no longer waits for the reply, its `Slot` sends `Ended` instead.
            self.occupied -= usize::from(ack.reply.send(Ok(*was_valid)).is_ok());
        }
    }

    /// Passes the error of a failed exchange to each finished job. Those jobs keep their slots.
    pub(super) fn fail_acks(&mut self, error: &Error) {
        for ack in self.acks.drain(..) {
            let _dropped = ack
                .reply
                .send(Err(Error::database(error.report(), error.outcome())));
        }
    }

    /// Lets the finished jobs acknowledge themselves, because there is no claim to share a commit with.
    pub(super) fn decline_acks(&mut self) {
        self.acks.clear();
    }

    /// Reads all messages, and returns whether there were any. If not, the next one wakes the task.
    pub(super) fn receive(&mut self, cx: &mut Context<'_>) -> bool {
        let mut messages = Vec::new();
        let has_any = self
            .messages
            .poll_recv_many(cx, &mut messages, usize::MAX)
            .is_ready();

        for message in messages {
            match message {
                SlotMessage::Ack(ack) => {
                    if ack.claimed_at == self.latest_batch.claimed_at {
                        self.latest_batch.unfinished = self.latest_batch.unfinished.saturating_sub(1);
                    }
                    self.acks.push(ack);
                }
                SlotMessage::Ended => self.occupied -= 1,
                SlotMessage::CapacityChanged => self.capacity = self.executors.capacity(),
            }
        }
        has_any
    }

    /// Waits for a future, and lets jobs end meanwhile.
    pub(super) async fn pause_for<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| {
            self.let_jobs_end(cx);
            future.as_mut().poll(cx)
        })
        .await
    }

    pub(super) async fn drain_to(&mut self, occupied: usize) {
        poll_fn(|cx| {
            self.let_jobs_end(cx);
            if self.occupied <= occupied {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Reads the messages and declines the acknowledgements, so that no job waits for a claim loop that is paused.
    fn let_jobs_end(&mut self, cx: &mut Context<'_>) {
        while self.receive(cx) {}
        self.decline_acks();
    }
}
