//! Communities: the relay's members with their invites (NIP-43), and its rooms (NIP-29).
//!
//! These functions list what both features add to a relay.

mod lists;
pub(crate) mod members;
mod provisional_lists;
pub(crate) mod rooms;

use std::sync::Arc;

use axum::{Router, routing::get};

pub use self::members::invites::Invite;
pub(crate) use self::{
    members::Members,
    rooms::{RoomVisibility, Rooms},
};
use crate::{handlers::Handler, http::Site, node::Node, policy::Policy, services::Service};

/// Returns the background services of members and rooms.
///
/// Call this before anything else observes the store, so that the rooms are up to date when other observers
/// hear of an event.
pub(crate) fn services(node: &Arc<Node>) -> Vec<Service> {
    rooms::service::services(node)
        .into_iter()
        .chain([
            provisional_lists::service(),
            rooms::held::service(),
            rooms::orphans::service(node),
        ])
        .collect()
}

/// Returns the handlers for the events of members and of rooms.
pub(crate) fn handlers() -> Vec<Arc<dyn Handler>> {
    vec![
        Arc::new(members::handler::MemberHandler::new()),
        Arc::new(rooms::handler::RoomHandler),
    ]
}

/// Returns the policies of rooms.
pub(crate) fn policies(node: &Arc<Node>) -> Vec<Arc<dyn Policy>> {
    vec![
        Arc::new(rooms::references::TimelineReferences::new(node)),
        Arc::new(rooms::replies::ReplyRules(Arc::clone(node))),
    ]
}

/// Returns the web pages for joining the relay, and for managing invites and rooms.
pub(crate) fn routes() -> Router<Arc<Site>> {
    use members::{invites_page, join_page};
    Router::new()
        .route("/join", get(join_page::page))
        .route(
            "/admin/invites",
            get(invites_page::page).post(invites_page::change),
        )
        .route("/admin/rooms", get(rooms::page::page).post(rooms::forms::change))
}
