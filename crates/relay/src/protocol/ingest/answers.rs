//! The answers to one connection's events, in the order of the events.
//!
//! A connection numbers its events from 0. They may be decided in any order, so an answer (usually an `OK`) waits here
//! until all earlier events have theirs.

use std::collections::BTreeMap;

use esker_live::{Charge, Frame, Outbound};
use esker_nostr::EventId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The answer to one event.
pub(super) struct PendingOk {
    pub(super) frame: Frame,
    /// The event's id, if it was announced to the outgoing buffer. The buffer then keeps back the copies for this
    /// connection's own subscriptions until the answer is sent, so that the `OK` comes first.
    pub(super) announced: Option<EventId>,
}

/// The answers that wait for those to earlier events.
#[derive(Default)]
pub(super) struct Answers(Mutex<AnswerQueue>);

#[derive(Default)]
struct AnswerQueue {
    /// The number of the event that is answered next.
    next: u64,
    /// The answers that came early, by the number of their event, each with the memory charged for it.
    waiting: BTreeMap<u64, (PendingOk, Charge)>,
    /// The tasks in [`Answers::reach`], by the number of their event.
    waiters: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Answers {
    /// Sends an answer once all earlier events have theirs. Returns how many answers this call has sent.
    pub(super) fn add(&self, number: u64, answer: PendingOk, outbound: &Outbound) -> usize {
        let mut state = self.0.lock();
        if number != state.next {
            let mut memory = Charge::new(outbound.account());
            memory.set(size_of::<PendingOk>() + answer.frame.len());
            state.waiting.insert(number, (answer, memory));
            return 0;
        }

        let mut next = Some(answer);
        let mut sent = 0;
        while let Some(answer) = next {
            match answer.announced {
                Some(id) => outbound.answer(id, answer.frame),
                None => outbound.push(answer.frame),
            };
            sent += 1;
            state.next += 1;
            let number = state.next;
            next = state.waiting.remove(&number).map(|(answer, _)| answer);
        }

        let number = state.next;

        // Dropping the sender wakes the task that waits in `reach` for the next event.
        drop(state.waiters.remove(&number));
        sent
    }

    /// Returns when all events before this one are answered.
    pub(super) async fn reach(&self, number: u64) {
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.0.lock();
            if number == state.next {
                return;
            }
            state.waiters.insert(number, sender);
        }

        // `add` wakes this task by dropping the sender.
        let _ = receiver.await;
    }
}
