//! The replies to the worker protocol's requests `status` and `outcome`, with which an app in another language asks about one job.

use esker_coord_runtime::{
    FailedAttempt, JobList, Queue, RESULT_STEP, StoredOutcome, engine_of, stored_outcome,
};
use serde::Serialize;
use serde_json::value::RawValue;

use super::messages::{Json, json_of, text_of};

/// The status of a job. The fields have the names of the columns of `job_status` in the SQL interface.
#[derive(Serialize)]
pub(super) struct JobStatus {
    state: &'static str,
    attempts: i64,
    last_error: Option<String>,
    result: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<Json>,
    /// The payload as a string, which may not be valid JSON. It is left out unless it was asked for and is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_json: Option<String>,
}

/// Returns `None` if the queue has no such job.
pub(super) async fn status(
    queue: &Queue,
    id: i64,
    with_progress: bool,
    with_payload: bool,
) -> anyhow::Result<Option<JobStatus>> {
    let (engine, name) = engine_of(queue);
    let Some(details) = engine.job_details(name, id).await? else {
        return Ok(None);
    };

    // A job's result is stored among its steps (its saved partial results), under a reserved name.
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
        progress: details
            .facts
            .progress
            .filter(|_| with_progress)
            .map(RawValue::from_string)
            .transpose()?,
        payload_json: with_payload.then(|| text_of(&details.job.payload)).flatten(),
    }))
}

/// The reply for a job that is done or dead.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OutcomeReply {
    Done(Option<Json>),
    Dead(String),
}

/// Returns `None` while the job lives. Fails if it was cancelled, or if its result is unknown.
pub(super) async fn outcome(queue: &Queue, id: i64) -> anyhow::Result<Option<OutcomeReply>> {
    Ok(match stored_outcome(queue, id).await? {
        Some(StoredOutcome::Done(result)) => Some(OutcomeReply::Done(result.as_ref().and_then(json_of))),
        Some(StoredOutcome::Dead(error)) => Some(OutcomeReply::Dead(error)),
        Some(StoredOutcome::Cancelled) => anyhow::bail!("job {id} was cancelled, or replaced by another"),
        None => None,
    })
}
