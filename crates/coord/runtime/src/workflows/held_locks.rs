//! Keeps a job from losing a lock between two steps unnoticed (CP-24).
//!
//! A lock ends with its run, and a replay takes it again. Meanwhile another holder may have changed what a saved step has read
//! under it. So a run that holds a lock stays awake, and a new step fails if it would rely on such a result.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use crate::{Attempt, JobError, LOCKS_EXEMPTION_NOTE, Name, worker::attempt::result_waits::with_current_job};

/// The locks that one run holds, by the numbers of their holds.
#[derive(Default)]
pub(crate) struct HeldLocks {
    last_number: u64,
    held: BTreeMap<u64, HeldLock>,
}

struct HeldLock {
    name: String,
    /// The first step whose result this run has replayed under the lock.
    replayed_step: Option<String>,
}

/// Tells a job that its handler holds a lock, until this is dropped.
pub struct LockHold {
    job: Weak<Attempt>,
    number: u64,
}

impl LockHold {
    /// Notes that the handler has got the lock.
    pub fn begin(job: &Attempt, name: &str) -> Self {
        let locks = &mut job.replay().locks;
        locks.last_number += 1;
        let lock = HeldLock {
            name: name.to_owned(),
            replayed_step: None,
        };
        locks.held.insert(locks.last_number, lock);
        Self {
            job: Arc::downgrade(&job.shared()),
            number: locks.last_number,
        }
    }

    /// Like [`begin`](Self::begin), for the handler that calls this, if any.
    pub(crate) fn begin_here(name: &str) -> Option<Self> {
        with_current_job(|job| Self::begin(job, name))
    }
}

impl Drop for LockHold {
    fn drop(&mut self) {
        if let Some(job) = self.job.upgrade() {
            job.replay().locks.held.remove(&self.number);
        }
    }
}

impl Attempt {
    /// Returns the first of the run's locks for which `pick` returns something.
    fn find_lock<T>(&self, pick: impl FnMut(&HeldLock) -> Option<T>) -> Option<T> {
        let replay = self.replay();
        let found = replay.locks.held.values().find_map(pick)?;
        let is_exempt = replay.get(&Name::trusted(LOCKS_EXEMPTION_NOTE)).is_some();
        (!is_exempt).then_some(found)
    }

    pub(super) fn holds_lock(&self) -> bool {
        self.find_lock(|_| Some(())).is_some()
    }

    pub(super) fn note_replayed_result(&self, step: &str) {
        for lock in self.replay().locks.held.values_mut() {
            lock.replayed_step.get_or_insert_with(|| step.to_owned());
        }
    }

    /// The error for a job that is about to be suspended under a lock.
    pub(super) fn sleep_under_lock(&self) -> Option<JobError> {
        self.find_lock(|HeldLock { name, .. }| {
            Some(JobError::fail(format!(
                "the job would release the lock {name:?} while it sleeps or waits; \
                 wait outside of the lock, or give the job a serial key, which it keeps meanwhile; \
                 then redrive it from its first step under the lock"
            )))
        })
    }

    /// The error for a new step under a lock that the job has released since an earlier step.
    pub(super) fn lost_lock(&self, new_step: &str) -> Option<JobError> {
        self.find_lock(|HeldLock { name, replayed_step }| {
            let earlier = replayed_step.as_ref()?;
            Some(JobError::fail(format!(
                "the job was interrupted under the lock {name:?}, which others may have held between the steps \
                 {earlier:?} and {new_step:?}; redrive the job from {earlier:?}, and consider one step or a serial key"
            )))
        })
    }
}
