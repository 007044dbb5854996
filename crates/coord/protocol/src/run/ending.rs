//! The end of a forwarded run that has not succeeded: its cancellation, and the job's error.
//!
//! The `note_*` methods collect the details for the report of the failure, if the program takes reports.

use esker_coord_runtime::{JobError, Remote, decline};

use super::ForwardedRun;
use crate::{
    failures::ReportedCause,
    link::Inbox,
    messages::{CancelReason, Outgoing, RunMessage},
    options::{ceil_seconds, duration},
};

/// The start of the error of a job whose process has died.
const PROCESS_ENDED: &str = "the worker's process ended";

impl ForwardedRun<'_> {
    /// Cancels the run unless it has ended, and waits until its inbox closes. The job must not run again while the
    /// program still works on it.
    pub(super) async fn cancel_and_wait(&self, inbox: &mut Inbox) {
        self.cancel();
        while let Some(message) = inbox.recv().await {
            if let Ok(RunMessage::Stuck { stack }) = message {
                self.note_stack(&stack);
            }
        }
    }

    /// Notes that the process has ended during the run, and returns the job's error.
    pub(super) fn note_lost_process(&self) -> JobError {
        let link = &self.channel.link;
        // Esker has killed the process because another job was stuck, so this attempt does not count. But a job that allows
        // only one attempt must not begin again.
        if link.is_stuck.is_cancelled() && self.job.options.max_attempts > 1 {
            return JobError::release();
        }

        let error = format!("{PROCESS_ENDED}: {}", link.ending().unwrap_or_default());
        self.note_error(ReportedCause::Crash, &error);
        Remote::crash(&error)
    }

    /// Carries out a last message other than `Done`, and returns the error that it asks for.
    pub(super) async fn end_with_error(&self, end: RunMessage) -> JobError {
        let (mut error, step) = match end {
            RunMessage::Retry {
                error,
                delay: None,
                step,
            } => (JobError::retry(error), step),
            RunMessage::Retry {
                error,
                delay: Some(delay),
                step,
            } => (JobError::retry_in(error, duration(delay)), step),
            RunMessage::Fail { error, step } => (JobError::fail(error), step),
            // The program leaves the job to another worker, which uses no attempt for up to `seconds`.
            RunMessage::Decline {
                error,
                seconds,
                permanent,
            } => match decline(self.job, &error, ceil_seconds(seconds)) {
                Some(declined) => {
                    self.cancel_report();
                    return declined;
                }
                // Workers have declined the job for too long, so this is a failure after all.
                None if permanent => (JobError::fail(error), None),
                None => (JobError::retry(error), None),
            },
            RunMessage::Snooze { delay } => (JobError::snooze_for(duration(delay)), None),
            // Only `Release` is left.
            _ => (JobError::release(), None),
        };

        if let Some(step) = step {
            error = Remote::about(error, &step);
        }
        let has_failed = error.text().is_some();
        // If the job dies, this records which steps a redrive must repeat.
        error = Remote::prepare_redrive(self.job, error).await;

        // Only a failure has a text. If `prepare_redrive` has dropped the text, an earlier redrive also covers this error,
        // and the job runs again instead of failing (CP-15).
        if has_failed && error.text().is_none() {
            self.cancel_report();
        }
        if let Some(text) = error.text() {
            self.note_error(ReportedCause::Handler, text);
        }
        error
    }

    /// Tells the program that the error with which it ended the run is no failure after all, so that it does not keep
    /// that error for a report.
    fn cancel_report(&self) {
        if self.observer.is_some() {
            self.channel.send(&Outgoing::Cancel {
                reason: CancelReason::Ended,
            });
        }
    }

    /// Tells the program to end the run, and why. Does nothing if the run has ended.
    fn cancel(&self) {
        self.channel.cancel(|| {
            if Remote::is_asleep(self.job) {
                CancelReason::Sleep
            } else if Remote::has_timed_out(self.job) {
                CancelReason::Timeout
            } else {
                CancelReason::Ended
            }
        });
    }

    fn note_error(&self, cause: ReportedCause, error: &str) {
        if let Some(observer) = &self.observer {
            observer.note_error(cause, error);
        }
    }

    pub(super) fn note_stack(&self, stack: &str) {
        if let Some(observer) = &self.observer {
            observer.note_stack(stack);
        }
    }
}

impl Drop for ForwardedRun<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}
