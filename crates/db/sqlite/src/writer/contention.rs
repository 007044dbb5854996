//! Takes turns with other processes: while they write too, each commit is followed by a pause in which they can take
//! the write lock.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use crate::busy_timeout::LOCK_POLL;

/// How long the write lock stays free after a commit while other processes write too. It is twice their pause
/// between two attempts, so that each of them has a chance to take the lock.
const YIELD_TIME: Duration = LOCK_POLL.saturating_mul(2);

/// How long another process counts as writing after one of its commits was seen. This spans several yields,
/// because a process can miss one on a loaded machine.
const CONTENTION_TIME: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Contention {
    /// Other processes count as writing until then.
    contended_until: Option<Instant>,
    /// The lock stays free for other processes until then.
    yields_until: Option<Instant>,
}

impl Contention {
    pub(super) fn note_other_writer(&mut self) {
        self.contended_until = Some(Instant::now() + CONTENTION_TIME);
    }

    /// Starts the pause after a commit.
    pub(super) fn yield_if_contended(&mut self) {
        if let Some(until) = self.contended_until {
            let now = Instant::now();
            self.contended_until = Some(until).filter(|until| *until > now);
            self.yields_until = Some(now + YIELD_TIME);
        }
    }

    pub(super) fn is_yielding(&self) -> bool {
        self.yields_until.is_some_and(|until| until > Instant::now())
    }

    /// Sleeps for the rest of the pause.
    pub(super) fn finish_yielding(&mut self) {
        if let Some(until) = self.yields_until.take() {
            sleep(until.saturating_duration_since(Instant::now()));
        }
    }
}
