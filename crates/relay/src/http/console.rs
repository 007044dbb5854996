//! `/admin`: the console, where operators see what happens and change the relay's settings (RELAY-10).

pub(crate) mod actions;
mod arrivals;
mod audit_text;
mod browse;
mod confirm;
pub(crate) mod events;
pub(crate) mod files;
pub(crate) mod forms;
pub(crate) mod frame;
mod history;
pub(crate) mod members;
mod overview;
pub(crate) mod reports;
mod session;
mod settings;
pub(crate) mod work;

use std::sync::Arc;

use axum::{
    Router,
    routing::{get, post},
};

pub use self::session::{sign_in_path, sign_in_path_of};
use super::site::Site;

/// The routes of the pages.
pub(super) fn routes() -> Router<Arc<Site>> {
    Router::new()
        .route("/admin", get(overview::page))
        .route("/admin/figures", get(overview::figures))
        .route("/admin/health", get(super::health::page))
        .route("/admin/arrivals", get(arrivals::page))
        .route("/admin/reports", get(reports::page))
        .route("/admin/find", get(browse::find))
        .route("/admin/author/{key}", get(browse::of_author))
        .route("/admin/event/{id}", get(browse::of_event))
        .route("/admin/members", get(members::page))
        .route(
            "/admin/settings",
            get(settings::page).post(settings::description::save),
        )
        .route("/admin/changes", get(history::page))
        .route("/admin/work", get(work::page).post(work::change))
        .route("/admin/jobs", post(work::change_dead_jobs))
        .route("/admin/change", post(actions::change))
        .route("/admin/undo", post(actions::undo))
        .route("/admin/session", get(session::open_link).post(session::sign_in))
        .route("/admin/session/link", post(session::show_link))
        .route("/admin/session/end", post(session::end))
}

/// True for a path of the console.
pub(super) fn has_path(path: &str) -> bool {
    path == "/admin" || path.starts_with("/admin/")
}
