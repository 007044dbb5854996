//! The requests with which an app finds and lists its jobs, and adds schedules (WORK-39, WORK-40, CD-08).
//!
//! An app in another language sends these as JSON over the worker protocol.

use anyhow::Context as _;
use esker_coord_runtime::{JobOptions, JobPage, Phase, Store, schedule_task};
use serde::{Deserialize, Serialize};

use super::messages::{Json, text_of};

/// The most jobs in one page of a list.
const MAX_LISTED: i64 = 1000;

/// The request `find`, which looks up a job by exactly one of its two deduplication keys.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Find {
    queue: String,
    unique_key: Option<String>,
    idempotency_key: Option<String>,
}

impl Find {
    pub(super) async fn job_id(&self, store: &Store) -> anyhow::Result<Option<i64>> {
        let queue = store.inspected_queue(&self.queue)?;
        Ok(match (&self.unique_key, &self.idempotency_key) {
            (Some(key), None) => queue.find_by_unique_key(key).await?,
            (None, Some(key)) => queue.find_by_idempotency_key(key).await?,
            _ => anyhow::bail!("give either a unique key or an idempotency key"),
        })
    }
}

/// The request `jobs`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Listing {
    queue: String,
    state: String,
    /// The page begins after the job with this id.
    #[serde(default)]
    after: i64,
    limit: i64,
}

#[derive(Serialize)]
pub(super) struct ListedJob {
    id: i64,
    payload_json: Option<String>,
    attempts: i64,
    last_error: Option<String>,
    created_at: i64,
    run_at: i64,
}

impl Listing {
    pub(super) async fn page(&self, store: &Store) -> anyhow::Result<Vec<ListedJob>> {
        let Self {
            queue,
            state,
            after,
            limit,
        } = self;
        let phase = Phase::named(state)
            .with_context(|| format!("the state must be ready, scheduled, running or dead, not {state:?}"))?;
        anyhow::ensure!(
            (1..=MAX_LISTED).contains(limit),
            "the limit must be from 1 to {MAX_LISTED}, not {limit}"
        );

        let page = JobPage::default().phase(phase).after(*after).limit(*limit);
        let jobs = store.inspected_queue(queue)?.jobs(page).await?;
        let listed = jobs.into_iter().map(|job| ListedJob {
            id: job.id,
            payload_json: text_of(&job.payload),
            attempts: job.attempts,
            last_error: job.last_error,
            created_at: job.created_at,
            run_at: job.run_at,
        });
        Ok(listed.collect())
    }
}

/// The request `schedule`, which adds a schedule at run time. Unlike one that an app declares in its code, it belongs
/// to no app, so it is never removed as undeclared.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSchedule {
    name: String,
    /// An interval or a cron expression.
    spec: String,
    queue: String,
    payload: Json,
    #[serde(default)]
    options: Box<JobOptions>,
    /// If several firings were missed, only the latest enqueues a job.
    #[serde(default)]
    latest_only: bool,
}

impl NewSchedule {
    /// Stores the schedule, and returns the time at which it fires next.
    pub(super) async fn store(&self, store: &Store) -> anyhow::Result<i64> {
        let mut job = self.options.job(self.payload.get().to_owned())?;
        if self.latest_only {
            job = job.latest_only();
        }

        let queue = store.inspected_queue(&self.queue)?;
        Ok(schedule_task(&queue, &self.name, &self.spec, job)
            .await?
            .next_at())
    }
}
