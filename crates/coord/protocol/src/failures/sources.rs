//! Builds the report of a failure: of a job's run, of a job that dies without a run, or of a consumer's batch.
//!
//! A job's failure is reported only after Esker has tried to store it, so the report can say whether the job is dead, will
//! be retried, or was lost to another worker.

use std::sync::{Arc, OnceLock};

use esker_coord_runtime::{
    Attempt, ConsumerFailure, FailureCause, FailureObserver, HookBacklog, JobFailure, Name, Payload, Remote,
};
use tokio_util::sync::CancellationToken;

use super::{FailedMessage, ReportSender, ReportedCause};
use crate::{
    link::{InUse, Link, RunChannel},
    messages::text_of,
};

/// Collects what is known about the end of a run. If the run has failed, dropping this sends the report.
pub(crate) struct RunObserver {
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
    pub(crate) fn attach(job: &Attempt, channel: &RunChannel, reports: &ReportSender) -> Arc<Self> {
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
    pub(crate) fn note_error(&self, cause: ReportedCause, error: &str) {
        self.program_error.get_or_init(|| (cause, error.to_owned()));
    }

    pub(crate) fn note_stack(&self, stack: &str) {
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
pub(crate) struct WorkerObserver(ReportSender);

impl WorkerObserver {
    pub(crate) fn reporting_to(reports: &ReportSender) -> Arc<dyn FailureObserver> {
        Arc::new(Self(reports.clone()))
    }
}

impl FailureObserver for WorkerObserver {
    fn backlog(&self) -> Option<&HookBacklog> {
        Some(&self.0.backlog)
    }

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
pub(crate) struct FailedBatch {
    pub(crate) cause: ReportedCause,
    pub(crate) stack: Option<String>,
    /// The process that has the handler's exception.
    pub(crate) origin: Option<RunOrigin>,
}

/// A run in a process.
pub(crate) struct RunOrigin {
    pub(crate) link: Arc<Link>,
    pub(crate) run_number: u64,
}

impl FailedBatch {
    /// Reports the batch like a job of the queue `name`. If the program takes no reports, the failure is only logged.
    /// After a crash, it returns the token that tells when the report is settled.
    pub(crate) fn report(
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
