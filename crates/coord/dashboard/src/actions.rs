//! The handler for form submissions: pause, resume, retry, cancel and delete.

use axum::{
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Redirect,
};
use esker_coord_api::Store;

use crate::page::{Problem, Query, link};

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
    match (action, form.number("job")?) {
        ("pause", None) => store.inspected_queue(name)?.pause().await?,
        ("resume", None) => store.inspected_queue(name)?.resume().await?,
        ("pause_schedule", None) => unless(store.pause_schedule(name).await?, "The schedule was removed.")?,
        ("resume_schedule", None) => unless(store.resume_schedule(name).await?, "The schedule was removed.")?,
        ("retry", None) => unless(
            store.inspected_queue(name)?.redrive_all().await? > 0,
            "No job is dead, or others have their unique keys.",
        )?,
        ("retry", Some(job)) => unless(
            store.inspected_queue(name)?.redrive(job).await?,
            "The job is not dead, or another has its unique key.",
        )?,
        ("cancel", Some(job)) => unless(
            store.inspected_queue(name)?.cancel(job).await?,
            "The job has already ended.",
        )?,
        ("delete", None) => drop(store.inspected_queue(name)?.purge_dead().await?),
        _ => return Err(Problem::bad(format!("There is no action {action:?}."))),
    }
    // A cancelled job has no page any more.
    let query = Query::new(page.as_bytes());
    let is_gone = action == "cancel" && query.get("job").is_some() || query.get("ask").is_some();
    Ok(if is_gone {
        link(name, &[])
    } else {
        format!("?{page}")
    })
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
