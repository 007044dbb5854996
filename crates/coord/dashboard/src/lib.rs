#![doc = include_str!("../README.md")]

mod actions;
mod jobs;
mod overview;
mod page;
mod sign_in;

use axum::{Router, extract::State, http::Uri, routing::get};
use esker_coord_api::Store;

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
        overview::show as overview,
        page::{Problem, View},
    };

    /// The page that a URL's query names.
    pub async fn show(store: &esker_coord_api::Store, query: &str) -> Result<View, Problem> {
        crate::show(store, query).await
    }
}

async fn page(State(store): State<Store>, uri: Uri) -> Result<View, Problem> {
    show(&store, uri.query().unwrap_or_default()).await
}

async fn show(store: &Store, query: &str) -> Result<View, Problem> {
    let query = Query::new(query.as_bytes());
    match (query.get("queue"), query.number("job")?) {
        (Some(queue), job) if query.get("ask").is_some() => jobs::ask(store, queue, job).await,
        (Some(queue), Some(job)) => jobs::one(&store.inspected_queue(queue)?, job).await,
        (Some(queue), None) => jobs::list(store, queue, &query).await,
        (None, _) => overview::show(store, &store.inspect().await?).await,
    }
}
