//! The requests that enqueue one job, or many in one transaction (CJ-25).

use anyhow::Context as _;
use esker_coord_runtime::{CheckedJob, JobOptions, Store, engine_of};
use serde::Deserialize;
use serde_json::json;

use super::messages::{Json, to_json};

/// The requests `enqueue` and `enqueue_or_find`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SingleJob {
    queue: String,
    payload: Json,
    #[serde(default)]
    options: Box<JobOptions>,
}

impl SingleJob {
    pub(super) async fn enqueue(&self, store: &Store) -> anyhow::Result<i64> {
        let queue = store.inspected_queue(&self.queue)?;
        Ok(queue
            .enqueue(self.options.job(self.payload.get().to_owned())?)
            .await?)
    }

    /// Like `enqueue`, but also says whether an earlier job with the same key was found instead (`is_repeat`).
    pub(super) async fn enqueue_or_find(&self, store: &Store) -> anyhow::Result<Json> {
        let queue = store.inspected_queue(&self.queue)?;
        let job = queue
            .enqueue_or_find(self.options.job(self.payload.get().to_owned())?)
            .await?;
        Ok(to_json(&json!({ "id": job.id, "is_repeat": job.is_repeat })))
    }
}

/// The request `enqueue_jobs`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Batch {
    queue: String,
    payloads: Vec<Json>,
    /// One object for all jobs, or a list with one for each. An untagged enum would hide which option is wrong.
    options: Option<Json>,
}

impl Batch {
    /// Returns the ids in order.
    pub(super) async fn enqueue(&self, store: &Store) -> anyhow::Result<Vec<i64>> {
        let queue = store.inspected_queue(&self.queue)?;
        let all_options = self.parse_options().context("the options are malformed")?;

        let mut jobs = Vec::with_capacity(self.payloads.len());
        // `cycle` repeats a single set of options for every payload.
        for (payload, options) in self.payloads.iter().zip(all_options.iter().cycle()) {
            jobs.extend(CheckedJob::batch(
                [options.job(payload.get().to_owned())?],
                queue.options(),
            )?);
        }

        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        let (engine, name) = engine_of(&queue);
        Ok(engine.enqueue(name, jobs).await?)
    }

    /// Returns either one set of options for all jobs, or one for each payload.
    fn parse_options(&self) -> anyhow::Result<Vec<JobOptions>> {
        let text = self.options.as_ref().map_or("{}", |options| options.get());
        if !text.starts_with('[') {
            let options: JobOptions = serde_json::from_str(text)?;
            anyhow::ensure!(
                self.payloads.len() <= 1 || options.unique_key.is_none() && options.idempotency_key.is_none(),
                "with one key for all jobs, only one would remain; give a list of options, with a key for each job"
            );
            return Ok(vec![options]);
        }

        let list: Vec<JobOptions> = serde_json::from_str(text)?;
        anyhow::ensure!(
            list.len() == self.payloads.len(),
            "a list of options must have one entry for each payload"
        );
        Ok(list)
    }
}
