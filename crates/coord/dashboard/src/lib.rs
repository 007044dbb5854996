#![doc = include_str!("../README.md")]

mod actions;
mod bulk;
mod chart;
mod django;
mod job;
mod metrics;
mod old_snapshot;
mod overview;
mod page;
mod queue;
mod queue_table;
mod retry;
mod schedules;
mod search;
mod settings;
mod sign_in;
mod streams;
mod timeline;

use axum::{
    Router,
    extract::State,
    http::{Uri, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
    routing::get,
};
use esker_coord_runtime::{Store, engine};

pub use metrics::metrics;
use page::{Problem, Query, View};
pub use sign_in::SignIn;

/// The pages of a store, without a sign-in (CI-04).
///
/// They have one path, and differ in their queries. So all links are relative, and work under any prefix and behind any proxy.
pub fn pages<S: Clone + Send + Sync + 'static>(store: Store) -> Router<S> {
    Router::new()
        .route("/", get(page).post(actions::post))
        .with_state(store)
}

/// Parts that Esker's relay puts into its console. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        actions::act,
        chart::{Bar, bar_chart},
        metrics::Metrics,
        overview::show as overview,
        page::{Problem, SCRIPT, STYLE, View},
    };

    /// Renders the page that a URL's query names.
    pub async fn show(store: &esker_coord_runtime::Store, query: &str) -> Result<View, Problem> {
        crate::show(store, query).await
    }
}

/// Answers a GET request with a page, or with the refresh script for `?script`.
async fn page(State(store): State<Store>, uri: Uri) -> Response {
    match uri.query().unwrap_or_default() {
        "script" => ([(CONTENT_TYPE, "text/javascript; charset=utf-8")], page::SCRIPT).into_response(),
        query => show(&store, query).await.into_response(),
    }
}

/// Routes a request by the fields of its query.
async fn show(store: &Store, query: &str) -> Result<View, Problem> {
    let query = Query::new(query.as_bytes());
    if let Some(text) = query.get("search").filter(|text| !text.trim().is_empty()) {
        return search::show(store, text.trim(), &query).await;
    }
    if let Some(prefix) = query.get("schedules") {
        return schedules::list(store, prefix, query.get("after").unwrap_or_default()).await;
    }
    if let Some(first) = query.get("streams") {
        return streams::list(store, first).await;
    }
    if let Some(stream) = query.get("stream") {
        return streams::show(store, stream, &query).await;
    }

    match (query.get("queue"), query.number("job")?) {
        // `ask` names an action that the operator must confirm first.
        (Some(queue), job) if query.get("ask").is_some() => {
            job::ask(&store.inspected_queue(queue)?, job, &query).await
        }
        (Some(queue), Some(job)) => job::show(&store.inspected_queue(queue)?, job).await,
        (Some(queue), None) => queue::show(store, queue, &query).await,
        (None, Some(job)) => search::show_job(store, job).await,
        // `false` skips counting all jobs. The overview makes its own, bounded counts.
        (None, None) => overview::show(store, &engine(store).outline(false).await?).await,
    }
}
