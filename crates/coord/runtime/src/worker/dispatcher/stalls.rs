//! Fails a run if all handlers of a worker wait for the results of jobs that need their slots (CJ-44).
//!
//! A handler that waits for another job's result keeps its slot. If all handlers do so, and no other worker takes the
//! awaited jobs, none of them can finish. This is a *stall*. The same happens if such handlers hold all places of a
//! serial key or a tenant, and the awaited jobs need those (CJ-66).

use std::{collections::BTreeMap, pin::pin, time::Duration};

use esker_db_api::{Instant, sleep};
use futures_util::future::select;

use super::Dispatcher;
use crate::{JobDetails, JobError, JobState, LiveWorker, Name, Store, live_workers};

/// The time that other workers get to take the awaited jobs.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The same if the registry has other workers for their queue, which may be stalled too.
const SHARED_STALL_TIMEOUT: Duration = Duration::from_mins(1);

impl Dispatcher {
    /// Ends each stall. It never returns, and sets no timer while no handler waits.
    pub(super) async fn watch_result_waits(&self) {
        let waits = &self.gate.result_waits;
        let mut checked_at = Instant::now();
        loop {
            let before = waits.by_job();
            let slots = self.gate.executors.capacity();
            if before.is_empty() {
                waits.has_begun.notified().await;
                continue;
            }
            if before.len() < slots || !before.values().all(|(queue, _)| waits.serves(queue)) {
                // Some slot is not waiting. Check again after a new wait, or after a timeout, because the number of
                // slots may shrink.
                select(pin!(waits.has_begun.notified()), pin!(sleep(STALL_TIMEOUT))).await;
                if checked_at.elapsed() >= STALL_TIMEOUT {
                    self.end_stall_of_key().await;
                    checked_at = Instant::now();
                }
                continue;
            }

            // All slots wait. It is a stall if nothing changes for a while, and the awaited jobs have yet to start.
            let began = Instant::now();
            loop {
                sleep(STALL_TIMEOUT).await;
                self.end_stall_of_key().await;
                if self.gate.executors.capacity() != slots || waits.by_job() != before {
                    break;
                }
                if let Some((job, (queue, awaited))) = before.last_key_value()
                    && self.all_need_slots(before.values()).await
                    && (began.elapsed() >= SHARED_STALL_TIMEOUT || !self.has_other_worker(queue).await)
                    && let Some(run) = waits.run_of(*job)
                {
                    run.abort(JobError::retry(format!(
                        "all slots of this worker are taken by jobs that wait for the results of other jobs, so job {awaited} of \
                         `{queue}` cannot start; use `spawn` and `join`, which free the slot while they wait, or give that \
                         queue a worker of its own"
                    )));
                    break;
                }
            }
        }
    }

    /// Fails the newest of the runs that hold all places of a key or tenant, if each waits for a job that needs such a place.
    async fn end_stall_of_key(&self) {
        let waits = &self.gate.result_waits;
        let mut waiters: BTreeMap<(String, i64), i64> = BTreeMap::new();
        let open = waits.by_job();
        for (job, (queue, awaited)) in &open {
            let Some(run) = waits
                .run_of(*job)
                .filter(|run| run.tenant.is_some() || run.serial_key.is_some())
            else {
                continue;
            };
            // After an error, the next round asks again.
            let Ok(Some(JobDetails { job: behind, facts })) =
                self.engine.job_details(queue.clone(), *awaited).await
            else {
                continue;
            };
            let (noun, key, own_key, limit, holders) = match (facts.serial_holders, facts.tenant_holders) {
                (Some(holders), _) => (
                    "serial key",
                    behind.serial_key,
                    &run.serial_key,
                    facts.serial_limit,
                    holders,
                ),
                (_, Some(holders)) => {
                    let limit = facts.options.and_then(|options| options.tenant_limit);
                    ("tenant", behind.tenant, &run.tenant, limit, holders)
                }
                _ => continue,
            };
            let is_shared = key == *own_key && holders.iter().all(|holder| open.contains_key(holder));
            // With a limit of 1, the wait itself fails, which the handler can catch.
            let Some((key, limit)) = key.zip(limit).filter(|(_, limit)| is_shared && *limit > 1) else {
                continue;
            };

            let places = format!("the {noun} {key:?}");
            let count = waiters.entry((places.clone(), limit)).or_default();
            *count += 1;
            if *count == limit {
                run.abort(JobError::retry(format!(
                    "all places of {places} are taken by jobs that wait for the results of its other jobs, so job {awaited} of \
                     `{queue}` cannot start; give that job another key or limit, or with a tenant use `spawn` and `join`"
                )));
            }
        }
    }

    async fn all_need_slots(&self, jobs: impl Iterator<Item = &(Name, i64)>) -> bool {
        for (queue, id) in jobs {
            if !self.needs_slot(queue, *id).await {
                return false;
            }
        }
        true
    }

    async fn has_other_worker(&self, queue: &Name) -> bool {
        let serves = |worker: &&LiveWorker| worker.queues.iter().any(|served| served == queue.as_str());
        let workers = live_workers(&Store::on(self.engine.clone())).await;
        // This worker is one of them.
        !matches!(workers, Ok(workers) if workers.iter().filter(serves).count() <= 1)
    }

    /// True if a job is pending, or if this worker has prefetched it.
    async fn needs_slot(&self, queue: &Name, id: i64) -> bool {
        // After an error, the next round asks again.
        let job = self.engine.get_job(queue.clone(), id).await.ok().flatten();
        job.is_some_and(|job| job.state == JobState::Pending || job.worker.as_ref() == Some(&self.worker))
    }
}
