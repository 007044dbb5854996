//! Passes a consumer's batches to a program (WORK-60).
//!
//! A batch is sent as if it were a job, so the package runs it with the same middleware, timeouts and error hooks. The
//! runtime's `Consumer` drives the [`BatchForwarder`]: it holds the consumer's lock, retries a failed batch, and
//! narrows it down to the failing event. After `JobError::release`, it retries the batch without counting a failure.
//!
//! The batches of one consumer do not overlap in a worker: a batch waits until the program has ended a cancelled run,
//! for at most [`CANCELLED_RUN_TIMEOUT`].

mod spec;

use std::{cell::Cell, future::pending, sync::Arc, time::Duration};

use esker_coord_runtime::{
    BatchHandler, ConsumerFailure, DEFAULT_BATCH_TIMEOUT, EventBatch, JobError, last_error::TIMED_OUT,
};
use serde::Serialize;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{
    failures::{FailedBatch, ReportSender, ReportedCause, RunOrigin},
    link::{Inbox, Link, OnHang, RunChannel},
    messages::{CancelReason, Keys, Outgoing, RunMessage, to_json},
    options::{QueueSpec, duration},
    streams::Event,
};

pub(super) use self::spec::{ConsumerSpec, consumers_of};

/// How long Esker waits, after a handler's timeout, for the program to send the handler's stack trace.
const STACK_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest wait for the end of a cancelled run. Esker kills the run's process sooner, unless it is the app's own
/// process or runs jobs on threads.
const CANCELLED_RUN_TIMEOUT: Duration = Duration::from_secs(10);

/// The payload of a batch's job.
#[derive(Serialize)]
struct BatchPayload<'a> {
    /// The consumer's offset before this batch. The program sends it back as `old_offset`.
    saved_offset: i64,
    /// The program sends it back too.
    version: i64,
    events: Vec<Event<'a>>,
}

/// Gives the batches of one consumer to the program that `next_program` returns.
pub(super) struct BatchForwarder<'a, F> {
    spec: &'a QueueSpec,
    /// Waits for a process that can take a batch, and returns its connection.
    next_program: F,
    /// Receives the reports of failed batches, if the program has asked for them.
    reports: Option<&'a ReportSender>,
    on_hang: OnHang,
    /// Cancelled when the worker begins to stop.
    stop: CancellationToken,
    /// The inbox of the previous run, which closes when the program has ended that run.
    previous_inbox: Cell<Option<Inbox>>,
    /// What `handle` knows about its failure, for the call of `report` that follows.
    previous_failure: Cell<Option<FailedBatch>>,
    /// Cancelled once the report of a crash is delivered or logged. The next batch waits for that, because it may also
    /// kill the process that has this report.
    pending_crash_report: Cell<Option<CancellationToken>>,
}

impl<'a, F: AsyncFn() -> Arc<Link>> BatchForwarder<'a, F> {
    pub(super) fn new(
        spec: &'a QueueSpec,
        next_program: F,
        reports: Option<&'a ReportSender>,
        on_hang: OnHang,
        stop: CancellationToken,
    ) -> Self {
        Self {
            spec,
            next_program,
            reports,
            on_hang,
            stop,
            previous_inbox: Cell::new(None),
            previous_failure: Cell::new(None),
            pending_crash_report: Cell::new(None),
        }
    }

    /// Waits until the program has ended the last run, so that batches do not overlap in a worker. The run's remaining
    /// messages are discarded.
    async fn wait_for_previous_run(&self) {
        // The guard puts the inbox back if this wait is cancelled.
        let mut guard = InboxGuard {
            home: &self.previous_inbox,
            receiver: self.previous_inbox.take(),
        };
        while let Some(inbox) = &mut guard.receiver
            && inbox.recv().await.is_some()
        {}
    }

    /// Waits until the previous batch is out of the way, and a process can take the next.
    async fn wait_for_program(&self) -> Arc<Link> {
        // If the previous run hangs, this batch begins anyway.
        let _hangs = timeout(CANCELLED_RUN_TIMEOUT, self.wait_for_previous_run()).await;
        if let Some(is_reported) = self.pending_crash_report.take() {
            is_reported.cancelled().await;
        }
        if let Some(reports) = self.reports {
            reports.wait_for_room().await;
        }
        (self.next_program)().await
    }

    /// Sends a batch to the program as a job.
    fn begin_run(&self, program: &Arc<Link>, batch: &EventBatch) -> BatchRun<'_> {
        let (channel, inbox) = program.open_run(program.keep_in_use(), self.on_hang);
        let first = &batch.events()[0];
        channel.send(&Outgoing::Job {
            id: first.offset,
            queue: &self.spec.name,
            // A job's token identifies the worker's claim on it. A batch is not claimed, so its token is a placeholder.
            // `max_attempts: 0` says that its attempts are unlimited.
            token: "0".to_owned(),
            attempt: batch.attempt(),
            max_attempts: 0,
            created_at: first.created_at,
            boundary: None,
            trace_context: None,
            keys: Keys::default(),
            payload: to_json(&BatchPayload {
                saved_offset: batch.saved_offset(),
                version: batch.version(),
                events: Event::list(batch.events(), 0),
            }),
        });

        BatchRun {
            channel,
            inbox: InboxGuard {
                home: &self.previous_inbox,
                receiver: Some(inbox),
            },
            stack: None,
        }
    }
}

impl<F: AsyncFn() -> Arc<Link>> BatchHandler for BatchForwarder<'_, F> {
    async fn handle(&self, batch: EventBatch) -> Result<(), JobError> {
        self.previous_failure.set(None);

        let program = self
            .stop
            .run_until_cancelled(self.wait_for_program())
            .await
            .ok_or_else(JobError::release)?;

        let mut run = self.begin_run(&program, &batch);
        let limit = self.spec.timeout.map_or(DEFAULT_BATCH_TIMEOUT, duration);
        let (cause, error) = match timeout(limit, run.wait_for_end(&self.stop)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failure)) => failure,
            Err(_) => {
                run.channel.cancel(|| CancelReason::Timeout);
                // Keep reading for a moment, because the program may send the stack of the handler.
                let _goes_on = timeout(STACK_TIMEOUT, run.wait_for_end(&CancellationToken::new())).await;
                (ReportedCause::Timeout, JobError::retry(TIMED_OUT))
            }
        };

        self.previous_failure.set(Some(FailedBatch {
            cause,
            stack: run.stack.take(),
            origin: Some(RunOrigin {
                link: program,
                run_number: run.channel.run_number,
            }),
        }));
        Err(error)
    }

    fn report(&self, failure: ConsumerFailure) {
        // Without a failed run, the failure was in Esker itself.
        let run = self.previous_failure.take().unwrap_or(FailedBatch {
            cause: ReportedCause::Esker,
            stack: None,
            origin: None,
        });
        self.pending_crash_report
            .set(run.report(&self.spec.name, failure, self.reports));
    }
}

/// Puts a run's inbox into `home` when it is dropped, so that the next batch can wait for the end of that run.
struct InboxGuard<'a> {
    home: &'a Cell<Option<Inbox>>,
    receiver: Option<Inbox>,
}

impl Drop for InboxGuard<'_> {
    fn drop(&mut self) {
        self.home.set(self.receiver.take());
    }
}

/// One batch in a program. Dropping this cancels the run, unless it has ended.
struct BatchRun<'a> {
    channel: RunChannel,
    inbox: InboxGuard<'a>,
    /// The handler's stack trace at its timeout, if the program has sent it.
    stack: Option<String>,
}

impl BatchRun<'_> {
    /// Waits for the message that ends the run. If `stop` is cancelled meanwhile, tells the program that the worker is
    /// stopping, and keeps waiting.
    async fn wait_for_end(&mut self, stop: &CancellationToken) -> Result<(), (ReportedCause, JobError)> {
        let Self {
            channel,
            inbox,
            stack,
        } = self;
        let inbox = inbox.receiver.as_mut().expect("it is taken only at the drop");

        let reading = async {
            loop {
                let error = match inbox.recv().await {
                    Some(Ok(RunMessage::Done { .. })) => return Ok(()),
                    Some(Ok(RunMessage::Stuck { stack: found })) => {
                        *stack = Some(found);
                        continue;
                    }
                    // These messages tell what a handler holds or is waiting for, which matters only for jobs.
                    Some(Ok(
                        RunMessage::Idle { .. }
                        | RunMessage::Locked { .. }
                        | RunMessage::Unlocked { .. }
                        | RunMessage::ResultWaitBegan { .. }
                        | RunMessage::ResultWaitEnded { .. },
                    )) => continue,
                    Some(Ok(message)) => error_of(message),
                    Some(Err(reason)) => (ReportedCause::Esker, JobError::retry(reason)),
                    None => lost_process(&channel.link),
                };
                return Err(error);
            }
        };
        let announcing = async {
            stop.cancelled().await;
            channel.send(&Outgoing::Stopping {});
            pending().await
        };

        tokio::select! {
            biased;
            result = reading => result,
            result = announcing => result,
        }
    }
}

impl Drop for BatchRun<'_> {
    fn drop(&mut self) {
        self.channel.cancel(|| CancelReason::Ended);
    }
}

/// Converts a message that ends a run without success. A consumer never gives up on an event, so even `Fail` and
/// `Decline` become retries.
fn error_of(message: RunMessage) -> (ReportedCause, JobError) {
    let error = match message {
        RunMessage::Retry {
            error,
            delay: Some(delay),
            ..
        } => JobError::retry_in(error, duration(delay)),
        RunMessage::Retry { error, .. }
        | RunMessage::Fail { error, .. }
        | RunMessage::Decline { error, .. } => JobError::retry(error),
        RunMessage::Snooze { delay } => JobError::snooze_for(duration(delay)),
        RunMessage::Release {} => JobError::release(),
        _ => {
            let error =
                "a consumer cannot use the calls of a job, such as steps; enqueue a job for that work";
            return (ReportedCause::Esker, JobError::retry(error));
        }
    };
    (ReportedCause::Handler, error)
}

/// The error of a batch whose process has ended during the run.
fn lost_process(link: &Link) -> (ReportedCause, JobError) {
    // Esker has killed the process because another run was stuck, so this consumer has not failed.
    if link.is_stuck.is_cancelled() {
        return (ReportedCause::Esker, JobError::release());
    }

    let how = link.ending().unwrap_or_default();
    (
        ReportedCause::Crash,
        JobError::retry(format!("the worker's process ended: {how}")),
    )
}
