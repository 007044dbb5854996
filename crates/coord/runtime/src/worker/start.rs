//! Decides when and where a claimed job starts: in a free slot (CJ-18), or alone after a crash (CJ-21).
//!
//! A last attempt that follows a crash is [isolated](super::isolation), in case this job has caused the crash.

use std::{
    future::pending,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{FutureExt as _, select_biased};
use tokio::sync::SemaphorePermit;
use tokio_util::sync::CancellationToken;

use super::{
    attempt::{Attempt, result_waits::ResultWaits},
    executors::{Executors, SlotGuard},
    isolation::DispatcherGroup,
    served_queue::ServedQueue,
    slot::Slot,
};
use crate::{Crash, Result, locks::lease::FirstRenewals, wakes::change_signal::ChangeReceiver};

/// The place in which a dispatcher's handlers run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Placement {
    /// Inside the dispatcher's own future.
    #[default]
    Inline,
    /// In a tokio task for each job.
    Tasks,
    /// In the process that has started this one as its child. The worker ends when that process does.
    ParentProcess,
    /// In supervised processes that run several jobs at a time.
    SharedProcesses,
    /// In supervised processes that run one job at a time.
    SingleJobProcesses,
}

impl Placement {
    /// Returns what dies if a handler kills its process: the whole worker, or only one supervised process.
    pub(super) fn crash_extent(self) -> Crash {
        match self {
            Self::Inline | Self::Tasks | Self::ParentProcess => Crash::Worker,
            Self::SharedProcesses | Self::SingleJobProcesses => Crash::Process,
        }
    }
}

/// The queue and slot of a claimed job, and the signals that its dispatcher sends to it. The receivers were subscribed
/// before the claim, so they miss no change after it.
pub(super) struct Assignment {
    pub(super) queue: Arc<ServedQueue>,
    pub(super) slot: Slot,
    /// The timers for the first renewal of the claim, shared by the jobs that were claimed together.
    pub(super) first_renewals: Arc<FirstRenewals>,
    /// The job's claim is then checked at once.
    pub(super) maybe_cancelled: ChangeReceiver,
    /// Changes when the queue's settings do, which may make a prefetch outdated. `None` if the queue allows none.
    pub(super) settings_changed: Option<ChangeReceiver>,
    /// Set for a suspect, which waits for this token. It is cancelled when the dispatcher's other jobs have ended
    /// (CJ-21).
    pub(super) start_alone: Option<CancellationToken>,
    /// Set for a job that was claimed ahead, which is released unless it has a slot when this is cancelled (CQ-40).
    pub(super) ahead_until: Option<CancellationToken>,
}

/// Lets the claimed jobs of one dispatcher start.
pub(super) struct StartGate {
    pub(super) placement: Placement,
    pub(super) executors: Arc<Executors>,
    pub(super) group: Arc<DispatcherGroup>,
    pub(super) result_waits: Arc<ResultWaits>,
}

/// The capacity that a job takes while its handler runs.
#[derive(Default)]
pub(super) struct StartPermits<'d> {
    /// The job's slot, unless it has an extra process.
    slot: Option<SlotGuard>,
    /// The permission to start a process for this job alone.
    extra_process: Option<SemaphorePermit<'d>>,
    /// The job's share of the group's semaphore: one permit, or all of them for a suspect, which thereby runs alone. It
    /// is `None` if the wait has timed out, and the job then starts anyway.
    group: Option<SemaphorePermit<'d>>,
}

impl StartGate {
    /// Waits until a job may start. Returns `None` if it must be released instead, because the worker stops, a request
    /// to the store has failed, or the job was cancelled or its queue's settings have changed while it waited.
    pub(super) async fn wait_for_start(
        &self,
        job: &Attempt,
        assignment: &Assignment,
    ) -> Option<StartPermits<'_>> {
        let stopping = &job.stopping;
        let is_suspect = assignment.start_alone.is_some();
        let mut permits = StartPermits::default();

        if let Some(others_have_ended) = &assignment.start_alone {
            job.begin_isolation(Crash::Worker).await.ok()?;
            stopping
                .run_until_cancelled(others_have_ended.cancelled())
                .await?;
        } else if self.follows_process_crash(job).await.ok()? {
            job.begin_isolation(Crash::Process).await.ok()?;
            // An extra process is needed only if the usual processes run several jobs at a time.
            if self.placement == Placement::SharedProcesses {
                let reserving = self.group.reserve_extra_process();
                permits.extra_process = stopping.run_until_cancelled(reserving).await?;
            }
        }

        // `begin_isolation` has set `previous_crash` in both cases above.
        let follows_crash = job.isolation.previous_crash.get().is_some();
        let mut has_waited = follows_crash;

        if permits.extra_process.is_none() {
            let slot = match self.executors.acquire() {
                Ok(slot) => slot,
                Err(next_slot) => {
                    has_waited = true;
                    select_biased! {
                        () = pin!(stopping.cancelled().fuse()) => return None,
                        () = pin!(prefetch_is_outdated(assignment).fuse()) => return None,
                        slot = next_slot.fuse() => slot.ok()?,
                        () = pin!(lookahead_is_over(assignment).fuse()) => return None,
                    }
                }
            };
            let slot = permits.slot.insert(SlotGuard::new(slot));
            job.slot.get_or_init(|| slot.downgrade());
            job.result_waits.get_or_init(|| self.result_waits.clone());
        }

        // An ordinary job waits while a suspect runs in any dispatcher of the worker. A suspect waits until nothing
        // runs. The wait ends after the duration of a claim (`timeout_s`), because a running handler may be waiting for
        // this job.
        permits.group = self.group.try_enter().filter(|_| !is_suspect);
        let timeout_s = job.options.visibility_timeout_s;
        if permits.group.is_none() {
            has_waited = true;
            let entering = self
                .group
                .enter(is_suspect, Duration::from_secs(timeout_s.unsigned_abs()));
            permits.group = stopping.run_until_cancelled(Box::pin(entering)).await?;
        }
        job.isolation
            .runs_alone
            .store(follows_crash && permits.group.is_some(), Relaxed);

        job.recount_attempt().await.ok()?;

        let may_be_cancelled = has_waited && assignment.maybe_cancelled.has_changed();
        // The same signal follows a change of the settings, such as a pause, so a job that was claimed ahead goes back.
        let is_ahead = assignment.ahead_until.is_some();
        if may_be_cancelled && (is_ahead || !job.handle.heartbeat(timeout_s).await.ok()?) {
            return None;
        }
        (!stopping.is_cancelled()).then_some(permits)
    }

    /// Returns whether the job needs a process of its own: this is its last attempt, the store has recorded a crash for
    /// it, and its queue isolates such jobs.
    async fn follows_process_crash(&self, job: &Attempt) -> Result<bool> {
        let is_last_retry = job.attempts > 1 && job.attempts >= job.options.max_attempts;
        if !is_last_retry || self.placement.crash_extent() != Crash::Process {
            return Ok(false);
        }

        let read = || job.handle.engine.job_details(job.queue.clone(), job.id);
        let details = Box::pin(job.retrying(read)).await?;
        let has_crashed = details.is_some_and(|details| details.facts.crash.is_some());
        Ok(has_crashed && job.queue_settings().await?.isolate)
    }
}

impl Attempt {
    /// Marks the attempt as isolated, and lowers the stored count of attempts by one while the job waits. Another job's
    /// crash during that wait then does not use up this job's last attempt.
    async fn begin_isolation(&self, crash: Crash) -> Result<()> {
        let plan = match crash {
            Crash::Process => "it gets a process of its own",
            Crash::Worker => "this worker starts no other job until it has run alone",
        };
        tracing::warn!(queue = %self.queue, job = self.id, "a job's last attempt follows a crash; {plan}");

        self.isolation.previous_crash.get_or_init(|| crash);
        self.isolation.is_attempt_uncounted.store(true, Relaxed);
        self.set_attempts(self.attempts - 1).await
    }

    /// Restores the count of attempts that `begin_isolation` has lowered, before the job starts or is released.
    pub(super) async fn recount_attempt(&self) -> Result<()> {
        if self.isolation.is_attempt_uncounted.load(Relaxed) {
            self.set_attempts(self.attempts).await?;
            self.isolation.is_attempt_uncounted.store(false, Relaxed);
        }
        Ok(())
    }

    /// Writes the job's count of attempts to the store, and retries after transient errors.
    async fn set_attempts(&self, attempts: i64) -> Result<()> {
        let handle = &self.handle;
        let write = || {
            handle
                .engine
                .set_attempts(handle.queue(), handle.claim.clone(), attempts)
        };
        Box::pin(self.retrying(write)).await
    }
}

/// Resolves when the settings under which a job was prefetched have changed. It never resolves for a suspect, or in a
/// queue without prefetching.
async fn prefetch_is_outdated(assignment: &Assignment) {
    match assignment
        .settings_changed
        .clone()
        .filter(|_| assignment.start_alone.is_none())
    {
        Some(mut settings_changed) => settings_changed.changed().await,
        None => pending().await,
    }
}

/// Resolves when a job that was claimed ahead has waited long enough, and never for another job.
async fn lookahead_is_over(assignment: &Assignment) {
    match &assignment.ahead_until {
        Some(is_over) => is_over.cancelled().await,
        None => pending().await,
    }
}
