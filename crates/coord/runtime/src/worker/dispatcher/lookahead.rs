//! Claims short jobs *ahead* of free slots, so that a few blocking processes do not wait for a commit after each job
//! (CQ-40).
//!
//! The jobs of such a claim wait for slots only while the claim loop waits for them, for at most `MAX_WAIT`. Those that
//! have not started by then are released. The engine decides which jobs may be claimed ahead, and gives them their
//! attempt back after a crash.

use std::{mem::take, pin::pin, time::Duration};

use esker_db_api::sleep;
use futures_util::future::select;
use tokio_util::sync::CancellationToken;

use super::slots::Slots;

/// The most jobs that are claimed ahead. More would save little, and be repeated after a crash.
const MAX_JOBS: usize = 64;

/// The longest wait of a job for its slot.
const MAX_WAIT: Duration = Duration::from_millis(20);

/// The number of jobs doubles while those of a claim finish within this time, and otherwise halves.
const SHORT_BATCH: Duration = MAX_WAIT.checked_div(2).unwrap();

/// Decides how many jobs a dispatcher claims ahead, and how long they wait.
#[derive(Default)]
pub(super) struct Lookahead {
    /// The jobs that the latest claim has got ahead.
    claimed: usize,
    /// Set while jobs wait. Cancelling it releases them.
    is_over: Option<CancellationToken>,
}

impl Lookahead {
    /// Returns the number of jobs to claim ahead. `slowest` is the longest time from a claim to the end of its job,
    /// among the jobs that the next exchange acknowledges.
    pub(super) fn plan(&mut self, slowest: Option<Duration>) -> usize {
        let claimed = take(&mut self.claimed);
        match slowest {
            Some(duration) if duration < SHORT_BATCH => (2 * claimed).clamp(1, MAX_JOBS),
            Some(duration) if duration < MAX_WAIT => claimed / 2,
            _ => 0,
        }
    }

    /// Returns the token that ends the wait of a job that was just claimed ahead. Call `finish` next.
    pub(super) fn begin_wait(&mut self) -> CancellationToken {
        self.claimed += 1;
        self.is_over.get_or_insert_default().clone()
    }

    /// Waits until all jobs have started and a slot is free, or releases the rest. The acknowledgements collect
    /// meanwhile, and share the next claim's commit.
    pub(super) async fn finish(&mut self, slots: &mut Slots) {
        let Some(is_over) = self.is_over.take() else {
            return;
        };
        let _release_rest = is_over.drop_guard();
        select(pin!(slots.wait_for_free_slot()), pin!(sleep(MAX_WAIT))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cq_40_only_short_jobs_are_claimed_ahead_and_at_most_64() {
        let plan = |claimed, slowest_ms: Option<u64>| {
            let mut lookahead = Lookahead::default();
            for _ in 0..claimed {
                lookahead.begin_wait();
            }
            lookahead.plan(slowest_ms.map(Duration::from_millis))
        };

        assert_eq!(
            [0, 1, 20, 64].map(|claimed| plan(claimed, Some(9))),
            [1, 2, 40, 64]
        );
        assert_eq!(
            [Some(10), Some(19), Some(20), None].map(|slowest| plan(64, slowest)),
            [32, 32, 0, 0]
        );
    }
}
