//! The ways in which a claim ends without an acknowledgement, and the crashes that a store remembers.

use serde::Deserialize;

/// The next state of a claimed job that is not done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimEnd {
    /// See [`Engine::retry`](crate::Engine::retry).
    Retry {
        /// The job's new last error.
        error: Option<String>,
        /// The seconds until the next attempt.
        delay: i64,
    },
    /// See [`Engine::fail`](crate::Engine::fail).
    Fail(Option<String>),
    /// See [`Engine::release`](crate::Engine::release).
    Release,
    /// See [`Engine::snooze`](crate::Engine::snooze).
    Snooze(i64),
    /// A snooze with an error: the worker cannot run the job (WORK-27), or its shared process has died (CJ-47).
    Decline {
        /// The job's new last error.
        reason: String,
        /// The seconds until the job is ready again.
        delay: i64,
    },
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
    /// Reads the text that a database stores. Returns `None` for one that only a newer version knows.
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
