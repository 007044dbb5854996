//! The handler for form submissions: all that an operator does.

use axum::{
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Redirect,
};
use esker_coord_api::{Queue, Store};

use crate::{
    bulk::{self, BulkAnswer},
    page::{Problem, Query, link},
    retry, settings, streams,
};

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
pub async fn act(store: &Store, form: &[u8], page: &str) -> Result<String, Problem> {
    let form = Query::new(form);
    let (action, name) = (
        form.get("action").unwrap_or_default(),
        form.get("name").unwrap_or_default(),
    );
    let unless = |is_done: bool, reason: &str| {
        is_done
            .then_some(())
            .ok_or_else(|| Problem(StatusCode::CONFLICT, reason.to_owned()))
    };
    let (job, step) = (form.number("job")?, form.get("step").unwrap_or_default());
    if action == "retry_or_ask"
        && let Some(question) = retry::question_link(&store.inspected_queue(name)?, job).await?
    {
        return Ok(question);
    }

    match (action, job) {
        ("pause", None) => store.inspected_queue(name)?.pause().await?,
        ("resume", None) => store.inspected_queue(name)?.resume().await?,
        ("skip", None) => return streams::skip(store, name, &form).await,
        ("pause_schedule", None) => unless(store.pause_schedule(name).await?, "The schedule was removed.")?,
        ("resume_schedule", None) => unless(store.resume_schedule(name).await?, "The schedule was removed.")?,
        ("retry" | "retry_or_ask", None) => {
            let operation = store.inspected_queue(name)?.redrive_in_slices().await?;
            match bulk::start(name, "retried", operation).await? {
                BulkAnswer::Running { progress_link } => return Ok(progress_link),
                BulkAnswer::Finished { changed } => {
                    unless(changed > 0, "No job is dead, or others have their unique keys.")?;
                }
            }
        }
        ("retry" | "retry_or_ask", Some(job)) => unless(
            store.inspected_queue(name)?.redrive(job).await?,
            "The job is not dead, or another has its unique key.",
        )?,
        ("cancel", Some(job)) => unless(
            store.inspected_queue(name)?.cancel(job).await?,
            "The job has already ended.",
        )?,
        ("cancel_with_children", Some(job)) => unless(
            store.inspected_queue(name)?.cancel_with_children(job).await? > 0,
            "The job has already ended.",
        )?,
        ("retry_from", Some(job)) => unless(
            store.inspected_queue(name)?.redrive_from(job, step).await?,
            "The job is not dead, or another has its unique key.",
        )?,
        ("run_now", Some(job)) => unless(
            store.inspected_queue(name)?.run_now(job).await?,
            "The job is no longer scheduled.",
        )?,
        ("signal", Some(job)) => unless(
            signal(
                &store.inspected_queue(name)?,
                job,
                step,
                form.get("value").unwrap_or_default(),
            )
            .await?,
            "The signal comes too late: the job has ended, has this signal already, or no longer waits.",
        )?,
        ("configure", None) => drop(
            store
                .inspected_queue(name)?
                .configure(settings::read(&form)?)
                .await?,
        ),
        ("delete", None) => {
            let operation = store.inspected_queue(name)?.purge_in_slices().await?;
            if let BulkAnswer::Running { progress_link } = bulk::start(name, "deleted", operation).await? {
                return Ok(progress_link);
            }
        }
        _ => return Err(Problem::bad(format!("There is no action {action:?}."))),
    }
    // A cancelled job has no page any more.
    let is_asked = Query::new(page.as_bytes()).get("ask").is_some();
    Ok(match job {
        Some(job) if action == "retry_from" || action == "retry" && is_asked => link(name, &[("job", &job)]),
        _ if is_asked || action.starts_with("cancel") && Query::new(page.as_bytes()).get("job").is_some() => {
            link(name, &[])
        }
        _ => format!("?{page}"),
    })
}

/// Sends a signal, which a dead job keeps for its redrive.
async fn signal(queue: &Queue, job: i64, step: &str, value: &str) -> Result<bool, Problem> {
    let value: serde_json::Value = serde_json::from_str(value)
        .map_err(|_| Problem::bad("The value must be JSON. A text needs quotes, as in \"yes\"."))?;
    if queue.signal(job, step, &value).await? {
        return Ok(true);
    }
    // `send` would put a second value beside the first.
    let is_open = queue
        .steps(job)
        .await?
        .iter()
        .any(|found| found.name == step && found.value.is_none());
    let is_dead = queue.get_job(job).await?.is_some_and(|job| job.died_at.is_some());
    Ok(is_open && is_dead && queue.send(job, step, &value).await?)
}

/// Browsers say where a form was. Older ones, and all without HTTPS or loopback, only name its origin.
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
