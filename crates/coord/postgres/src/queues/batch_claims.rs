//! Decides which requests may make a batch claim (CQ-29). `batch_claims.sql` explains those.
//!
//! A batch claim pays only if its jobs end within a second. The sign of that is that the store has just acknowledged
//! many jobs of the queue at once. Handlers that acknowledge in their own transactions never give that sign, so the
//! split of a batch does not conflict with their snapshots.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use esker_coord_api::{ClaimRequest, Name};

/// With fewer jobs, the row of a batch costs more than it saves.
const MIN_JOBS: u8 = 32;

#[derive(Default)]
pub(crate) struct BatchPolicy {
    /// The queues of which [`MIN_JOBS`] were acknowledged at once since their last claim.
    busy_queues: Mutex<BTreeSet<Name>>,
    /// For tests: a claim of any size is a batch claim if its jobs allow that.
    pub(crate) batches_all: bool,
}

impl BatchPolicy {
    pub(crate) fn note_acks(&self, queue: &Name, jobs: usize) {
        if jobs >= MIN_JOBS.into() {
            self.lock().insert(queue.clone());
        }
    }

    /// Notes a claim, and returns the size from which its jobs are a batch, if they may be one.
    pub(crate) fn note_claim(&self, request: &ClaimRequest) -> Option<i32> {
        if self.batches_all {
            return Some(1);
        }
        let is_busy = self.lock().remove(&request.queue);
        (is_busy && request.count >= MIN_JOBS.into()).then_some(MIN_JOBS.into())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<Name>> {
        self.busy_queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
