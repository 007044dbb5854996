//! Keeps a job that may have caused a crash from using up the last attempts of others (CJ-21).
//!
//! A crash costs each running job an attempt, and nobody knows which of them has caused it. So if such a job has only
//! one attempt left, that *last attempt* runs alone:
//!
//! - If the whole worker has died, the job is a *suspect*, and the worker runs nothing beside it.
//! - If the worker runs its handlers in child processes and only one of them has died, the job gets an extra process.
//!
//! Before a suspect starts, its dispatcher waits for its own jobs, and for two semaphores of this module:
//!
//! - `DispatcherGroup::running` counts the jobs of all dispatchers of the worker.
//! - `LAST_ATTEMPTS` counts the last attempts of all workers in the process, which a crash would end permanently.
//!
//! Both act as read-write locks: an ordinary job takes one permit, and a suspect takes all.

use std::{cell::Cell, pin::pin, sync::Once, time::Duration};

use esker_db_api::sleep;
use futures_util::{FutureExt as _, select_biased};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The most processes that a worker runs for isolated jobs, in addition to its usual ones.
const MAX_EXTRA_PROCESSES: usize = 2;

/// The number of permits in each of the two semaphores. It only needs to exceed any possible number of concurrent jobs.
const ALL: u32 = 1 << 28;

/// A last attempt takes one permit, and a suspect takes all. The permits are taken before the claim, because a claim
/// uses up the attempt even if the process dies before the job starts.
static LAST_ATTEMPTS: Semaphore = Semaphore::const_new(ALL as usize);

thread_local! {
    // The semaphore for last attempts. It is `LAST_ATTEMPTS`, except inside `SimulatedProcess::run`.
    static PROCESS: Cell<&'static Semaphore> = const { Cell::new(&LAST_ATTEMPTS) };
}

/// A substitute for `LAST_ATTEMPTS`. A simulation test runs many processes on one thread, so each needs its own.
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

/// Takes a permit for each of the jobs that are about to be claimed, because any of them may be a last attempt. Returns
/// `None` while a suspect runs or waits.
pub(super) fn try_reserve(jobs: usize) -> Option<Permits> {
    PROCESS.get().try_acquire_many(u32::try_from(jobs).ok()?).ok()
}

/// Takes all permits for last attempts, so that a suspect may be claimed. Returns `None` after `longest`.
pub(super) async fn reserve_all(longest: Duration) -> Option<Permits> {
    acquire_within(PROCESS.get(), ALL, longest).await
}

/// The state that the dispatchers of one worker share. `esker worker` has a dispatcher for each kind of child process.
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

/// Acquires permits, or returns `None` after `longest`. Without that limit, a running handler that waits for the job
/// that wants the permits would cause a deadlock.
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
