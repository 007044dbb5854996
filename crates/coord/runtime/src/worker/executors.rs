//! The places in which a dispatcher's handlers run. An executor is one process: the dispatcher's own, or
//! one that a supervisor has started. Each job goes to the least busy executor (WORK-11).
//!
//! The dispatcher's claim loop claims jobs according to the total capacity, so it is told of each change.
//!
//! A handler may keep running after the dispatcher has given up its job. Its slot is then *abandoned*, and does not
//! count towards the capacity until the handler ends.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tokio::sync::{mpsc, oneshot};

use super::slot::SlotMessage;

/// Identifies an executor within its dispatcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExecutorId(u64);

/// The executors of one dispatcher.
pub struct Executors {
    state: Mutex<ExecutorPool>,
    claim_loop: mpsc::UnboundedSender<SlotMessage>,
}

/// The load of each executor, and the jobs that wait for a slot. A job waits only while no executor has a free one.
#[derive(Default)]
struct ExecutorPool {
    last_id: u64,
    loads: BTreeMap<ExecutorId, ExecutorLoad>,
    /// The claimed jobs that wait for a slot, in claim order.
    waiting: VecDeque<oneshot::Sender<ExecutorSlot>>,
}

struct ExecutorLoad {
    capacity: usize,
    /// The occupied slots, including the abandoned ones.
    running: usize,
    /// The running handlers whose jobs the dispatcher has given up, for example after a timeout.
    abandoned: usize,
}

impl ExecutorPool {
    /// Occupies a slot of the executor with the fewest running handlers. Returns `None` if all executors are full.
    fn occupy_least_busy(&mut self) -> Option<ExecutorId> {
        let with_free_slots = self
            .loads
            .iter_mut()
            .filter(|(_, load)| load.running < load.capacity);
        let (id, load) = with_free_slots.min_by_key(|(_, load)| load.running)?;
        load.running += 1;
        Some(*id)
    }
}

impl Executors {
    pub(super) fn new(claim_loop: mpsc::UnboundedSender<SlotMessage>) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            claim_loop,
        })
    }

    /// Adds an executor that runs `capacity` jobs at a time. It gets jobs until the result is dropped.
    pub fn add(self: &Arc<Self>, capacity: usize) -> Executor {
        let load = ExecutorLoad {
            capacity,
            running: 0,
            abandoned: 0,
        };
        let mut state = self.state();
        state.last_id += 1;
        let id = ExecutorId(state.last_id);
        state.loads.insert(id, load);

        self.start_waiting_jobs(state);
        self.announce_capacity();
        Executor {
            executors: Arc::clone(self),
            id,
        }
    }

    /// Returns the number of claimed jobs that can run at the same time.
    pub(super) fn capacity(&self) -> usize {
        let state = self.state();
        state
            .loads
            .values()
            .map(|load| load.capacity - load.abandoned)
            .sum()
    }

    /// Returns a free slot, or else a receiver that gets one after all earlier callers.
    pub(super) fn acquire(self: &Arc<Self>) -> Result<ExecutorSlot, oneshot::Receiver<ExecutorSlot>> {
        let mut state = self.state();
        if let Some(id) = state.occupy_least_busy() {
            return Ok(self.slot(id));
        }

        let (sender, receiver) = oneshot::channel();
        state.waiting.push_back(sender);
        Err(receiver)
    }

    /// Gives the free slots to the waiting jobs, in order, and releases the lock.
    fn start_waiting_jobs(self: &Arc<Self>, mut state: MutexGuard<'_, ExecutorPool>) {
        let mut starting = Vec::new();
        while let Some(job) = state.waiting.pop_front() {
            if job.is_closed() {
                continue;
            }
            let Some(id) = state.occupy_least_busy() else {
                state.waiting.push_front(job);
                break;
            };
            starting.push((job, self.slot(id)));
        }

        // A job may stop waiting at any moment. Its slot is then dropped here, which takes the lock.
        drop(state);
        for (job, slot) in starting {
            drop(job.send(slot));
        }
    }

    /// Creates the handle of a slot that `occupy_least_busy` has already counted.
    fn slot(self: &Arc<Self>, executor: ExecutorId) -> ExecutorSlot {
        ExecutorSlot {
            executors: Arc::clone(self),
            executor,
            is_abandoned: AtomicBool::new(false),
        }
    }

    fn announce_capacity(&self) {
        let _stopped = self.claim_loop.send(SlotMessage::CapacityChanged);
    }

    fn state(&self) -> MutexGuard<'_, ExecutorPool> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The registration of an executor. Once it is dropped, the executor gets no further job.
#[must_use]
pub struct Executor {
    executors: Arc<Executors>,
    id: ExecutorId,
}

impl Executor {
    /// Returns the id that the slots of this executor have.
    pub fn id(&self) -> ExecutorId {
        self.id
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.executors.state().loads.remove(&self.id);
        self.executors.announce_capacity();
    }
}

/// The slot of one handler. Whoever runs the handler holds it until the handler has really ended.
pub struct ExecutorSlot {
    executors: Arc<Executors>,
    executor: ExecutorId,
    is_abandoned: AtomicBool,
}

impl ExecutorSlot {
    /// Returns the executor that must run the handler.
    pub fn executor(&self) -> ExecutorId {
        self.executor
    }
}

impl Drop for ExecutorSlot {
    fn drop(&mut self) {
        let is_abandoned = *self.is_abandoned.get_mut();
        let mut state = self.executors.state();
        if let Some(load) = state.loads.get_mut(&self.executor) {
            load.running -= 1;
            load.abandoned -= usize::from(is_abandoned);
        }

        self.executors.start_waiting_jobs(state);
        if is_abandoned {
            self.executors.announce_capacity();
        }
    }
}

/// The dispatcher's own reference to a slot. Dropping it while the handler still holds the slot marks the slot as
/// abandoned.
pub(super) struct SlotGuard(Arc<ExecutorSlot>);

impl SlotGuard {
    pub(super) fn new(slot: ExecutorSlot) -> Self {
        Self(Arc::new(slot))
    }

    /// Returns the reference that the job keeps. Whoever runs the handler upgrades it to hold the slot.
    pub(super) fn downgrade(&self) -> Weak<ExecutorSlot> {
        Arc::downgrade(&self.0)
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let slot = &self.0;
        // No handler holds the slot, so dropping this last reference frees it.
        if Arc::strong_count(slot) == 1 {
            return;
        }

        slot.is_abandoned.store(true, Relaxed);
        if let Some(load) = slot.executors.state().loads.get_mut(&slot.executor) {
            load.abandoned += 1;
        }
        slot.executors.announce_capacity();
    }
}
