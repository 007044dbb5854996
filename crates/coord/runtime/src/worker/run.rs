//! One run of a claimed job: its handler, and the renewal of its claim meanwhile.
//!
//! The [`Lease`] tracks the claim's deadline by this process's clock, so that the handler stops before another worker
//! can claim the job. The run ends with a [`Verdict`], which is then stored.

mod verdict;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use esker_db_api::{panic_message, sleep};
use futures_util::{FutureExt as _, future::select, select_biased};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use self::verdict::Verdict;
use super::{
    attempt::{Attempt, facts::HandlerTimer},
    error::JobError,
    options::WorkOptions,
    outcomes::Observers,
    report::RunOutcome,
    start::{Assignment, Placement, StartGate},
};
use crate::{Error, JobHandle, Outbox, Result, locks::lease::Lease};

/// The time that an aborted task gets to end, even after the grace period.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The parts of its worker that a run needs.
#[derive(Clone, Copy)]
pub(super) struct RunContext<'w> {
    pub(super) options: &'w WorkOptions,
    pub(super) observers: &'w Observers,
    /// Cancelled when no handler may start any more.
    pub(super) stopping: &'w CancellationToken,
    /// Cancelled when the grace period of a stopping worker is over. Handlers are then dropped, and failed calls to the
    /// store are not repeated.
    pub(super) grace_expired: &'w CancellationToken,
    /// The gate of the dispatcher that has claimed the job, and the job's slot and queue. `None` if the job was claimed
    /// directly, as in a test.
    pub(super) dispatched: Option<(&'w StartGate, &'w Assignment)>,
}

impl<'w> RunContext<'w> {
    fn assignment(self) -> Option<&'w Assignment> {
        self.dispatched.map(|(_, assignment)| assignment)
    }

    fn placement(self) -> Placement {
        self.dispatched
            .map_or(Placement::Inline, |(gate, _)| gate.placement)
    }
}

pub(super) struct RunEnd {
    /// An error means that the result could not be stored.
    pub(super) outcome: Result<RunOutcome>,
    /// True if a step that has attempts left has failed in this run.
    pub(super) has_failed_step: bool,
}

/// Why a run has no verdict to store.
enum ClaimLoss {
    Ended,
    /// Errors of the database have prevented the renewal.
    NotRenewed(Error),
}

/// Runs the handler, renews the claim meanwhile, and stores the result.
pub(super) async fn run(
    handle: JobHandle,
    handler: impl AsyncFnOnce(&Attempt) -> Result<(), JobError>,
    context: RunContext<'_>,
) -> RunEnd {
    let assignment = context.assignment();
    let queue = assignment.map(|assignment| Arc::clone(&assignment.queue));
    // The claim is renewed early if the job may have been cancelled, because the renewal of a cancelled job fails.
    let lease = Lease::of_claim(
        handle.requested_at,
        handle.job().options.visibility_timeout_s,
        context.options.heartbeats,
    )
    .renewed_early_by(assignment.map(|assignment| assignment.maybe_cancelled.clone()))
    .with_shared_timer(assignment.map(|assignment| &*assignment.first_renewals));
    let job = Attempt::new(handle, lease, context.stopping.clone(), queue);

    let outcome = supervise(Arc::clone(&job), handler, context).await;
    context
        .observers
        .report(&job, *outcome.as_ref().unwrap_or(&RunOutcome::Lost));
    RunEnd {
        outcome,
        has_failed_step: job.facts.has_failed_step.load(Relaxed),
    }
}

/// Runs the handler until it returns, loses its claim or is interrupted. Then lets it clean up, drops it, and stores
/// the verdict.
async fn supervise(
    job: Arc<Attempt>,
    handler: impl AsyncFnOnce(&Attempt) -> Result<(), JobError>,
    context: RunContext<'_>,
) -> Result<RunOutcome> {
    let lease = &job.lease;

    // The lease counts from the claim's request, so it may be over when a slow claim returns. The claim may still be
    // valid in the store, so release the job, which keeps this attempt from counting.
    if lease.has_ended() {
        return Box::pin(Verdict::release().store(&job, context)).await;
    }

    // The first of four events ends the handler's run:
    // - The handler returns. `lease.during` gives `None` instead if the lease has ended first.
    // - The renewals end, because the claim is lost or the database keeps failing.
    // - The worker's grace period expires.
    // - The job is interrupted: it has timed out, is suspended to sleep, or is aborted with an error.
    let mut work = Box::pin(AssertUnwindSafe(call_handler(&job, handler, context)).catch_unwind());
    let mut grace_expired = pin!(context.grace_expired.cancelled().fuse());
    let mut renewing = pin!(renew_claim(&job).fuse());
    let verdict = select_biased! {
        done = pin!(lease.during(work.as_mut()).fuse()) => done.map(|done| Verdict::of(done, &job)).ok_or(ClaimLoss::Ended),
        lost = renewing => Err(lost.err().map_or(ClaimLoss::Ended, ClaimLoss::NotRenewed)),
        () = grace_expired => Ok(Verdict::release()),
        why = pin!(job.interrupted().fuse()) => Ok(Verdict::after(why)),
    };

    // Only a handler that has asked for its cancellation token gets time to clean up. After a timeout it gets the grace
    // period, with its claim still renewed. After a lost claim it gets the rest of the lease.
    let has_timed_out = job.interruption.has_timed_out.load(Relaxed);
    let has_token = job.cancel_token();
    let may_clean_up = has_token && (has_timed_out || matches!(verdict, Err(ClaimLoss::Ended)));
    if may_clean_up {
        let time_is_over = async {
            if has_timed_out {
                select(pin!(sleep(context.options.grace)), renewing.as_mut()).await;
            } else {
                lease.ended().await;
            }
        };
        select_biased! {
            _ = pin!(lease.during(work.as_mut()).fuse()) => {}
            () = Box::pin(time_is_over).fuse() => {}
            () = grace_expired => {}
        }
    }

    // Drop the handler before its job is given back. Dropping can panic too.
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop(work))) {
        tracing::error!(
            queue = %job.queue,
            job = job.id,
            panic = panic_message(&*panic),
            "dropping a handler panicked"
        );
    }

    // A handler in its own tokio task was only aborted by that drop, and runs until its next await. Wait a limited time
    // for it, so that it does not overlap with the job's next attempt.
    if let Some(task) = job.take_aborted_task() {
        let time_is_over = async {
            // A handler that has had its time to clean up gets no second grace period.
            if !may_clean_up {
                context
                    .grace_expired
                    .run_until_cancelled(sleep(context.options.grace))
                    .await;
            }
            sleep(ABORT_TIMEOUT).await;
        };
        select_biased! {
            _ = task.fuse() => {}
            _ = renewing => {}
            () = Box::pin(time_is_over).fuse() => {
                tracing::warn!(
                    queue = %job.queue,
                    job = job.id,
                    "a handler blocks its thread, and keeps its slot until it ends"
                );
            }
        }
        // Cancel again, because the task may have asked for its cancellation token only after the first call.
        job.cancel_token();
    }

    match verdict {
        Ok(verdict) => verdict.store(&job, context).await,
        Err(loss) => {
            let error = match loss {
                ClaimLoss::Ended => None,
                ClaimLoss::NotRenewed(error) => Some(error.report()),
            };
            tracing::warn!(
                queue = %job.queue,
                job = job.id,
                error,
                "a job was cancelled or its claim was lost; its handler was dropped"
            );
            Ok(RunOutcome::Lost)
        }
    }
}

/// Waits until the job may start, and runs its handler.
async fn call_handler(
    job: &Attempt,
    handler: impl AsyncFnOnce(&Attempt) -> Result<(), JobError>,
    context: RunContext<'_>,
) -> Result<(), JobError> {
    let span = tracing::info_span!("job", queue = %job.queue, id = job.id, attempt = job.attempts);
    #[cfg(feature = "opentelemetry")]
    crate::telemetry::follow(&span, job.trace_context.as_deref());

    // The permits, such as the slot, are held until the handler ends.
    let _permits = match context.dispatched {
        Some((gate, assignment)) => {
            let permits = gate
                .wait_for_start(job, assignment)
                .await
                .ok_or_else(JobError::release)?;
            context.observers.wait_for_room().await;
            Some(permits)
        }
        None => None,
    };
    let _timer = HandlerTimer::start(job);
    if let Some(timeout) = Outbox::default_timeout(job) {
        job.set_timeout(timeout);
    }

    let handler = pin!(async { handler(job).await }.instrument(span));
    match context.placement() {
        // This handler spawns a task that calls `drive` itself.
        Placement::Tasks => handler.await?,
        _ => job.drive(handler).await?,
    }

    // A typed handler's return value is kept in memory until its middleware has succeeded too.
    job.store_held_result().await
}

/// Renews the claim, and returns when it is lost. A claim that the handler's own transaction may have ended, by
/// acknowledging the job, does not count as lost.
async fn renew_claim(attempt: &Attempt) -> Result<()> {
    let handle = &attempt.handle;
    let job = handle.job();

    let renew = async || {
        let held = handle.heartbeat(job.options.visibility_timeout_s).await?;
        Ok(held || attempt.may_be_acknowledged().await?)
    };
    let failed = |error: &Error| {
        tracing::warn!(
            queue = %job.queue,
            job = job.id,
            error = error.report(),
            "could not renew a claim; retrying"
        );
    };

    attempt.lease.renew_until_lost(renew, failed).await
}
