//! The contents of an in-memory store, and the handles that share it.
//!
//! A *handle* is one `MemoryEngine`, which stands in for one process.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use esker_coord_api::{Channel, Clock, JobChange, Name, NewEvent, Payload, WakeHub, channels};

use crate::{
    locks::Locks, queues::Jobs, schedules::Schedules, streams::Streams,
    transactions::lock_manager::LockManager, worker::presence::Workers,
};

/// All committed data. A clone is a snapshot.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) jobs: Jobs,
    pub(crate) streams: Streams,
    pub(crate) locks: Locks,
    pub(crate) schedules: Schedules,
    pub(crate) secrets: BTreeMap<String, Vec<u8>>,
    pub(crate) workers: Workers,
}

impl State {
    /// Runs `work`, and then applies its consequences: updates the workflow steps, and adds the changes of jobs to
    /// their journals (CJ-15). Adds the channels that must be woken to `wakes`.
    pub(crate) fn change<T>(
        &mut self,
        now: i64,
        wakes: &mut Vec<Channel>,
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.jobs.journal_snapshot();
        let value = work(self);
        self.jobs.settle_steps(now);
        wakes.extend(
            self.jobs
                .queues_to_wake
                .drain(..)
                .map(|queue| channels::queue(&queue)),
        );
        for (queue, change) in self.jobs.changes_since(&before) {
            self.add_to_journal(&queue, &change, now, wakes);
        }
        value
    }

    /// Adds a change to the journal of a queue, and adds the channels of that journal and of the job's end to `wakes`.
    pub(crate) fn add_to_journal(
        &mut self,
        queue: &Name,
        change: &JobChange,
        now: i64,
        wakes: &mut Vec<Channel>,
    ) {
        let journal = Name::journal(queue);
        let event = Payload::json(change).expect("a change is shallow");
        self.streams.publish(&journal, NewEvent::new(event), now);
        wakes.extend([channels::stream(&journal), channels::ended(change.job)]);
    }
}

/// The data that the handles of one store share.
pub(crate) struct Shared {
    pub(crate) clock: Clock,
    state: Mutex<State>,
    hubs: Mutex<Hubs>,
    /// The locks that open transactions hold. The named locks of the API are in `State::locks`.
    pub(crate) lock_manager: LockManager,
}

/// The listeners of each handle.
#[derive(Default)]
struct Hubs {
    /// The number of the newest handle.
    last: u64,
    /// The open handles, by number.
    open: BTreeMap<u64, WakeHub>,
}

impl Shared {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            state: Mutex::default(),
            hubs: Mutex::default(),
            lock_manager: LockManager::default(),
        }
    }

    /// Locks the state for one operation, which is therefore atomic.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Adds a handle and returns its number.
    pub(crate) fn attach(&self) -> (u64, WakeHub) {
        let mut hubs = lock(&self.hubs);
        hubs.last += 1;
        let number = hubs.last;
        let hub = WakeHub::new();
        hubs.open.insert(number, hub.clone());
        (number, hub)
    }

    /// Closes a handle, its receivers and its transactions.
    pub(crate) fn detach(&self, number: u64) {
        let hub = lock(&self.hubs).open.remove(&number);
        if let Some(hub) = hub {
            hub.close();
            self.lock_manager.close(number);
        }
    }

    pub(crate) fn is_attached(&self, number: u64) -> bool {
        lock(&self.hubs).open.contains_key(&number)
    }

    /// Wakes the listeners of all handles after a commit. A change in one queue with keys may free a job in any other.
    pub(crate) fn wake(&self, channels: &[Channel]) {
        let mut keyed: Vec<_> = self
            .state()
            .jobs
            .keyed_queues
            .iter()
            .map(channels::queue)
            .collect();
        let is_affected = keyed.iter().any(|queue| channels.contains(queue));
        keyed.retain(|queue| is_affected && !channels.contains(queue));

        let hubs: Vec<WakeHub> = lock(&self.hubs).open.values().cloned().collect();
        for hub in hubs {
            for channel in channels.iter().chain(&keyed) {
                hub.wake(channel);
            }
        }
    }
}

/// Ignores poisoning: no operation panics halfway, so the state is consistent at every moment.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
