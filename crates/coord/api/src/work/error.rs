//! The error of a handler, which decides about its job.

use std::{error::Error as StdError, fmt::Display};

use crate::{Error, Name, error::with_sources};

/// An error from a handler. It says why the job was not done, and what happens to the job next.
///
/// `?` converts any error into one that retries the job with the default back-off (CQ-04). The exception is a
/// payload that cannot be decoded: that job becomes dead, because a retry would fail too (CQ-10).
#[derive(Debug)]
pub struct JobError {
    pub(super) text: Option<String>,
    pub(super) fate: Fate,
    /// The step whose value could not be decoded.
    pub(super) unreadable: Option<Name>,
    /// True while a step returns it that has waited for its turn already.
    pub(super) has_had_turn: bool,
}

/// The next state of a job that was not done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// Pending again after this many seconds, or after the usual back-off.
    Retry(Option<i64>),
    /// Dead.
    Fail,
    /// Pending at once, without counting the attempt.
    Release,
    /// The same after this many seconds.
    Snooze(i64),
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
        Self::new(error, Fate::Retry(None))
    }

    /// Retries the job after `delay` seconds. For an [`Error`], pass its [`report`](Error::report), which includes
    /// the cause.
    pub fn retry_after(error: impl Display, delay: i64) -> Self {
        Self::new(error, Fate::Retry(Some(delay)))
    }

    /// Fails the job permanently, which makes it dead. For an [`Error`], pass its [`report`](Error::report), which
    /// includes the cause.
    pub fn fail(error: impl Display) -> Self {
        Self::new(error, Fate::Fail)
    }

    /// Releases the job back to the queue without counting the attempt.
    ///
    /// The job can be claimed again immediately, even by the same worker. To wait for something, use
    /// [`snooze`](Self::snooze).
    pub fn release() -> Self {
        Self::with(None, Fate::Release)
    }

    /// Runs the job again after `delay` seconds, at least one, without counting the attempt (CQ-15).
    pub fn snooze(delay: i64) -> Self {
        Self::with(None, Fate::Snooze(delay))
    }

    fn new(error: impl Display, fate: Fate) -> Self {
        Self::with(Some(error.to_string()), fate)
    }

    fn with(text: Option<String>, fate: Fate) -> Self {
        Self {
            text,
            fate,
            unreadable: None,
            has_had_turn: false,
        }
    }

    /// The label in `esker_jobs_total` for a run that ends with this error.
    #[doc(hidden)]
    pub fn result(&self, job: &crate::Job) -> &'static str {
        match self.fate {
            Fate::Retry(_) if job.attempts < job.options.max_attempts => "retried",
            Fate::Retry(_) | Fate::Fail => "dead",
            Fate::Release | Fate::Snooze(_) => "released",
        }
    }

    pub(super) fn about(self, step: Name) -> Self {
        Self {
            unreadable: Some(step),
            ..self
        }
    }

    pub(super) fn in_turn(self) -> Self {
        Self {
            has_had_turn: true,
            ..self
        }
    }
}

impl<E: Into<Box<dyn StdError + Send + Sync>>> From<E> for JobError {
    fn from(error: E) -> Self {
        let error = error.into();
        let fate = match error.downcast_ref() {
            Some(Error::Codec(_)) => Fate::Fail,
            _ => Fate::Retry(None),
        };
        Self::new(with_sources(&*error), fate)
    }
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
        assert_eq!(error.fate, Fate::Retry(None));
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
        assert_eq!(JobError::from(error).fate, Fate::Fail);
    }
}
