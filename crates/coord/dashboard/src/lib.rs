#![doc = include_str!("../README.md")]

mod actions;
mod jobs;
mod overview;
mod page;
mod sign_in;

use axum::{Router, extract::State, http::Uri, response::Response, routing::get};
use esker_coord_api::Store;

use page::{Problem, Query};
pub use sign_in::SignIn;

/// The pages of a store, without a sign-in (CI-04).
///
/// They have one path, and differ in their queries. So all links are relative, and work under any prefix and behind any proxy.
pub fn pages<S: Clone + Send + Sync + 'static>(store: Store) -> Router<S> {
    Router::new()
        .route("/", get(show).post(actions::act))
        .with_state(store)
}

async fn show(State(store): State<Store>, uri: Uri) -> Result<Response, Problem> {
    let query = Query::new(uri.query().unwrap_or_default().as_bytes());
    match (query.get("queue"), query.number("job")?) {
        (Some(queue), Some(job)) => jobs::one(&store.inspected_queue(queue)?, job).await,
        (Some(queue), None) => jobs::list(&store, queue, &query).await,
        (None, _) => overview::show(&store).await,
    }
}
