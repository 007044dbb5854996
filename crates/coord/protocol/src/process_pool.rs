//! A worker's child processes for one kind of queue, or for some consumers.
//!
//! Each [`QueueKind`] has one pool and one dispatcher, and each process of the pool is one of its executors (WORK-11).
//! A pool for consumers has one process, and no dispatcher.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    sync::Arc,
    time::Duration,
};

use esker_coord_runtime::{Execution, ExecutorId, Executors};
use tokio::{sync::Notify, time::timeout};

use super::{
    link::Link,
    options::{QueueKind, QueueSpec},
};

/// The longest time for which a new worker's first process waits for the others.
const START_TOGETHER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ProcessPool {
    pub(super) kind: QueueKind,
    /// The names of the pool's consumers. A pool for jobs has none.
    consumers: Vec<String>,
    /// The number of processes that the supervisor keeps running.
    pub(super) processes: usize,
    /// The number of jobs that each process takes at a time.
    capacity: usize,
    /// The dispatcher's settings for running jobs, which link it to `executors`. The dispatcher takes them out of the
    /// cell when it starts.
    pub(super) execution: Cell<Execution>,
    /// The registry in which each process offers its capacity to the dispatcher.
    executors: Arc<Executors>,
    /// The processes that have started. Some may no longer take jobs.
    started: RefCell<BTreeMap<ExecutorId, Arc<Link>>>,
    has_started: Notify,
}

impl ProcessPool {
    pub(super) fn new(kind: QueueKind, processes: usize, capacity: usize, execution: Execution) -> Self {
        Self {
            kind,
            consumers: Vec::new(),
            processes,
            // The whole pool takes at most `u16::MAX` jobs at a time.
            capacity: capacity.min(usize::from(u16::MAX) / processes),
            executors: execution.executors(),
            execution: Cell::new(execution),
            started: RefCell::default(),
            has_started: Notify::new(),
        }
    }

    /// Returns the pools of some consumers: a process for each blocking consumer, and one for all others. A consumer
    /// therefore never waits for a job, and no job suffers from a consumer's crash or hang (WORK-60).
    pub(super) fn for_consumers(specs: Vec<&QueueSpec>) -> Vec<Self> {
        let (blocking, others): (Vec<_>, Vec<_>) = specs
            .into_iter()
            .partition(|spec| spec.kind() == QueueKind::Blocking);
        let groups = blocking
            .chunks(1)
            .chain([&others[..]])
            .filter(|group| !group.is_empty());

        let pool = |group: &[&QueueSpec]| Self {
            consumers: group.iter().map(|spec| spec.name.clone()).collect(),
            // One process, with a capacity of one. No dispatcher uses the `Execution`.
            ..Self::new(group[0].kind(), 1, 1, Execution::default())
        };
        groups.map(pool).collect()
    }

    /// Returns `true` if this pool runs the jobs or batches of `spec`.
    pub(super) fn serves(&self, spec: &QueueSpec) -> bool {
        match spec.consumer {
            Some(_) => self.consumers.contains(&spec.name),
            None => self.consumers.is_empty() && self.kind == spec.kind(),
        }
    }

    /// The number of jobs that all processes take together.
    pub(super) fn size(&self) -> usize {
        self.processes * self.capacity
    }

    /// Offers a process to the dispatcher until it ends, hangs or retires.
    pub(super) async fn serve(&self, link: &Arc<Link>) {
        let executor = self.executors.add(self.capacity);
        let id = executor.id();
        link.take_jobs_as(executor);
        self.started.borrow_mut().insert(id, Arc::clone(link));
        self.has_started.notify_waiters();

        tokio::select! {
            _ = link.ended() => {}
            () = link.is_stuck.cancelled() => {}
            () = link.is_retiring.cancelled() => {}
        }

        link.stop_taking_jobs();
        self.started.borrow_mut().remove(&id);
    }

    /// Returns the process that the dispatcher has chosen, unless it no longer takes jobs.
    pub(super) fn process(&self, id: ExecutorId) -> Option<Arc<Link>> {
        self.started
            .borrow()
            .get(&id)
            .filter(|link| link.takes_jobs())
            .cloned()
    }

    /// Waits until a process takes jobs, and returns it.
    pub(super) async fn any_process(&self) -> Arc<Link> {
        loop {
            if let Some(link) = self.started.borrow().values().find(|link| link.takes_jobs()) {
                return Arc::clone(link);
            }
            self.has_started.notified().await;
        }
    }

    /// Waits until all processes of a newly started worker are ready, for at most `START_TOGETHER_TIMEOUT`. Otherwise
    /// the first would get the whole backlog of jobs.
    pub(super) async fn wait_for_processes(&self) {
        let all_have_started = async {
            // A process that takes one job at a time cannot take the backlog, so its pool need not wait.
            while self.capacity > 1 && self.started.borrow().len() < self.processes {
                self.has_started.notified().await;
            }
        };
        let _some_are_late = timeout(START_TOGETHER_TIMEOUT, all_have_started).await;
    }
}
