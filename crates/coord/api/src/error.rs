//! The errors of a store (CX-07).

use std::{error, result};

use esker_db_api::{Closed, Outcome};

use crate::Name;

/// The result of the store's operations.
pub type Result<T, E = Error> = result::Result<T, E>;

/// An error from a store.
///
/// Each variant is something a caller can act on. An empty queue, a lost lock and a late acknowledgement are
/// reported as values, not errors.
///
/// The message does not repeat the [`source`](error::Error::source). Print both, as `anyhow` does with `{:#}`, or
/// use [`report`](Self::report).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A notification (CW-04) or the value of a step (CP-01) is too large. Nothing was done.
    #[error("the payload is too large: the limit is {limit} bytes")]
    PayloadTooLarge {
        /// The maximum size, in bytes.
        limit: usize,
    },
    /// The name starts with the prefix that the store reserves for itself (CX-06).
    #[error("the name {name:?} is reserved: names must not begin with \"__alkstore_\"")]
    ReservedName {
        /// The name.
        name: String,
    },
    /// The name is not allowed (CX-06).
    #[error("the name {name:?} is invalid: {reason}")]
    InvalidName {
        /// The name.
        name: String,
        /// The rule that the name breaks.
        reason: &'static str,
    },
    /// The schedule's specification does not follow the grammar (CD-01).
    #[error("the schedule {spec:?} is invalid: {reason}")]
    InvalidSpec {
        /// The specification.
        spec: String,
        /// The rule that the specification breaks.
        reason: &'static str,
    },
    /// The value of an option or argument is not allowed (CX-05).
    #[error("{option} is invalid: {reason}")]
    InvalidOption {
        /// The name of the option.
        option: &'static str,
        /// The rule that the value breaks.
        reason: String,
    },
    /// The offset is beyond the stream's newest offset, so saving it would make the consumer skip the events in
    /// between (CS-06). Nothing was saved.
    #[error("offset {offset} is past the end of the stream {stream:?}, whose latest offset is {newest}")]
    OffsetBeyondNewest {
        /// The name of the stream.
        stream: String,
        /// The rejected offset.
        offset: i64,
        /// The offset of the newest event that was ever published, or 0.
        newest: i64,
    },
    /// Another replica or a seek has moved the consumer since its batch was read (CS-12). Roll the transaction
    /// back.
    #[error(
        "the consumer {consumer:?} of the stream {stream:?} has moved from offset {expected} to {found}; \
         roll the transaction back"
    )]
    #[non_exhaustive]
    OffsetMoved {
        /// The name of the stream.
        stream: String,
        /// The name of the consumer.
        consumer: String,
        /// The offset from which the batch began.
        expected: i64,
        /// The offset that is saved.
        found: i64,
    },
    /// Another version has taken the consumer over since its batch was read (CS-28). Roll the transaction back.
    #[error(
        "the consumer {consumer:?} of the stream {stream:?} has changed from version {expected} to {found}; \
         roll the transaction back"
    )]
    #[non_exhaustive]
    VersionChanged {
        /// The name of the stream.
        stream: String,
        /// The name of the consumer.
        consumer: String,
        /// The version of the worker that has read the batch.
        expected: i64,
        /// The stored version.
        found: i64,
    },
    /// A rewind could not replay the whole stream, so the consumer has not moved (CS-26).
    #[error("the consumer {consumer:?} of the stream {stream:?} was not rewound: {reason}")]
    #[non_exhaustive]
    RewindRefused {
        /// The name of the stream.
        stream: String,
        /// The name of the consumer.
        consumer: String,
        /// What is missing.
        reason: String,
    },
    /// The job stays dead, because a redrive would retry a step after later ones, such as a refund (CP-23).
    #[error(
        "job {job} was not redriven. {reason} If one of them has undone earlier work, start over from the first step; \
         otherwise force the redrive"
    )]
    #[non_exhaustive]
    RedriveRefused {
        /// The job's id.
        job: i64,
        /// The steps that ran after the failed one.
        reason: String,
    },
    /// The job has no result to return, although it has not failed (CJ-63).
    #[error("job {job} has no stored result: {reason}")]
    #[non_exhaustive]
    NoResult {
        /// The job's id.
        job: i64,
        /// Why the result is missing.
        reason: String,
    },
    /// The consumer was not deleted, because its worker would handle all events again (CS-18).
    #[error("a worker is running the consumer {consumer:?} of the stream {stream:?}; stop it first")]
    #[non_exhaustive]
    ConsumerRunning {
        /// The name of the stream.
        stream: String,
        /// The name of the consumer.
        consumer: String,
    },
    /// A schedule runner is no longer the leader, the one process that fires the schedules.
    /// `Store::run_schedules` does not return this, but waits to become the leader again
    /// (CD-02).
    #[error("another runner is the scheduler leader")]
    LeadershipLost,
    /// The store was closed, or its database is gone.
    #[error("the store is closed")]
    Closed,
    /// A value cannot be encoded, or a payload cannot be decoded (CX-03).
    #[error("the payload cannot be encoded or decoded")]
    Codec(#[source] Box<dyn error::Error + Send + Sync>),
    /// The work was rolled back because it deadlocked or collided with a concurrent transaction. Retry the whole transaction.
    #[error("the transaction was rolled back because of a concurrent transaction; retry it")]
    Conflict(#[source] Box<dyn error::Error + Send + Sync>),
    /// The database failed. The source is the engine's error, which contains the driver's.
    #[error("{}", database_message(*outcome))]
    Database {
        /// The engine's error, for example `esker_coord_sqlite::Error`.
        #[source]
        source: Box<dyn error::Error + Send + Sync>,
        /// Whether the failed call was rolled back or may have taken effect.
        outcome: Outcome,
    },
}

impl From<Closed> for Error {
    fn from(_: Closed) -> Self {
        Self::Closed
    }
}

impl Error {
    /// Returns whether the work was rolled back or may have taken effect (CX-07).
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Database { outcome, .. } => *outcome,
            _ => Outcome::Aborted,
        }
    }

    /// Returns `true` if the same call may succeed later.
    #[doc(hidden)]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Database { .. } | Self::Conflict(_))
    }

    /// Formats the error and all its causes on one line, for logging.
    pub fn report(&self) -> String {
        with_sources(self)
    }

    /// Wraps an engine's error.
    pub fn database(source: impl Into<Box<dyn error::Error + Send + Sync>>, outcome: Outcome) -> Self {
        Self::Database {
            source: source.into(),
            outcome,
        }
    }

    /// A store on one kind of database cannot join a transaction of another (CJ-01).
    #[doc(hidden)]
    pub fn not_joined(store: &str, transaction: &str) -> Self {
        let reason = format!("its database is {transaction:?}, but the store's is {store:?}");
        Self::option("the transaction", reason)
    }

    #[doc(hidden)]
    pub fn rewind_refused(stream: &Name, consumer: &str, reason: String) -> Self {
        Self::RewindRefused {
            stream: stream.to_string(),
            consumer: consumer.to_owned(),
            reason,
        }
    }

    #[doc(hidden)]
    pub fn redrive_refused(job: i64, reason: String) -> Self {
        Self::RedriveRefused { job, reason }
    }

    #[doc(hidden)]
    pub fn no_result(job: i64, reason: String) -> Self {
        Self::NoResult { job, reason }
    }

    #[doc(hidden)]
    pub fn consumer_running(stream: &Name, consumer: &str) -> Self {
        Self::ConsumerRunning {
            stream: stream.to_string(),
            consumer: consumer.to_owned(),
        }
    }

    /// Creates an `InvalidOption` error.
    #[doc(hidden)]
    pub fn option(option: &'static str, reason: impl Into<String>) -> Self {
        Self::InvalidOption {
            option,
            reason: reason.into(),
        }
    }
}

fn database_message(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Aborted => "the database failed",
        Outcome::Unknown => "the database failed, and the work may have been done",
    }
}

/// Formats an error together with its sources. Text that an error repeats from its source appears only once.
pub fn with_sources(error: &(dyn error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let message = error.to_string();
        if !text.contains(&message) {
            // `Error code 14: unable to open` after `unable to open` adds only the code.
            let new = match message.split_once(": ") {
                Some((new, again)) if text.contains(again) => new,
                _ => &message,
            };
            text = format!("{text}: {new}");
        }
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::{error::Error as _, io};

    use super::*;

    #[test]
    fn cx_07_no_error_repeats_its_source() {
        let codec = crate::Payload::new("{").decode::<u32>().unwrap_err();
        let aborted = Error::database("no space", Outcome::Aborted);
        let unknown = Error::database("no answer", Outcome::Unknown);
        let conflict = Error::Conflict("deadlock".into());
        for error in [&codec, &aborted, &unknown, &conflict] {
            let source = error.source().expect("the cause is the source").to_string();
            assert!(!error.to_string().contains(&source), "{error}");
            assert_eq!(error.report(), format!("{error}: {source}"));
        }
        assert_eq!(aborted.report(), "the database failed: no space");
        assert_eq!(
            unknown.report(),
            "the database failed, and the work may have been done: no answer"
        );
        assert_eq!(Error::Closed.report(), "the store is closed");
    }

    #[test]
    fn cx_07_only_a_database_error_can_have_an_unknown_outcome() {
        for outcome in [Outcome::Aborted, Outcome::Unknown] {
            assert_eq!(Error::database("down", outcome).outcome(), outcome);
        }
        for error in [Error::Conflict("deadlock".into()), Error::Closed] {
            assert_eq!(error.outcome(), Outcome::Aborted);
        }
    }

    #[derive(Debug, thiserror::Error)]
    #[error("{message}")]
    struct Wrapper {
        message: &'static str,
        source: io::Error,
    }

    #[test]
    fn cx_07_a_report_contains_each_cause_once() {
        for (message, cause, report) in [
            ("no space", "disk full", "no space: disk full"),
            ("no space: disk full", "disk full", "no space: disk full"),
            (
                "unable to open",
                "Error code 14: unable to open",
                "unable to open: Error code 14",
            ),
        ] {
            let source = io::Error::other(cause);
            let error = Error::database(Wrapper { message, source }, Outcome::Aborted);
            assert_eq!(error.report(), format!("the database failed: {report}"));
        }
    }
}
