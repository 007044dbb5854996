//! The replies to the requests `status` and `outcome`, which ask about one job.

use esker_coord_runtime::{
    FailedAttempt, JobList, Queue, RESULT_STEP, Store, StoredOutcome, engine_of, stored_outcome,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::messages::{Json, Keys, json_of, text_of};

/// The status of a job. The fields have the names of the columns of `job_status` in the SQL interface.
#[derive(Serialize)]
pub(super) struct JobStatus {
    state: &'static str,
    attempts: i64,
    last_error: Option<String>,
    result: Option<Json>,
    #[serde(flatten)]
    keys: Keys<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<Json>,
    /// The payload as a string, which may not be valid JSON. It is left out unless it was asked for and is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_json: Option<String>,
}

/// The optional fields of a [`JobStatus`] that a request asks for.
#[derive(Clone, Copy)]
pub(super) struct StatusExtras {
    pub(super) progress: bool,
    pub(super) payload: bool,
}

/// Returns `None` if the queue has no such job.
pub(super) async fn status(
    queue: &Queue,
    id: i64,
    wanted: StatusExtras,
) -> anyhow::Result<Option<JobStatus>> {
    let (engine, name) = engine_of(queue);
    let Some(details) = engine.job_details(name, id).await? else {
        return Ok(None);
    };

    // A job's result is stored among its steps, under a reserved name.
    let steps = if details.list() == JobList::Done {
        queue.steps(id).await?
    } else {
        Vec::new()
    };

    Ok(Some(JobStatus {
        state: match details.list().as_str() {
            "ready" | "scheduled" => "pending",
            other => other,
        },
        attempts: details.job.attempts,
        last_error: details.job.last_error,
        result: steps
            .iter()
            .find(|step| step.name == RESULT_STEP)
            .and_then(|step| json_of(step.value.as_ref()?))
            .filter(|result| FailedAttempt::decode(result.get().as_bytes()).is_none()),
        keys: Keys {
            tenant: details.job.tenant,
            serial_key: details.job.serial_key,
            unique_key: details.job.unique_key,
        },
        progress: details
            .facts
            .progress
            .filter(|_| wanted.progress)
            .map(RawValue::from_string)
            .transpose()?,
        payload_json: wanted.payload.then(|| text_of(&details.job.payload)).flatten(),
    }))
}

/// The reply for a job that is done or dead.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OutcomeReply {
    Done(Option<Json>),
    Dead(String),
}

/// The job whose handler waits for an outcome.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Waiter {
    queue: String,
    id: i64,
}

/// Returns `None` while the job lives. Fails if it was cancelled, if its result is unknown, or if it cannot start
/// before the waiter ends.
pub(super) async fn outcome(
    store: &Store,
    queue: &str,
    id: i64,
    waiter: Option<Waiter>,
) -> anyhow::Result<Option<OutcomeReply>> {
    let waiter = match waiter {
        Some(waiter) => Some((engine_of(&store.inspected_queue(&waiter.queue)?).1, waiter.id)),
        None => None,
    };
    let waiter = waiter.as_ref().map(|(queue, id)| (queue, *id));

    Ok(
        match stored_outcome(&store.inspected_queue(queue)?, id, waiter).await? {
            Some(StoredOutcome::Done(result)) => Some(OutcomeReply::Done(result.as_ref().and_then(json_of))),
            Some(StoredOutcome::Dead(error)) => Some(OutcomeReply::Dead(error)),
            Some(StoredOutcome::Cancelled) => anyhow::bail!("job {id} was cancelled, or replaced by another"),
            None => None,
        },
    )
}
