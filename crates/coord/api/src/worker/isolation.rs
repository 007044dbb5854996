//! Keeps a job that may have caused a crash from using up the last attempts of others (CJ-21).
//!
//! Nobody knows which job has caused a crash, so each job that was running gets its last attempt alone:
//!
//! - If the whole worker has died, the job is a *suspect*, and the worker runs nothing beside it. The
//!   claim loop waits for its own jobs, a [`DispatcherGroup`] for those of the worker's other dispatchers,
//!   and the permits of this module for the last attempts of other workers in the process.
//! - If only one of the worker's processes has died, the job gets a process of its own.
//!
//! A *dispatcher* runs the jobs of some queues, and its *claim loop* claims them. The semaphores in this module act as
//! read-write locks: an ordinary job takes one permit, and a suspect takes all.

use std::{cell::Cell, pin::pin, sync::Once, time::Duration};

use esker_db_api::sleep;
use futures_util::{FutureExt as _, select_biased};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The most processes that a worker runs for isolated jobs, in addition to its usual ones.
const MAX_EXTRA_PROCESSES: usize = 2;

/// The number of permits in such a semaphore. It only needs to exceed any possible number of concurrent jobs.
const ALL: u32 = 1 << 28;

/// A last attempt takes one permit, and a suspect takes all. They are taken before the claim, because a
/// last attempt is lost with its process even if it has not started.
static LAST_ATTEMPTS: Semaphore = Semaphore::const_new(ALL as usize);

thread_local! {
    // The semaphore for last attempts. It is `LAST_ATTEMPTS`, except inside `SimulatedProcess::run`.
    static PROCESS: Cell<&'static Semaphore> = const { Cell::new(&LAST_ATTEMPTS) };
}

/// What the workers of one process share. A simulation runs many processes on one thread, so it gives each its own.
pub struct SimulatedProcess(&'static Semaphore);

impl Default for SimulatedProcess {
    fn default() -> Self {
        Self(Box::leak(Box::new(Semaphore::new(ALL as usize))))
    }
}

impl SimulatedProcess {
    /// Runs `work` as a part of this process.
    pub fn run(&self, work: impl FnOnce()) {
        let outer = PROCESS.replace(self.0);
        work();
        PROCESS.set(outer);
    }
}

/// Permits of the process's semaphore for last attempts.
pub(super) type Permits = SemaphorePermit<'static>;

/// Returns the permits for so many last attempts, unless a suspect runs or waits.
pub(super) fn try_reserve(jobs: usize) -> Option<Permits> {
    PROCESS.get().try_acquire_many(u32::try_from(jobs).ok()?).ok()
}

/// Takes all permits for last attempts, so that a suspect may be claimed. Returns `None` after `longest`.
pub(super) async fn reserve_all(longest: Duration) -> Option<Permits> {
    acquire_within(PROCESS.get(), ALL, longest).await
}

/// The dispatchers of one worker. A supervisor has one dispatcher for each kind of process.
pub struct DispatcherGroup {
    /// A running job takes one permit, and a suspect takes all.
    running: Semaphore,
    /// One permit for each process that may be started for an isolated job.
    extra_processes: Semaphore,
    /// Makes only the first dispatcher log that the worker stops.
    pub(super) stop_logged: Once,
}

impl Default for DispatcherGroup {
    fn default() -> Self {
        Self {
            running: Semaphore::new(ALL as usize),
            extra_processes: Semaphore::new(MAX_EXTRA_PROCESSES),
            stop_logged: Once::new(),
        }
    }
}

impl DispatcherGroup {
    pub(super) fn is_idle(&self) -> bool {
        self.running.available_permits() == ALL as usize
    }

    /// Lets an ordinary job start, unless a suspect runs or waits.
    pub(super) fn try_enter(&self) -> Option<SemaphorePermit<'_>> {
        self.running.try_acquire().ok()
    }

    /// Waits until a job may start: an ordinary job until no suspect runs, and a suspect until nothing runs. Returns
    /// `None` after `longest`.
    pub(super) async fn enter(&self, is_suspect: bool, longest: Duration) -> Option<SemaphorePermit<'_>> {
        let permits = if is_suspect { ALL } else { 1 };
        acquire_within(&self.running, permits, longest).await
    }

    /// Waits until another process may be started.
    pub(super) async fn reserve_extra_process(&self) -> Option<SemaphorePermit<'_>> {
        self.extra_processes.acquire().await.ok()
    }
}

/// The wait has a limit, because a running handler may itself wait for the job that wants the permits.
async fn acquire_within(
    semaphore: &Semaphore,
    permits: u32,
    longest: Duration,
) -> Option<SemaphorePermit<'_>> {
    select_biased! {
        permits = pin!(semaphore.acquire_many(permits).fuse()) => permits.ok(),
        () = pin!(sleep(longest).fuse()) => None,
    }
}
