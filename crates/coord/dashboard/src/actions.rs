//! The handler for the dashboard's forms, with which an operator changes queues, jobs, streams and schedules.
//!
//! The pages say *retry* for what the API calls a redrive. `questions.rs` has the pages that ask for confirmation.

use axum::{
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::{IntoResponse as _, Redirect, Response},
};
use esker_coord_runtime::{BulkAction, Queue, Store};

use crate::{
    bulk,
    edits::Edits,
    job_actions,
    notice::{NOTICE, Notice},
    page::{Problem, Query, View, queue_link, queue_name},
    retry, settings, streams,
};

/// The page on which an action ends.
#[derive(Debug)]
pub enum Outcome {
    /// The page with this relative link, and what the action has done.
    Told(String, Notice),
    /// The relative link to a question, or to the progress of a long action.
    Continued(String),
    /// The form again, with what was typed and the reason for refusing it.
    Refused(View),
}

impl Outcome {
    /// Returns the redirect to a page under `path`, or the refused form.
    pub fn redirect(self, path: &str) -> Result<Response, View> {
        match self {
            Self::Told(next, notice) => Ok(notice.redirect(&format!("{path}{next}"))),
            Self::Continued(next) => Ok(Redirect::to(&format!("{path}{next}")).into_response()),
            Self::Refused(view) => Err(view),
        }
    }
}

/// Does the action of a form, and sends the browser to the page that says what has happened.
pub(crate) async fn post(
    State(store): State<Store>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    if is_from_another_site(&headers, &uri) {
        return Err(Problem(
            StatusCode::FORBIDDEN,
            "The form was sent from another site.".to_owned(),
        ));
    }

    let outcome = act(&store, &body, uri.query().unwrap_or_default()).await?;
    Ok(outcome.redirect("").unwrap_or_else(|form| form.into_page(None)))
}

/// Does the action of a form on the page with this query.
///
/// A form has an `action`, and the `name` of a queue, stream or schedule. A form about a job also has its id.
pub async fn act(store: &Store, body: &[u8], page: &str) -> Result<Outcome, Problem> {
    let form = Query::new(body);
    let action = form.get("action").unwrap_or_default();
    let name = form.get("name").unwrap_or_default();
    let job = form.number("job")?;
    let queue = || store.inspected_queue(name);
    let next = next_page(&Query::new(page.as_bytes()), action, name, job);

    // This action first shows a question if the retry needs one, such as after a workflow has refunded a payment.
    if action == "retry_or_ask"
        && let Some(job) = job
        && let Some(question) = retry::question_link(&queue()?, job).await?
    {
        return Ok(Outcome::Continued(question));
    }

    let notice = match (action, job) {
        (_, Some(job)) => job_actions::act(&queue()?, job, action, &form).await?,
        ("pause" | "resume", None) => pause_queue(&queue()?, action == "pause").await?,
        ("pause_schedule" | "resume_schedule", None) => {
            pause_schedule(store, name, action == "pause_schedule").await?
        }
        ("configure", None) => return settings::save(&queue()?, &Edits::submitted(body), next).await,
        ("skip", None) => return streams::skip(store, name, &form).await,
        ("retry" | "retry_or_ask", None) => {
            return bulk::start(queue()?, BulkAction::Redrive, &form, next).await;
        }
        ("delete", None) => return bulk::start(queue()?, BulkAction::Purge, &form, next).await,
        _ => return Err(Problem::bad(format!("There is no action {action:?}."))),
    };
    Ok(Outcome::Told(next, notice))
}

async fn pause_queue(queue: &Queue, pauses: bool) -> Result<Notice, Problem> {
    let what = format!("the queue {}", queue_name(queue.name()));
    let was_paused = queue.settings().await?.paused;
    match (was_paused, pauses) {
        (false, true) => queue.pause().await?,
        (true, false) => queue.resume().await?,
        _ => {}
    }
    Ok(pause_notice(&what, was_paused, pauses))
}

async fn pause_schedule(store: &Store, name: &str, pauses: bool) -> Result<Notice, Problem> {
    let was_paused = store
        .get_schedule(name)
        .await?
        .is_some_and(|schedule| schedule.is_paused);
    let exists = if pauses {
        store.pause_schedule(name).await?
    } else {
        store.resume_schedule(name).await?
    };
    if !exists {
        return Ok(Notice::unchanged(&format!("the schedule {name} was removed")));
    }
    Ok(pause_notice(&format!("the schedule {name}"), was_paused, pauses))
}

fn pause_notice(what: &str, was_paused: bool, is_paused: bool) -> Notice {
    match (was_paused, is_paused) {
        (false, true) => Notice::done(format!("Paused {what}.")),
        (true, false) => Notice::done(format!("Resumed {what}.")),
        (true, true) => Notice::unchanged(&format!("{what} was paused already")),
        (false, false) => Notice::unchanged(&format!("{what} was resumed already")),
    }
}

/// Returns the link to the page that follows an action. That is the form's own page, unless it was a question or
/// the page of a job that is gone now.
fn next_page(page: &Query, action: &str, queue: &str, job: Option<i64>) -> String {
    let was_question = page.get("ask").is_some();
    let is_job_gone = (action.starts_with("cancel") || action == "delete") && page.get("job").is_some();

    match job {
        Some(job) if action == "retry_from" || action == "retry" && was_question => {
            queue_link(queue, &[("job", &job)])
        }
        _ if was_question || is_job_gone => queue_link(queue, &[]),
        _ => page.link_without(&[NOTICE, "progress"]),
    }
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
