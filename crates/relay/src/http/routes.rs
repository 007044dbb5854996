//! The routes of each relay, and the choice of a relay by the host that a request names (RELAY-09, 33).
//!
//! A request passes these stages until one answers it:
//!
//! 1. `intercept`, for requests that are recognised by more than their path, such as WebSocket upgrades.
//! 2. The routes with fixed paths.
//! 3. `endpoint`, for the path of the relay's URL.
//! 4. The routes that a program has [mounted](super::SiteFeatures::mounted).

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use axum::{
    Router,
    extract::{Extension, Request, State},
    middleware::{Next, from_fn_with_state, map_response_with_state},
    response::Response,
    routing::get,
};
use hyper::{HeaderMap, Method, StatusCode};

use super::{
    changes, console, html, management, metrics, pages, response,
    site::{Peer, Site},
    upgrade, versions,
};
use crate::{client::Client, net::proxies::is_forwarded, url::Url};

/// The routes of a server's relays.
pub(crate) struct Hosts {
    /// The routes of the first relay, which serves every host that no other relay claims.
    fallback: Router,
    /// The routes of the other relays, by the host of each of their configured URLs.
    by_host: HashMap<String, Router>,
}

impl Hosts {
    /// Builds the routes of all sites, of which there must be at least one.
    pub(crate) fn new(sites: &[Arc<Site>]) -> Self {
        let mut by_host = HashMap::new();
        for site in &sites[1..] {
            let routes = routes(site);
            by_host.extend(
                site.node
                    .settings()
                    .fixed
                    .urls
                    .all()
                    .map(|url| (url.host(), routes.clone())),
            );
        }

        Self {
            fallback: routes(&sites[0]),
            by_host,
        }
    }

    /// The routes of the relay that a request is for. The port is ignored, since a proxy listens on a different one.
    pub(super) fn routes(&self, headers: &HeaderMap) -> Router {
        if self.by_host.is_empty() {
            return self.fallback.clone();
        }
        let host = Url::of_request(headers);
        let matching = host.and_then(|host| self.by_host.get(&host.host()));
        matching.unwrap_or(&self.fallback).clone()
    }
}

/// Builds the routes of a relay. The path of the relay's URL may contain anything, so requests that depend on it
/// are matched by middleware instead of by a route.
fn routes(site: &Arc<Site>) -> Router {
    let mounted = site.features.mounted.clone().fallback(response::not_served);
    Router::new()
        .route("/", get(pages::landing))
        .route("/healthz", get(pages::health))
        .route("/readyz", get(pages::ready))
        .route("/metrics", get(metrics::page))
        .route("/page.js", get(html::script))
        .route("/figures", get(pages::figures))
        .merge(console::routes())
        .merge(versions::routes())
        .merge(site.features.routes.clone())
        .method_not_allowed_fallback(response::not_served)
        .fallback_service(
            mounted
                .with_state(Arc::clone(&site.node))
                .layer(from_fn_with_state(Arc::clone(site), endpoint)),
        )
        .layer(from_fn_with_state(Arc::clone(site), intercept))
        // `/proxyz` diagnoses a reverse proxy. A layer wraps only earlier routes, so this one bypasses `intercept` and
        // sees the proxy's own address.
        .route("/proxyz", super::proxy_check::route())
        .layer(map_response_with_state(Arc::clone(site), response::finish))
        .with_state(Arc::clone(site))
}

/// Identifies the client, and answers the requests that no route describes. All of this is in one layer, because
/// each layer clones all inner ones for every request.
async fn intercept(
    State(site): State<Arc<Site>>,
    Extension(peer): Extension<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let peer = match identify_client(&site, peer, &request) {
        Ok(peer) => peer,
        Err((status, reason)) => return response::refusal(request.uri(), status, reason),
    };

    if let Some(response) = upgrade::websocket(&site, &peer, &mut request) {
        return response;
    }

    request.extensions_mut().insert(peer);
    if let Some(interceptor) = &site.features.interceptor {
        request = match Arc::clone(interceptor).answer(&site, request) {
            Ok(answer) => return answer.await,
            Err(request) => *request,
        };
    }

    if management::is_call(&request) {
        return Box::pin(management::call(&site, request)).await;
    }

    // This answers a request for the NIP-11 document, and passes any other request on to the routes.
    pages::document(&site, request, next).await
}

/// Serves the landing page at the relay's own path, and `/changes` under it.
async fn endpoint(
    State(site): State<Arc<Site>>,
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let settings = site.node.snapshot();
    let subpath = settings.fixed.urls.subpath(request.uri().path());
    drop(settings);

    match subpath.filter(|_| matches!(*request.method(), Method::GET | Method::HEAD)) {
        Some("" | "/") => pages::landing(State(site)).await,
        Some("/changes") => changes::stream(&site, peer, &request.into_parts().0).await,
        _ => next.run(request).await,
    }
}

/// Determines the client's IP address, from a proxy's header if there is one (RELAY-22). Refuses an address that
/// is blocked, or has too many connections through the proxy.
fn identify_client(site: &Site, peer: Peer, request: &Request) -> Result<Peer, (StatusCode, &'static str)> {
    // The TLS port is never behind a proxy, so its forwarding headers are ignored.
    let forwarded_address = site
        .proxies
        .client_behind(peer.client.address(), request.headers())
        .filter(|_| !peer.is_encrypted);
    if forwarded_address.is_some_and(|address| peer.permit.count_for(address).is_err()) {
        return Err((
            StatusCode::TOO_MANY_REQUESTS,
            "too many connections from your IP address\n",
        ));
    }

    let settings = site.node.snapshot();
    let mut client = Client::new(forwarded_address.unwrap_or(peer.client.address()));
    let address = client.address();
    // A client is *inside* if it connects directly from the relay's machine or private network.
    let is_inside =
        !peer.is_encrypted && !is_forwarded(&site.proxies, request.headers()) && is_private(address);
    // A client is *local* if it is on the relay's machine. A relay in a container sees such clients at a private
    // address, so a relay without a configured URL counts every inside client as local.
    client.is_local = is_inside && (address.is_loopback() || settings.fixed.urls.is_empty());

    // The web console and the management API stay open to a blocked address. Otherwise an operator who blocks their
    // own address could not undo it.
    let is_for_operators = console::has_path(request.uri().path()) || management::is_call(request);
    if !is_for_operators && settings.stored.blocks(address) {
        return Err((
            StatusCode::FORBIDDEN,
            "your IP address is blocked on this relay\n",
        ));
    }

    Ok(Peer {
        client: Arc::new(client),
        is_inside,
        ..peer
    })
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_loopback() || address.is_private(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unique_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::is_private;

    #[test]
    fn relay_24_only_the_own_machine_and_private_networks_are_private() {
        for (address, expected) in [
            ("127.0.0.1", true),
            ("10.1.2.3", true),
            ("192.168.0.7", true),
            ("203.0.113.7", false),
            ("::1", true),
            ("fd12::7", true),
            ("2001:db8::7", false),
        ] {
            assert_eq!(is_private(address.parse().unwrap()), expected, "{address}");
        }
    }
}
