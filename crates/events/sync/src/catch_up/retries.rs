//! Counts a catch-up's consecutive failures. `recovery.rs` decides from these counts when to wait and when to give up.

use std::time::Duration;

use esker_events_api::Backoff;
use tokio::time::Instant;

use crate::outbox::RATE_LIMIT_BACKOFF;

/// The pauses between the attempts of one step.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

pub(crate) struct Retries {
    /// The earliest time of the next step, after a refusal.
    pub(crate) not_before: Instant,
    /// The back-off that counts the current step's failures since the last progress.
    pub(super) attempts: Backoff,
    /// Applies while the relay limits the rate.
    pub(super) rate_backoff: Backoff,
    /// The consecutive refusals of pages after which a task was retried with narrower filters.
    narrowed_pages: u32,
    /// The same for reconciliations.
    narrowed_reconciliations: u32,
}

impl Default for Retries {
    fn default() -> Self {
        Self::starting_at(Instant::now())
    }
}

impl Retries {
    pub(super) fn starting_at(not_before: Instant) -> Self {
        Self {
            not_before,
            attempts: RETRY,
            rate_backoff: RATE_LIMIT_BACKOFF,
            narrowed_pages: 0,
            narrowed_reconciliations: 0,
        }
    }

    /// Returns `true` if a step has failed since the last progress.
    pub(super) fn is_failing(&self) -> bool {
        self.attempts.taken() > 0
    }

    pub(super) fn reset_backoffs(&mut self) {
        self.attempts.reset();
        self.rate_backoff.reset();
    }

    /// The count of consecutive narrowings for a task that reconciles, or for one that reads pages.
    pub(super) fn narrowings_mut(&mut self, reconciles: bool) -> &mut u32 {
        if reconciles {
            &mut self.narrowed_reconciliations
        } else {
            &mut self.narrowed_pages
        }
    }
}
