//! Reports failures to the app's log and error hooks: each failed run (WORK-16), each failed batch (WORK-61), and
//! each job that dies without a run (CJ-46).
//!
//! - A job's failure is reported only after Esker has tried to store it, so the report can say whether the job is
//!   dead, will be retried, or was lost to another worker.
//! - A report goes first to the process of its run, which has the handler's exception. That process cannot retire
//!   until then.
//! - No report is lost silently: one that reaches no process goes to Esker's own log.
//!
//! `RunObserver`, `WorkerObserver` and `FailedBatch` each put a `FailureReport` into a channel, whose receiver calls
//! `deliver`.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use esker_coord_runtime::{
    Attempt, BacklogEntry, ConsumerFailure, FailureCause, FailureObserver, HookBacklog, JobFailure, Name,
    Payload, Remote,
};
use serde::Serialize;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    link::{InUse, Link, OnHang, RunChannel},
    messages::{Outgoing, text_of},
};

/// The longest wait for a program to confirm a report.
const CONFIRM_TIMEOUT: Duration = Duration::from_mins(1);

/// Queues reports for delivery.
#[derive(Clone)]
pub(super) struct ReportSender {
    queue: mpsc::UnboundedSender<FailureReport>,
    backlog: HookBacklog,
}

impl ReportSender {
    pub(super) fn channel() -> (Self, mpsc::UnboundedReceiver<FailureReport>) {
        let (queue, reports) = mpsc::unbounded_channel();
        let backlog = HookBacklog::default();
        (Self { queue, backlog }, reports)
    }

    /// Waits until the program has caught up with its reports.
    pub(super) async fn wait_for_room(&self) {
        self.backlog.room().await;
    }

    /// Returns a token that is cancelled once the report is confirmed or logged.
    fn send(&self, failure: FailedMessage, origin: Option<InUse>) -> CancellationToken {
        let is_settled = CancellationToken::new();
        // If the receiver is gone, the report is dropped, which logs it.
        let _stopped = self.queue.send(FailureReport {
            _entry: self.backlog.add(failure.bytes()),
            failure,
            origin,
            _settles: is_settled.clone().drop_guard(),
            is_delivered: false,
        });
        is_settled
    }
}

/// The field `cause` of a report.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReportedCause {
    /// The app's handler has returned an error.
    Handler,
    /// The run has exceeded its time limit.
    Timeout,
    /// The process, or an earlier worker, has died.
    Crash,
    /// The job has expired while no worker held it.
    Expired,
    /// Esker has ended the run.
    Esker,
}

/// The message `failed`, with which the program is told about a failure.
#[derive(Serialize)]
pub(super) struct FailedMessage {
    id: i64,
    queue: String,
    attempt: i64,
    max_attempts: i64,
    /// `retrying`, `dead`, or `lost` if the claim had ended, so that the failure was not stored.
    state: &'static str,
    cause: ReportedCause,
    error: String,
    /// The handler's stack trace at the moment of its timeout.
    stack: Option<String>,
    trace_context: Option<String>,
    /// The tag of the failed run, by which its process finds the exception. `None` if there was no run, or the report
    /// goes to another process.
    run: Option<String>,
    payload_json: Option<String>,
}

impl FailedMessage {
    fn bytes(&self) -> usize {
        let texts = [self.stack.as_ref(), self.payload_json.as_ref(), Some(&self.error)];
        texts.into_iter().flatten().map(String::len).sum()
    }
}

/// Collects what is known about the end of a run. If the run has failed, dropping this sends the report.
pub(super) struct RunObserver {
    id: i64,
    queue: Name,
    attempt: i64,
    max_attempts: i64,
    trace_context: Option<String>,
    payload: Payload,
    /// Keeps the run's process alive until the report is delivered.
    process: InUse,
    run_number: u64,
    reports: ReportSender,
    /// The cause and the error, if the program has failed the run or died.
    program_error: OnceLock<(ReportedCause, String)>,
    /// The handler's stack trace, if the program has sent one after a timeout.
    stack: OnceLock<String>,
    /// The failure as the store has recorded it, once it has.
    stored: OnceLock<JobFailure>,
}

impl RunObserver {
    /// Creates the observer of a run, and registers it with the job, which calls `on_stored`.
    pub(super) fn attach(job: &Attempt, channel: &RunChannel, reports: &ReportSender) -> Arc<Self> {
        let observer = Arc::new(Self {
            id: job.id,
            queue: job.queue.clone(),
            attempt: job.attempts,
            max_attempts: job.options.max_attempts,
            trace_context: job.trace_context.clone(),
            payload: job.payload.clone(),
            process: channel.link.keep_in_use(),
            run_number: channel.run_number,
            reports: reports.clone(),
            program_error: OnceLock::new(),
            stack: OnceLock::new(),
            stored: OnceLock::new(),
        });
        Remote::observe(job, Arc::<Self>::clone(&observer));
        observer
    }

    /// Records why the program has failed the run. Only the first error counts.
    pub(super) fn note_error(&self, cause: ReportedCause, error: &str) {
        self.program_error.get_or_init(|| (cause, error.to_owned()));
    }

    pub(super) fn note_stack(&self, stack: &str) {
        self.stack.get_or_init(|| stack.to_owned());
    }
}

impl FailureObserver for RunObserver {
    fn on_stored(&self, _: &Attempt, failure: JobFailure) {
        self.stored.get_or_init(|| failure);
    }
}

impl Drop for RunObserver {
    fn drop(&mut self) {
        let (state, attempt, cause, error) = match (self.stored.take(), self.program_error.take()) {
            // The run has not failed.
            (None, None) => return,
            // The program has failed the run, but the worker no longer had the claim to store that.
            (None, Some((cause, error))) => ("lost", self.attempt, cause, error),
            (Some(stored), program_error) => {
                // A timeout takes precedence, because the program's error is then only its reaction to the
                // cancellation.
                let cause = match program_error {
                    _ if stored.cause == FailureCause::Timeout => ReportedCause::Timeout,
                    Some((cause, _)) => cause,
                    None => ReportedCause::Esker,
                };
                let state = if stored.is_dead { "dead" } else { "retrying" };
                (state, stored.attempt, cause, stored.error)
            }
        };

        let failure = FailedMessage {
            id: self.id,
            queue: self.queue.to_string(),
            attempt,
            max_attempts: self.max_attempts,
            state,
            cause,
            error,
            stack: self.stack.take(),
            trace_context: self.trace_context.take(),
            run: Some(RunChannel::tag(self.run_number)),
            payload_json: text_of(&self.payload),
        };

        self.reports.send(failure, Some(self.process.clone()));
    }
}

/// Reports the failures that happen outside of any run, such as the expiry of a job.
pub(super) struct WorkerObserver(ReportSender);

impl WorkerObserver {
    pub(super) fn reporting_to(reports: &ReportSender) -> Arc<dyn FailureObserver> {
        Arc::new(Self(reports.clone()))
    }
}

impl FailureObserver for WorkerObserver {
    fn on_stored(&self, job: &Attempt, stored: JobFailure) {
        let failure = FailedMessage {
            id: job.id,
            queue: job.queue.to_string(),
            attempt: stored.attempt,
            max_attempts: job.options.max_attempts,
            state: if stored.is_dead { "dead" } else { "retrying" },
            cause: match stored.cause {
                FailureCause::Crash => ReportedCause::Crash,
                FailureCause::Expired => ReportedCause::Expired,
                _ => ReportedCause::Esker,
            },
            error: stored.error,
            stack: None,
            trace_context: job.trace_context.clone(),
            run: None,
            payload_json: text_of(&job.payload),
        };

        self.0.send(failure, None);
    }
}

/// The run of a consumer's batch that has failed (WORK-61).
pub(super) struct FailedBatch {
    pub(super) cause: ReportedCause,
    pub(super) stack: Option<String>,
    /// The process that has the handler's exception.
    pub(super) origin: Option<RunOrigin>,
}

/// A run in a process.
pub(super) struct RunOrigin {
    pub(super) link: Arc<Link>,
    pub(super) run_number: u64,
}

impl FailedBatch {
    /// Reports the batch like a job of the queue `name`. If the program takes no reports, the failure is only logged.
    /// After a crash, it returns the token that tells when the report is settled.
    pub(super) fn report(
        self,
        name: &str,
        failure: ConsumerFailure,
        reports: Option<&ReportSender>,
    ) -> Option<CancellationToken> {
        let batch = serde_json::json!({
            "stream": failure.stream,
            "consumer": failure.consumer,
            "first_offset": failure.first_offset,
            "last_offset": failure.last_offset,
        });
        let Some(reports) = reports else {
            tracing::warn!(%batch, attempt = failure.attempt, error = failure.error, "a consumer has failed");
            return None;
        };

        // The first event's offset serves as the id. A consumer retries forever, which `max_attempts: 0` says.
        let failure = FailedMessage {
            id: failure.first_offset,
            queue: name.to_owned(),
            attempt: failure.attempt,
            max_attempts: 0,
            state: "retrying",
            cause: self.cause,
            error: failure.error,
            stack: self.stack,
            trace_context: None,
            run: self
                .origin
                .as_ref()
                .map(|origin| RunChannel::tag(origin.run_number)),
            payload_json: Some(batch.to_string()),
        };

        let is_settled = reports.send(failure, self.origin.map(|origin| origin.link.keep_in_use()));
        matches!(self.cause, ReportedCause::Crash).then_some(is_settled)
    }
}

/// A failure on its way to the app. If it never arrives, it goes to Esker's own log.
pub(super) struct FailureReport {
    failure: FailedMessage,
    /// The process of the run, if there was one.
    origin: Option<InUse>,
    _entry: BacklogEntry,
    _settles: DropGuard,
    is_delivered: bool,
}

impl FailureReport {
    /// Sends the report to the run's process. If there is none, or it ends first, the report goes to the process that
    /// `another` yields. There is no third attempt, because the app's hook may be what kills the processes.
    pub(super) async fn deliver(mut self, another: impl Future<Output = Option<Arc<Link>>>) {
        if let Some(origin) = &self.origin {
            self.is_delivered = self.send_to(&origin.link).await;
        }

        if !self.is_delivered
            && let Some(link) = another.await
        {
            self.failure.run = None;
            self.is_delivered = self.send_to(&link).await;
        }
    }

    /// Returns `false` if the process ends before it confirms the report. A timeout counts as delivery.
    async fn send_to(&self, link: &Arc<Link>) -> bool {
        let _in_use = link.keep_in_use();
        // A report travels like a run of its own, which the program ends to confirm it.
        let (exchange, mut inbox) = link.open_run((), OnHang::Wait);
        exchange.send(&Outgoing::Failed(&self.failure));
        // The inbox yields `None` if the process has ended.
        !matches!(timeout(CONFIRM_TIMEOUT, inbox.recv()).await, Ok(None))
    }
}

impl Drop for FailureReport {
    fn drop(&mut self) {
        if !self.is_delivered {
            let FailedMessage {
                id,
                queue,
                state,
                error,
                ..
            } = &self.failure;
            tracing::error!(
                job = id,
                queue,
                state,
                error,
                "a job has failed, and no process was left to log it"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::{FailedMessage, ReportSender, ReportedCause};

    #[test]
    fn work_78_reports_of_16_mib_leave_no_room_until_one_is_gone() {
        let (sender, mut reports) = ReportSender::channel();
        let mut sent = 0;
        while sender.wait_for_room().now_or_never().is_some() && sent < 99 {
            let failure = FailedMessage {
                id: sent,
                queue: "q".to_owned(),
                attempt: 1,
                max_attempts: 1,
                state: "dead",
                cause: ReportedCause::Handler,
                error: "x".repeat(1 << 19),
                stack: None,
                trace_context: None,
                run: None,
                payload_json: Some("x".repeat(1 << 19)),
            };
            sender.send(failure, None);
            sent += 1;
        }
        assert_eq!(sent, 16);

        reports.try_recv().unwrap().is_delivered = true;
        assert!(sender.wait_for_room().now_or_never().is_some());
    }
}
