//! Remembers the queues whose jobs arrive one at a time, so that their claims can use a cheaper statement (CQ-41).

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use esker_coord_api::{Exchange, ExchangeReply, Name};

/// The queues from which the last claim of several jobs got exactly one.
#[derive(Default)]
pub(crate) struct QuietQueues(Mutex<BTreeSet<Name>>);

impl QuietQueues {
    pub(super) fn contains(&self, queue: &Name) -> bool {
        self.lock().contains(queue)
    }

    pub(super) fn note_reply(&self, exchange: &Exchange, reply: &ExchangeReply) {
        let mut queues = self.lock();
        for (request, claim) in exchange.claims.iter().zip(&reply.claims) {
            match claim.jobs.len() {
                _ if request.count < 2 => {}
                // A claim that only accompanies an acknowledgement usually finds a quiet queue empty.
                0 if !exchange.acks.is_empty() => {}
                1 => _ = queues.insert(request.queue.clone()),
                _ => _ = queues.remove(&request.queue),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<Name>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
