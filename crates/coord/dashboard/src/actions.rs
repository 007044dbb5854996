//! The handler for the dashboard's forms, with which an operator changes queues, jobs, streams and schedules.
//!
//! To *retry* a dead (permanently failed) job is what the API calls a *redrive*. A *question* is a confirmation page,
//! whose URL has the parameter `ask`. A *signal* is a value for a job that waits at a named *step*.

use axum::{
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Redirect,
};
use esker_coord_runtime::{Queue, Store};

use crate::{
    bulk::{self, BulkState},
    page::{Problem, Query, link},
    retry, settings, streams,
};

const NO_SCHEDULE: &str = "The schedule was removed.";
const NOT_DEAD: &str = "The job is not dead, or another has its unique key.";
const HAS_ENDED: &str = "The job has already ended.";

/// Does the action of a form, and sends the browser back to its page.
pub(crate) async fn post(
    State(store): State<Store>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Redirect, Problem> {
    if is_from_another_site(&headers, &uri) {
        return Err(Problem(
            StatusCode::FORBIDDEN,
            "The form was sent from another site.".to_owned(),
        ));
    }

    Ok(Redirect::to(
        &act(&store, &body, uri.query().unwrap_or_default()).await?,
    ))
}

/// Does the action of a form on the page with this query. Returns the relative link to the next page.
///
/// A form has an `action`, and the `name` of a queue, stream or schedule. A form about a job also has its id.
pub async fn act(store: &Store, form: &[u8], page: &str) -> Result<String, Problem> {
    let form = Query::new(form);
    let action = form.get("action").unwrap_or_default();
    let name = form.get("name").unwrap_or_default();
    let job = form.number("job")?;
    let step = form.get("step").unwrap_or_default();
    let queue = || store.inspected_queue(name);

    // This action first shows a question if the retry needs one, such as after a workflow has refunded a payment.
    if action == "retry_or_ask"
        && let Some(job) = job
        && let Some(question) = retry::question_link(&queue()?, job).await?
    {
        return Ok(question);
    }

    // Without a job's id, "retry" and "delete" apply to all dead jobs of the queue.
    match (action, job) {
        ("pause", None) => queue()?.pause().await?,
        ("resume", None) => queue()?.resume().await?,
        ("configure", None) => drop(queue()?.configure(settings::read(&form)?).await?),
        ("skip", None) => return streams::skip(store, name, &form).await,
        ("pause_schedule", None) => ensure_done(store.pause_schedule(name).await?, NO_SCHEDULE)?,
        ("resume_schedule", None) => ensure_done(store.resume_schedule(name).await?, NO_SCHEDULE)?,
        ("retry" | "retry_or_ask", None) => {
            let operation = queue()?.redrive_in_slices().await?;
            match bulk::start(name, "retried", operation).await? {
                BulkState::Running { progress_link } => return Ok(progress_link),
                BulkState::Finished { changed } => {
                    ensure_done(
                        changed > 0,
                        "No job is dead, others have their unique keys, or each must be confirmed on its own page.",
                    )?;
                }
            }
        }
        ("delete", None) => {
            let operation = queue()?.purge_in_slices().await?;
            if let BulkState::Running { progress_link } = bulk::start(name, "deleted", operation).await? {
                return Ok(progress_link);
            }
        }
        ("retry_or_ask", Some(job)) => ensure_done(queue()?.redrive(job).await?, NOT_DEAD)?,
        // These two follow a question, which has shown the warning.
        ("retry", Some(job)) => ensure_done(queue()?.force_redrive(job, None).await?, NOT_DEAD)?,
        ("retry_from", Some(job)) => ensure_done(queue()?.force_redrive(job, Some(step)).await?, NOT_DEAD)?,
        ("cancel", Some(job)) => ensure_done(queue()?.cancel(job).await?, HAS_ENDED)?,
        ("cancel_without_children", Some(job)) => {
            ensure_done(queue()?.cancel_without_children(job).await?, HAS_ENDED)?;
        }
        ("run_now", Some(job)) => {
            ensure_done(queue()?.run_now(job).await?, "The job is no longer scheduled.")?;
        }
        ("signal", Some(job)) => {
            let value = form.get("value").unwrap_or_default();
            ensure_done(
                signal(&queue()?, job, step, value).await?,
                "The signal comes too late: the job has ended, has this signal already, or no longer waits.",
            )?;
        }
        _ => return Err(Problem::bad(format!("There is no action {action:?}."))),
    }

    Ok(next_page(page, action, name, job))
}

/// Fails with this reason if an action has changed nothing, which usually means that its page was out of date.
fn ensure_done(is_done: bool, reason: &str) -> Result<(), Problem> {
    is_done
        .then_some(())
        .ok_or_else(|| Problem(StatusCode::CONFLICT, reason.to_owned()))
}

/// Returns the link to the page that follows an action. That is the form's own page, unless it was a question or
/// the page of a job that is cancelled now.
fn next_page(page: &str, action: &str, queue: &str, job: Option<i64>) -> String {
    let query = Query::new(page.as_bytes());
    let was_question = query.get("ask").is_some();
    let is_job_gone = action.starts_with("cancel") && query.get("job").is_some();

    match job {
        Some(job) if action == "retry_from" || action == "retry" && was_question => {
            link(queue, &[("job", &job)])
        }
        _ if was_question || is_job_gone => link(queue, &[]),
        _ => format!("?{page}"),
    }
}

/// Sends a signal, which a dead job keeps for its redrive.
async fn signal(queue: &Queue, job: i64, step: &str, value: &str) -> Result<bool, Problem> {
    let value: serde_json::Value = serde_json::from_str(value)
        .map_err(|_| Problem::bad("The value must be JSON. A text needs quotes, as in \"yes\"."))?;
    if queue.signal(job, step, &value).await? {
        return Ok(true);
    }

    // A dead job takes a value only through `send`. That would add a second one if the step has a value already.
    let is_open = queue
        .steps(job)
        .await?
        .iter()
        .any(|found| found.name == step && found.value.is_none());
    let is_dead = queue.get_job(job).await?.is_some_and(|job| job.died_at.is_some());
    Ok(is_open && is_dead && queue.send(job, step, &value).await?)
}

/// Guards against cross-site request forgery. Browsers send `Sec-Fetch-Site`, but only over HTTPS or on loopback.
/// Otherwise, and in older browsers, `Origin` is compared with the host.
fn is_from_another_site(headers: &HeaderMap, uri: &Uri) -> bool {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => site != "same-origin",
        (None, Some(origin)) => {
            let host = text("host").or(uri.authority().map(axum::http::uri::Authority::as_str));
            origin
                .split_once("://")
                .is_none_or(|(_, from)| Some(from) != host)
        }
        (None, None) => false,
    }
}
