//! `/proxyz`: whether a request's reverse proxy has passed on the host and the client's address (RELAY-76).
//!
//! `esker doctor` sends this request, with its own IP address in the parameter `from`. Anybody may ask, because a
//! broken proxy makes remote clients look local, so a restriction would not hold. The answer therefore has verdicts
//! only, and no address.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::{Extension, RawQuery, State},
    response::Response,
    routing::{MethodRouter, get},
};
use hyper::{
    HeaderMap,
    header::{CACHE_CONTROL, HeaderValue},
};
use serde_json::json;

use super::{
    html::field,
    response::with_type,
    site::{Peer, Site},
};
use crate::{net::proxies::Proxies, url::Url};

/// The route must be outside the layer that replaces the proxy's address with its client's.
pub(super) fn route() -> MethodRouter<Arc<Site>> {
    get(answer)
}

async fn answer(
    State(site): State<Arc<Site>>,
    Extension(peer): Extension<Peer>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let host = Url::of_request(&headers);
    let urls = &site.node.settings().fixed.urls;
    let knows_host = host.is_some_and(|host| urls.all().any(|own| own.host() == host.host()));

    let from = field(query.unwrap_or_default().as_bytes(), "from").parse().ok();
    let address = verdict(&site.proxies, peer.client.address(), &headers, from);

    let answer = json!({ "knows_host": knows_host, "address": address });
    let mut response = with_type(answer.to_string().into(), "application/json");
    let uncached = HeaderValue::from_static("no-store");
    response.headers_mut().insert(CACHE_CONTROL, uncached);
    response
}

/// Compares the address in the proxy's header with `from`, the address that the client says it has. `peer` is the other
/// end of the connection.
///
/// Returns `missing` if the header has no address, `untrusted` if `peer` is not a trusted proxy, and otherwise `same`
/// or `other`.
fn verdict(proxies: &Proxies, peer: IpAddr, headers: &HeaderMap, from: Option<IpAddr>) -> &'static str {
    let Some(last) = proxies.named(headers).next() else {
        return "missing";
    };
    if !proxies.has(peer) {
        return "untrusted";
    }
    // `client_behind` skips trusted addresses. It finds none for a client on the proxy's machine, whose own address is
    // trusted, so the header's last address counts then.
    let client = proxies.client_behind(peer, headers).unwrap_or(last);
    if Some(client) == from { "same" } else { "other" }
}
