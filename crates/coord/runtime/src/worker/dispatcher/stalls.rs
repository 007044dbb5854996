//! Warns if all handlers of a worker wait for the results of jobs that need their slots (CJ-44).
//!
//! A handler that waits for another job's result keeps its slot. If all handlers do so, and no other worker takes the
//! awaited jobs, none of them can finish. This is a *stall*.

use std::{pin::pin, time::Duration};

use esker_db_api::sleep;
use futures_util::future::select;

use super::Dispatcher;
use crate::{JobState, Name};

/// The time that other workers get to take the awaited jobs.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

impl Dispatcher {
    /// Logs each stall. It never returns, and sets no timer while no handler waits.
    pub(super) async fn watch_result_waits(&self) {
        let waits = &self.gate.result_waits;
        loop {
            let before = waits.by_job();
            let slots = self.gate.executors.capacity();
            if before.is_empty() {
                waits.has_begun.notified().await;
                continue;
            }
            if before.len() < slots {
                // Some slot is not waiting. Check again after a new wait, or after a timeout, because the number of
                // slots may shrink.
                select(pin!(waits.has_begun.notified()), pin!(sleep(STALL_TIMEOUT))).await;
                continue;
            }

            // All slots wait. Warn if nothing changes for a while, and the first awaited job has yet to start.
            sleep(STALL_TIMEOUT).await;
            if self.gate.executors.capacity() == slots
                && waits.by_job() == before
                && let Some((job, (queue, awaited))) = before.first_key_value()
                && self.needs_slot(queue, *awaited).await
            {
                tracing::warn!(
                    slots,
                    job,
                    awaited_queue = queue.as_str(),
                    awaited_job = awaited,
                    "all slots of this worker are taken by jobs that wait for the results of other jobs, which need a free slot \
                     to start; use `spawn` and `join`, which free the slot while they wait, or give the awaited queue a worker of its own"
                );
                sleep(WARNING_INTERVAL).await;
            }
        }
    }

    /// True if a job is pending, or if this worker has prefetched it.
    async fn needs_slot(&self, queue: &Name, id: i64) -> bool {
        // After an error, the next round asks again.
        let job = self.engine.get_job(queue.clone(), id).await.ok().flatten();
        job.is_some_and(|job| job.state == JobState::Pending || job.worker.as_ref() == Some(&self.worker))
    }
}
