//! The ways in which a claim ends without an acknowledgement, and the crashes that a store remembers.
//!
//! A crash is stored with the job so that its last attempt can run alone, in case this job has caused the crash.

use serde::Deserialize;

const MAX_ERROR_BYTES: usize = 1 << 20;

/// The next state of a claimed job that is not done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimEnd {
    /// The attempt has failed, and the job is pending again. If no attempt is left, it is dead, with this error or
    /// [`MAX_ATTEMPTS`](crate::last_error::MAX_ATTEMPTS) (CQ-03).
    Retry {
        /// The job's new last error.
        error: Option<String>,
        /// The seconds until the next attempt.
        delay: i64,
    },
    /// The job becomes dead, with this error or [`FAILED`](crate::last_error::FAILED) (CQ-03).
    Fail(Option<String>),
    /// The job is pending at its old `run_at`, and the attempt does not count.
    Release,
    /// Like `Release`, but after this many seconds (CQ-15).
    Snooze(i64),
    /// A snooze with an error: the worker cannot run the job (WORK-27), or its shared process has died (CJ-47).
    Decline {
        /// The job's new last error.
        reason: String,
        /// The seconds until the job is ready again.
        delay: i64,
    },
}

impl ClaimEnd {
    /// Cuts the middle out of an error that is too long to store (CQ-03). A stack may name its cause at either end.
    #[must_use]
    pub fn with_short_error(mut self) -> Self {
        const GAP: &str = " … ";
        const KEPT: usize = (MAX_ERROR_BYTES - GAP.len()) / 2;

        if let Self::Retry {
            error: Some(text), ..
        }
        | Self::Fail(Some(text))
        | Self::Decline { reason: text, .. } = &mut self
            && text.len() > MAX_ERROR_BYTES
        {
            let middle = text.floor_char_boundary(KEPT)..text.ceil_char_boundary(text.len() - KEPT);
            text.replace_range(middle, GAP);
        }
        self
    }
}

/// The extent of the crash that has ended a job's previous attempt (CJ-21).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Crash {
    /// One of a worker's processes has died, and the worker has replaced it.
    Process,
    /// The whole worker has died. An expired claim counts as such a crash.
    Worker,
}

impl Crash {
    /// Reads the text that a database stores. Returns `None` for any other.
    pub fn named(text: &str) -> Option<Self> {
        [Self::Process, Self::Worker]
            .into_iter()
            .find(|crash| crash.as_str() == text)
    }

    /// Returns the text that a database stores.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Worker => "worker",
        }
    }
}
