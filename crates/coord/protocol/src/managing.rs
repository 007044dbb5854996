//! The requests with which an app finds and lists its jobs (WORK-39, WORK-40, WORK-71).

use anyhow::Context as _;
use esker_coord_runtime::{JobCounts, JobList, JobQuery, Outbox, Store};
use serde::{Deserialize, Serialize};

use super::messages::text_of;

/// The most entries in one page of a list.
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

/// The request `list_jobs`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ListJobs {
    tenant: Option<String>,
    /// A serial key or a unique key.
    key: Option<String>,
    queue: Option<String>,
    states: Option<Vec<String>>,
    /// The `next` of the previous page.
    after: Option<i64>,
    limit: Option<i64>,
    oldest_first: bool,
}

impl ListJobs {
    pub(super) async fn page(&self, store: &Store) -> anyhow::Result<JobsPage> {
        let listing = store.jobs(self.query(store)?).await?;
        Ok(JobsPage {
            jobs: listing.jobs.into_iter().map(ListedJob::from).collect(),
            counts: listing.counts,
            next: listing.next,
        })
    }

    fn query(&self, store: &Store) -> anyhow::Result<JobQuery> {
        let mut query = JobQuery::default().after(self.after);
        if let Some(tenant) = &self.tenant {
            query = query.tenant(tenant);
        }
        if let Some(key) = &self.key {
            query = query.key(key);
        }
        if let Some(queue) = &self.queue {
            query = query.queue(store.inspected_queue(queue)?);
        }
        if let Some(states) = &self.states {
            anyhow::ensure!(
                !states.is_empty(),
                "the list of states is empty; omit it to list all states"
            );
            for state in states {
                query = query.state(JobList::named(state).with_context(|| {
                    format!("the state must be done, ready, scheduled, running or dead, not {state:?}")
                })?);
            }
        }
        if let Some(limit) = self.limit {
            query = query.limit(checked_limit(limit, 0)?);
        }
        if self.oldest_first {
            query = query.oldest_first();
        }
        Ok(query)
    }
}

/// The request `jobs`: a `list_jobs` for one queue and state, oldest first and without counts.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueueJobs {
    queue: String,
    state: String,
    after: Option<i64>,
    limit: i64,
}

impl QueueJobs {
    pub(super) async fn page(self, store: &Store) -> anyhow::Result<Vec<ListedJob>> {
        let request = ListJobs {
            queue: Some(self.queue),
            states: Some(vec![self.state]),
            after: self.after,
            limit: Some(checked_limit(self.limit, 1)?),
            oldest_first: true,
            ..ListJobs::default()
        };
        let listing = store.jobs(request.query(store)?.uncounted()).await?;
        Ok(listing.jobs.into_iter().map(ListedJob::from).collect())
    }
}

#[derive(Serialize)]
pub(super) struct JobsPage {
    jobs: Vec<ListedJob>,
    counts: JobCounts,
    next: Option<i64>,
}

#[derive(Serialize)]
pub(super) struct ListedJob {
    id: i64,
    task: String,
    queue: String,
    state: &'static str,
    payload_json: Option<String>,
    tenant: Option<String>,
    serial_key: Option<String>,
    unique_key: Option<String>,
    attempts: i64,
    last_error: Option<String>,
    /// A string like the payload, so that a value which the program cannot parse hides no other job.
    progress_json: Option<String>,
    created_at: i64,
    run_at: i64,
    done_at: Option<i64>,
}

impl From<esker_coord_runtime::ListedJob> for ListedJob {
    fn from(listed: esker_coord_runtime::ListedJob) -> Self {
        let job = listed.job;
        Self {
            id: job.id,
            task: task_name(job.queue.as_str()),
            queue: job.queue.as_str().to_owned(),
            state: listed.state.as_str(),
            payload_json: text_of(&job.payload),
            tenant: job.tenant,
            serial_key: job.serial_key,
            unique_key: job.unique_key,
            attempts: job.attempts,
            last_error: job.last_error,
            progress_json: listed.progress,
            created_at: job.created_at,
            run_at: job.run_at,
            done_at: listed.done_at,
        }
    }
}

/// The name that the app has given to a queue. That of an outbox is stored with a prefix.
pub(super) fn task_name(queue: &str) -> String {
    Outbox::of_queue_name(queue).unwrap_or(queue).to_owned()
}

pub(super) fn checked_limit(limit: i64, lowest: i64) -> anyhow::Result<i64> {
    anyhow::ensure!(
        (lowest..=MAX_LISTED).contains(&limit),
        "the limit must be from {lowest} to {MAX_LISTED}, not {limit}"
    );
    Ok(limit)
}
