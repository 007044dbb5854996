//! The public pages: the NIP-11 document, the landing page, and the health checks.
//!
//! The NIP-11 document includes the epoch, so that clients notice when the store was restored from a backup.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use hyper::{HeaderMap, Method, StatusCode, header::ACCEPT};
use tokio::time::timeout;

use super::{
    console, html, landing,
    response::{allow_all_origins, plain, preflight, refuse_wrong_path, with_cors, with_type},
    site::Site,
};
use crate::protocol::Phase;

/// The media type that asks for the NIP-11 document.
const NOSTR_JSON: &str = "application/nostr+json";

/// The longest time for which the store may delay the document.
const EPOCH_TIMEOUT: Duration = Duration::from_millis(200);

/// Answers a request for the NIP-11 document, and the preflight that a browser sends before it. Passes on every other
/// request.
pub(super) async fn document(site: &Site, request: Request, next: Next) -> Response {
    match *request.method() {
        Method::OPTIONS if !console::has_path(request.uri().path()) => preflight(),
        Method::GET | Method::HEAD if accepts_nostr_json(request.headers()) => {
            if let Some(response) = refuse_wrong_path(&site.node, request.uri()) {
                return response;
            }
            let epoch = site.epoch.get(|known| refresh_epoch(site, known.flatten())).await;
            let mut response = with_type(
                site.node.settings().document(epoch).to_string().into(),
                NOSTR_JSON,
            );
            allow_all_origins(&mut response);
            response
        }
        _ => next.run(request).await,
    }
}

/// Reads the epoch of the change log before the first client is served, so that the document has it during an outage too.
pub(crate) async fn load_epoch(site: &Site) {
    site.epoch.get(|_| read_epoch(site)).await;
}

/// Reads the epoch again, because a restore changes it. If the store is slow, the known epoch stays.
async fn refresh_epoch(site: &Site, known: Option<u64>) -> Option<u64> {
    timeout(EPOCH_TIMEOUT, read_epoch(site))
        .await
        .ok()
        .flatten()
        .or(known)
}

async fn read_epoch(site: &Site) -> Option<u64> {
    Some(site.node.store.log().end().await.ok()?.epoch())
}

/// `/`: the page for people.
pub(crate) async fn landing(State(site): State<Arc<Site>>) -> Response {
    let settings = site.node.snapshot();
    let info = settings.info();
    let body = landing::body(&site, &settings, &info).await;
    with_cors(html::public(&info.name, &info, &body))
}

/// `/figures`: the current figures of the landing page. A relay that restricts reading has none.
pub(super) async fn figures(State(site): State<Arc<Site>>) -> Response {
    let is_public = site.node.settings().is_public();
    with_cors(html::part(
        maud::html! { @if is_public { (landing::figures(&site)) } },
    ))
}

/// `/healthz`: whether the relay can store events.
pub(super) async fn health(State(site): State<Arc<Site>>) -> Response {
    if site.health.write_failure(&*site.node.store).await.is_none() {
        with_cors(plain(StatusCode::OK, "ok\n"))
    } else {
        with_cors(plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "the relay cannot store events\n",
        ))
    }
}

/// `/readyz`: whether a load balancer may send clients here.
///
/// The phases after `Running` are those of the shutdown. The start needs no check, because the relay answers no request
/// before it has loaded its settings.
pub(super) async fn ready(State(site): State<Arc<Site>>) -> Response {
    if *site.relay.phase.borrow() > Phase::Running {
        return with_cors(plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "the relay is shutting down\n",
        ));
    }
    health(State(site)).await
}

/// Looks for the document's media type among the accepted ones, and ignores parameters.
fn accepts_nostr_json(headers: &HeaderMap) -> bool {
    headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .any(|value| {
            value.split(',').any(|item| {
                item.split(';')
                    .next()
                    .is_some_and(|media| media.trim().eq_ignore_ascii_case(NOSTR_JSON))
            })
        })
}
