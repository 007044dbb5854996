//! Idempotency keys (CJ-32). A queue remembers a job's key, and answers a repeated enqueue with that job's id.
//!
//! A key lasts as long as its job, and then for its time to live. An acknowledgement starts that time at once. A job
//! that disappears in another way, such as a cancellation, is noticed by the periodic `sweep`.

use std::collections::BTreeMap;

use esker_coord_api::{CheckedJob, MAX_PRUNED, MIN_KEY_CHECK_INTERVAL_S, Name};

use super::Row;

/// The keys of all queues.
#[derive(Clone, Default)]
pub(crate) struct IdempotencyKeys(BTreeMap<(Name, String), StoredKey>);

#[derive(Clone)]
struct StoredKey {
    job_id: i64,
    /// The seconds for which the key outlives its job.
    ttl_s: i64,
    /// `true` once the job is known to be done or gone.
    has_ended: bool,
    /// If the job has ended, when the key expires. Otherwise, when `sweep` next checks whether the job exists.
    due_at: i64,
}

impl StoredKey {
    fn new(job_id: i64, ttl_s: i64, has_ended: bool, now: i64) -> Self {
        let shortest = if has_ended { 0 } else { MIN_KEY_CHECK_INTERVAL_S };
        Self {
            job_id,
            ttl_s,
            has_ended,
            due_at: now.saturating_add(ttl_s.max(shortest)),
        }
    }
}

impl IdempotencyKeys {
    /// The id of the job that a new job repeats.
    pub(crate) fn first_job(&self, queue: &Name, job: &CheckedJob, now: i64) -> Option<i64> {
        self.find(queue, job.extras.idempotency_key.as_deref()?, now)
    }

    /// The id of the job for which a key is remembered.
    pub(crate) fn find(&self, queue: &Name, key: &str, now: i64) -> Option<i64> {
        let stored = self.0.get(&(queue.clone(), key.to_owned()))?;
        (!stored.has_ended || stored.due_at > now).then_some(stored.job_id)
    }

    /// Stores the key of a new job, if it has one.
    pub(super) fn remember(&mut self, row: &Row) {
        if let Some((key, ttl_s)) = row.extras.idempotency() {
            let stored = StoredKey::new(row.job.id, ttl_s, false, row.job.created_at);
            self.0.insert((row.job.queue.clone(), key.to_owned()), stored);
        }
    }

    /// Starts the time for which the key of a done job is remembered.
    pub(super) fn end(&mut self, row: &Row, now: i64) {
        if let Some((key, ttl_s)) = row.extras.idempotency()
            && let Some(stored) = self.0.get_mut(&(row.job.queue.clone(), key.to_owned()))
            && stored.job_id == row.job.id
        {
            *stored = StoredKey::new(row.job.id, ttl_s, true, now);
        }
    }

    /// Handles at most `MAX_PRUNED` keys that are due, and returns their number. It deletes the keys of ended jobs,
    /// and checks for the others whether their job still exists.
    pub(super) fn sweep(&mut self, queue: &Name, jobs: &BTreeMap<i64, Row>, now: i64) -> usize {
        let due = self
            .0
            .extract_if(.., |key, stored| key.0 == *queue && stored.due_at <= now);
        let due: Vec<_> = due.take(MAX_PRUNED).collect();
        let swept = due.len();

        for (key, stored) in due.into_iter().filter(|(_, stored)| !stored.has_ended) {
            let has_ended = !jobs.contains_key(&stored.job_id);
            self.0
                .insert(key, StoredKey::new(stored.job_id, stored.ttl_s, has_ended, now));
        }
        swept
    }

    /// Deletes all keys of a queue.
    pub(crate) fn forget(&mut self, queue: &Name) {
        self.0.retain(|key, _| key.0 != *queue);
    }
}
