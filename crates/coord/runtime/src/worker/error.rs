//! The error of a handler, which decides what happens to its job, and the report of a failed run.

use std::{
    error::Error as StdError,
    fmt::{self, Display},
    iter::successors,
    time::Duration,
};

use crate::{Error, Name, ceil_seconds, with_sources, workflows::step_error::SavedError};

/// An error from a handler. It says why the job was not done, and what happens to the job next.
///
/// `?` converts any error into one that retries the job with the default back-off (CQ-04). The exceptions are a
/// payload that cannot be decoded (CQ-10) and a [`StepError`](crate::StepError): that job becomes dead, because a
/// retry would fail too.
#[derive(Debug)]
pub struct JobError {
    /// The message that becomes the job's last error.
    pub(super) text: Option<String>,
    pub(crate) action: FailureAction,
    /// The step that has failed, or whose value could not be decoded.
    pub(crate) step: Option<Name>,
    /// True if the failing step already has its permit from the sequencer, and must not wait for a second one.
    pub(crate) has_had_permit: bool,
}

/// The next state of a job that was not done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureAction {
    /// Pending again after this many seconds, or after the usual back-off.
    Retry(Option<i64>),
    /// Like `Retry`, after the death of the handler's process. The store remembers the crash (CJ-21).
    Crash,
    /// Dead.
    Fail,
    /// Pending at once, without counting the attempt.
    Release,
    /// Pending after this many seconds, without counting the attempt.
    Snooze(i64),
    /// Like `Snooze`, for a job that this worker cannot run. The text becomes the job's last error (WORK-27).
    Decline(i64),
    /// Pending at once, because a workflow's next replay gets further (CP-15).
    Replay,
}

impl JobError {
    /// Returns the text that becomes the job's error, if it has one.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// Retries the job after the default back-off.
    ///
    /// The message does not include the error's sources. For an [`Error`], pass its [`report`](Error::report).
    pub fn retry(error: impl Display) -> Self {
        Self::new(error, FailureAction::Retry(None))
    }

    /// Retries the job after `delay`, rounded up to whole seconds. For an [`Error`], pass its
    /// [`report`](Error::report), which includes the cause.
    pub fn retry_in(error: impl Display, delay: Duration) -> Self {
        Self::new(error, FailureAction::Retry(Some(ceil_seconds(delay))))
    }

    /// Fails the job permanently, which makes it dead. For an [`Error`], pass its [`report`](Error::report), which
    /// includes the cause.
    pub fn fail(error: impl Display) -> Self {
        Self::new(error, FailureAction::Fail)
    }

    /// Releases the job back to the queue without counting the attempt.
    ///
    /// The job can be claimed again immediately, even by the same worker. To wait for something, use
    /// [`snooze_for`](Self::snooze_for).
    pub fn release() -> Self {
        Self::with(None, FailureAction::Release)
    }

    /// Runs the job again after `delay`, without counting the attempt (CQ-15). The delay is rounded up to whole
    /// seconds, and is at least one.
    pub fn snooze_for(delay: Duration) -> Self {
        Self::with(None, FailureAction::Snooze(ceil_seconds(delay)))
    }

    pub(crate) fn replay() -> Self {
        Self::with(None, FailureAction::Replay)
    }

    pub(super) fn new(error: impl Display, action: FailureAction) -> Self {
        Self::with(Some(error.to_string()), action)
    }

    fn with(text: Option<String>, action: FailureAction) -> Self {
        Self {
            text,
            action,
            step: None,
            has_had_permit: false,
        }
    }

    /// Records the step that this error is about.
    pub(crate) fn about(self, step: Name) -> Self {
        Self {
            step: Some(step),
            ..self
        }
    }

    pub(crate) fn after_permit(self) -> Self {
        Self {
            has_had_permit: true,
            ..self
        }
    }
}

/// `JobError` does not implement `std::error::Error`, because `?` could then not convert every error into it.
impl Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.text, self.action) {
            (Some(text), _) => f.write_str(text),
            (None, FailureAction::Snooze(delay)) => write!(f, "the job snoozes for {} s", delay.max(1)),
            (None, _) => f.write_str("the job is released"),
        }
    }
}

impl<E: Into<Box<dyn StdError + Send + Sync>>> From<E> for JobError {
    fn from(error: E) -> Self {
        let error = error.into();

        // A step's error that was saved would be returned again by each replay, so the job fails permanently.
        let mut chain = successors(Some(&*error as &(dyn StdError + 'static)), |&error| {
            error.source()
        });
        if let Some(saved) = chain.find_map(|error| error.downcast_ref::<SavedError>()) {
            return Self::fail(with_sources(&*error)).about(saved.step.clone());
        }

        let action = match error.downcast_ref() {
            Some(Error::Codec(_)) => FailureAction::Fail,
            _ => FailureAction::Retry(None),
        };
        Self::new(with_sources(&*error), action)
    }
}

/// A failed run of a job, or its death without a run, as an [error hook](crate::Worker::on_error) gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobFailure {
    /// The error that was stored with the job.
    pub error: String,
    /// The way in which the run has failed.
    pub cause: FailureCause,
    /// The number of the attempt. It is lower than the job's own count if a step has reset that (CP-11),
    /// and 0 if the job has expired before its first attempt.
    pub attempt: i64,
    /// True if the job is dead, and false if it will be retried.
    pub is_dead: bool,
}

/// The way in which a run has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureCause {
    /// The handler or its middleware has returned an error, or the payload could not be decoded.
    Error,
    /// The handler or its middleware has panicked.
    Panic,
    /// The run has exceeded its [timeout](crate::Task::timeout).
    Timeout,
    /// The job has [expired](crate::NewJob::expires_in) while no worker held it.
    Expired,
    /// The claim of the job's last attempt has expired, usually because its worker has died.
    Crash,
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("the order could not be shipped")]
    struct Shipping(#[source] io::Error);

    #[test]
    fn cq_07_any_error_retries_the_job_and_keeps_its_causes() {
        let error = JobError::from(Shipping(io::Error::other("no route")));
        assert_eq!(error.action, FailureAction::Retry(None));
        assert_eq!(
            error.text.as_deref(),
            Some("the order could not be shipped: no route")
        );
        assert_eq!(JobError::from("down").text.as_deref(), Some("down"));
        let wrapped = Error::database("gone", crate::Outcome::Unknown);
        assert_eq!(
            JobError::from(wrapped).text.as_deref(),
            Some("the database failed, and the work may have been done: gone")
        );
    }

    #[test]
    fn cq_10_a_payload_that_cannot_be_decoded_is_not_retried() {
        let error = crate::Payload::new("{").decode::<u32>().unwrap_err();
        assert_eq!(JobError::from(error).action, FailureAction::Fail);
    }
}
