//! The answers to one connection's offers, in the order of the offers.

use std::collections::BTreeMap;

use esker_live::{Charge, Frame, Outbound};
use esker_nostr::EventId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The answer to one offer.
pub(super) struct Answer {
    pub(super) frame: Frame,
    /// The event's id, if the outgoing buffer keeps the event back until this answer.
    pub(super) announced: Option<EventId>,
}

/// The answers that wait for those to earlier offers.
#[derive(Default)]
pub(super) struct Answers(Mutex<State>);

#[derive(Default)]
struct State {
    /// The number of the offer that is answered next.
    next: u64,
    waiting: BTreeMap<u64, (Answer, Charge)>,
    /// The offers that wait for their turn to be answered.
    turns: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Answers {
    /// Sends the answer to an offer as soon as all earlier offers are answered. Returns how many answers were sent now.
    pub(super) fn add(&self, number: u64, answer: Answer, outbound: &Outbound) -> usize {
        let mut state = self.0.lock();
        if number != state.next {
            let mut memory = Charge::new(outbound.account());
            memory.set(size_of::<Answer>() + answer.frame.len());
            state.waiting.insert(number, (answer, memory));
            return 0;
        }
        let (mut next, mut sent) = (Some(answer), 0);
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
        drop(state.turns.remove(&number));
        sent
    }

    /// Returns when all offers before this one are answered.
    pub(super) async fn reach(&self, number: u64) {
        let (sender, turn) = oneshot::channel();
        {
            let mut state = self.0.lock();
            if number == state.next {
                return;
            }
            state.turns.insert(number, sender);
        }
        // The sender is dropped at its turn.
        let _ = turn.await;
    }
}
