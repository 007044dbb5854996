//! Several processes on one thread.
//!
//! Each process is a tokio runtime of its own, which runs only when the cluster lets it. A frozen process is
//! skipped, and a crashed one is dropped. Calls on their way to the store run in a further runtime, so they
//! outlive their process.

use std::{collections::BTreeMap, sync::Arc, thread, time::Duration};

use esker_coord_runtime::SimulatedProcess;
use esker_db_api::Instant;
use futures_util::FutureExt as _;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::Notify,
    task::JoinHandle,
};

use crate::{clock::SimulatedClock, history::ProcessId};

/// In real time, the pause between two looks for woken tasks.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

struct Executor {
    runtime: Runtime,
    /// Notified when the runtime has no task left to run.
    idle: Arc<Notify>,
    process: SimulatedProcess,
}

impl Executor {
    /// Only a real engine may use tokio's timers. In a simulation, they would hide a wait from its clock.
    fn new(has_timers: bool) -> Self {
        let idle = Arc::new(Notify::new());
        let parked = Arc::clone(&idle);
        let mut builder = Builder::new_current_thread();
        builder.on_thread_park(move || parked.notify_one());
        if has_timers {
            builder.enable_time();
        }

        Self {
            runtime: builder.build().unwrap(),
            idle,
            process: SimulatedProcess::default(),
        }
    }

    /// Runs the woken tasks until all wait again, and returns whether there were any.
    fn run(&self) -> bool {
        // A task that was woken from outside its runtime is in the global queue.
        let is_woken = self.runtime.metrics().global_queue_depth() > 0;
        if is_woken {
            self.process.run(|| self.runtime.block_on(self.idle.notified()));
        }
        is_woken
    }
}

struct Process {
    executor: Executor,
    /// The process exits when this task ends.
    main: JoinHandle<()>,
    is_frozen: bool,
}

pub(crate) struct Cluster {
    processes: BTreeMap<ProcessId, Process>,
    /// The runtime of the calls to the store.
    pub(crate) network: Handle,
    /// Runs those calls in simulated time. In real time, they have threads of their own.
    simulated_network: Option<Executor>,
}

impl Cluster {
    pub(crate) fn simulated() -> Self {
        let network = Executor::new(false);
        Self {
            processes: BTreeMap::new(),
            network: network.runtime.handle().clone(),
            simulated_network: Some(network),
        }
    }

    pub(crate) fn real(network: Handle) -> Self {
        Self {
            processes: BTreeMap::new(),
            network,
            simulated_network: None,
        }
    }

    pub(crate) fn start(&mut self, id: ProcessId, main: impl Future<Output = ()> + Send + 'static) {
        let executor = Executor::new(self.simulated_network.is_none());
        let process = Process {
            main: executor.runtime.spawn(main),
            executor,
            is_frozen: false,
        };
        self.processes.insert(id, process);
    }

    pub(crate) fn is_alive(&self, id: ProcessId) -> bool {
        self.processes.contains_key(&id)
    }

    /// Freezes or thaws a process, and returns whether that is a change.
    pub(crate) fn set_frozen(&mut self, id: ProcessId, is_frozen: bool) -> bool {
        let process = self.processes.get_mut(&id);
        process.is_some_and(|process| std::mem::replace(&mut process.is_frozen, is_frozen) != is_frozen)
    }

    pub(crate) fn kill(&mut self, id: ProcessId) {
        self.processes.remove(&id);
    }

    pub(crate) fn run_until(&mut self, end: Instant) {
        loop {
            self.run_woken_tasks();
            let left = end - Instant::now();
            if left.is_zero() {
                return;
            }
            self.wait(left);
        }
    }

    /// Makes a call that meets no fault, while the processes go on.
    pub(crate) fn call<T: Send + 'static>(&mut self, call: impl Future<Output = T> + Send + 'static) -> T {
        let mut task = self.network.spawn(call);
        loop {
            self.run_woken_tasks();
            if let Some(answer) = (&mut task).now_or_never() {
                return answer.unwrap();
            }
            self.wait(Duration::from_secs(1));
        }
    }

    fn run_woken_tasks(&mut self) {
        loop {
            let awake = self.processes.values().filter(|process| !process.is_frozen);
            let executors = awake.map(|process| &process.executor);
            let runs = executors
                .chain(&self.simulated_network)
                .filter(|executor| executor.run())
                .count();
            if runs == 0 {
                return;
            }
            self.processes.retain(|_, process| !process.main.is_finished());
        }
    }

    fn wait(&self, limit: Duration) {
        match self.simulated_network {
            Some(_) => SimulatedClock::advance(limit),
            None => thread::sleep(limit.min(POLL_INTERVAL)),
        }
    }
}
