//! Plain responses and refusals, which all routes share.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use axum::{
    body::Body,
    extract::{Extension, State},
    response::Response,
};
use bytes::Bytes;
pub(crate) use esker_external::retry_after;
use hyper::{
    Method, StatusCode, Uri,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_MAX_AGE, ALLOW, CONNECTION, CONTENT_TYPE, DATE, HeaderValue, VARY,
        X_CONTENT_TYPE_OPTIONS,
    },
};

use super::{
    console,
    site::{Peer, Site},
};
use crate::node::Node;

/// Returns a 404 response if a client looks for the relay at a path other than the relay's own.
pub(super) fn refuse_wrong_path(node: &Node, asked: &Uri) -> Option<Response> {
    let urls = &node.settings().fixed.urls;
    let path = Some(urls.endpoint())
        .filter(|path| !path.is_empty())
        .unwrap_or("/");
    let text = || format!("there is no relay at this path; connect to {path}\n");
    (!urls.is_endpoint(asked.path())).then(|| plain(StatusCode::NOT_FOUND, text()))
}

/// Answers any path or method that has no route.
pub(super) async fn not_served(method: Method, uri: Uri) -> Response {
    if matches!(method, Method::GET | Method::HEAD) {
        return refusal(
            &uri,
            StatusCode::NOT_FOUND,
            "page not found; the relay's page is at /\n",
        );
    }
    let mut response = refusal(
        &uri,
        StatusCode::METHOD_NOT_ALLOWED,
        "method not allowed; use GET, HEAD or OPTIONS\n",
    );
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
    response
}

/// Marks a response after which a TLS connection stays open, because the client is likely to send another request.
#[derive(Clone)]
pub(crate) struct KeepAlive;

/// The last second that HTTP can name, in the year 9999.
const LAST_DATE: i64 = 253_402_300_799;

/// Sets the `Date` header. hyper's own date stands still after the clock is set back, until the clock has caught up.
fn set_date(response: &mut Response, now: i64) {
    let now = UNIX_EPOCH + Duration::from_secs(now.clamp(0, LAST_DATE).unsigned_abs());
    let now = HeaderValue::try_from(httpdate::fmt_http_date(now)).expect("it is printable");
    response.headers_mut().entry(DATE).or_insert(now);
}

/// Dates a response, and ends the connection after it, unless it becomes a WebSocket or is [kept alive](KeepAlive).
pub(super) async fn finish(
    State(site): State<Arc<Site>>,
    Extension(peer): Extension<Peer>,
    mut response: Response,
) -> Response {
    set_date(&mut response, site.node.clock.now());
    if peer.is_encrypted && response.extensions().get::<KeepAlive>().is_some() {
        // Restart the connection's time limit for the next request.
        peer.progress.note();
    } else if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let headers = response.headers_mut();
        headers.append(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Answers a browser's CORS preflight, so that pages of every origin can read the relay's NIP-11 document.
pub(super) fn preflight() -> Response {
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

/// Lets pages of every origin read a response (RELAY-179). The response must not depend on a cookie or on the client's
/// network.
pub(super) fn with_cors(mut response: Response) -> Response {
    allow_all_origins(&mut response);
    response
}

/// Builds an error response for any path. Pages of every origin can read it, unless the path belongs to the operators'
/// console, `/admin`.
pub(super) fn refusal(uri: &Uri, status: StatusCode, text: &'static str) -> Response {
    let response = plain(status, text);
    if console::has_path(uri.path()) {
        response
    } else {
        with_cors(response)
    }
}

/// A response in plain text.
pub(crate) fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response {
    let mut response = with_type(text.into(), "text/plain; charset=utf-8");
    *response.status_mut() = status;
    response
}

/// A response with this media type, which browsers must not override by guessing.
pub(crate) fn with_type(body: Bytes, media: &'static str) -> Response {
    let mut response = Response::new(Body::from(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
