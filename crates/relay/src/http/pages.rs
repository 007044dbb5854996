//! The responses other than upgrades: the NIP-11 document, the landing page, the health check, refusals.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use bytes::Bytes;
use hyper::{
    HeaderMap, Method, StatusCode, Uri,
    header::{
        ACCEPT, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_MAX_AGE, ALLOW, CONNECTION, CONTENT_TYPE, HeaderValue, VARY, X_CONTENT_TYPE_OPTIONS,
    },
};

use super::{html, landing};
use crate::relay::{Phase, Relay};

/// The media type that asks for the NIP-11 document.
const NOSTR_JSON: &str = "application/nostr+json";

/// Answers a request for the NIP-11 document, and the preflight that a browser sends before it. Passes on every other
/// request.
pub(super) async fn document(State(relay): State<Arc<Relay>>, request: Request, next: Next) -> Response {
    match *request.method() {
        Method::OPTIONS => preflight(),
        Method::GET | Method::HEAD if accepts_nostr_json(request.headers()) => {
            if !relay.endpoint.is_at(request.uri().path()) {
                return no_relay_here(&relay);
            }
            let mut response = with_type(relay.document().await, NOSTR_JSON);
            allow_all_origins(&mut response);
            response
        }
        _ => next.run(request).await,
    }
}

/// `/`: the page for people.
pub(super) async fn landing(State(relay): State<Arc<Relay>>) -> Response {
    let info = relay.info();
    html::page(&info.name, &info.color, &landing::body(&relay, &info))
}

/// `/figures`: those of the landing page, as they are now.
pub(super) async fn figures(State(relay): State<Arc<Relay>>) -> Response {
    html::part(&landing::figures(&relay))
}

/// `/healthz`.
pub(super) async fn health(State(relay): State<Arc<Relay>>) -> Response {
    if relay.health.check(relay.store.as_ref()).await {
        plain(StatusCode::OK, "ok\n")
    } else {
        plain(StatusCode::SERVICE_UNAVAILABLE, "the relay cannot store events\n")
    }
}

/// `/readyz`: whether a load balancer may send clients here.
pub(super) async fn ready(State(relay): State<Arc<Relay>>) -> Response {
    if *relay.phase.borrow() > Phase::Running {
        return plain(StatusCode::SERVICE_UNAVAILABLE, "the relay is shutting down\n");
    }
    // Nobody is served before the settings are read, so this waits no longer than a client.
    relay.administration.ready().await;
    health(State(relay)).await
}

/// A path without a route: the page for people at the relay's own path, and nothing elsewhere.
pub(super) async fn elsewhere(state: State<Arc<Relay>>, method: Method, uri: Uri) -> Response {
    if method == Method::GET && state.endpoint.is_at(uri.path()) {
        return landing(state).await;
    }
    not_served(method).await
}

/// The answer to a client that looks for the relay at another path than its own.
pub(super) fn no_relay_here(relay: &Relay) -> Response {
    let path = relay.endpoint.path();
    plain(
        StatusCode::NOT_FOUND,
        format!("there is no relay at this path; connect to {path}\n"),
    )
}

/// Any other path or method.
pub(super) async fn not_served(method: Method) -> Response {
    if matches!(method, Method::GET | Method::HEAD) {
        return plain(
            StatusCode::NOT_FOUND,
            "page not found; the relay's page is at /\n",
        );
    }
    let mut response = plain(
        StatusCode::METHOD_NOT_ALLOWED,
        "method not allowed; use GET, HEAD or OPTIONS\n",
    );
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
    response
}

/// Ends the connection after a response, unless it becomes a WebSocket.
pub(super) async fn last(mut response: Response) -> Response {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let headers = response.headers_mut();
        headers.append(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Lets pages of every origin read the document (NIP-11).
fn preflight() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    allow_all_origins(&mut response);
    response
        .headers_mut()
        .insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("86400"));
    response
}

pub(super) fn allow_all_origins(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    // The star does not stand for `Authorization`.
    headers.insert(
        ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("*, authorization"),
    );
    headers.insert(
        ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("GET, HEAD, POST, OPTIONS"),
    );
    headers.insert(VARY, HeaderValue::from_static("accept"));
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

/// A response in plain text.
pub(super) fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response {
    let mut response = with_type(text.into(), "text/plain; charset=utf-8");
    *response.status_mut() = status;
    response
}

pub(super) fn with_type(body: Bytes, media: &'static str) -> Response {
    let mut response = Response::new(Body::from(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
