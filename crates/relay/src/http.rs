//! HTTP: WebSocket upgrades, the NIP-11 document, the stream of changes, the landing page and the health check.

mod admin;
mod authorization;
mod changes;
mod endpoint;
mod html;
mod landing;
mod management;
mod metrics;
mod pages;
mod upgrade;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::{Extension, State},
    middleware::{Next, from_fn_with_state, map_response},
    response::Response,
    routing::get,
};
use hyper::{
    Request, StatusCode,
    body::Incoming,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{net::TcpStream, sync::watch, time::timeout};

pub use self::admin::sign_in_path;
pub(crate) use self::endpoint::Endpoint;
use crate::{
    Client,
    connection_limit::ConnectionPermit,
    hosts::Hosts,
    relay::{Phase, Relay},
};

/// The client of a connection and the connection's permit. Each request carries them as an extension, and a
/// WebSocket keeps them.
#[derive(Clone)]
struct Peer {
    client: Arc<Client>,
    permit: Arc<ConnectionPermit>,
    /// True while the response is a stream, which has time limits of its own.
    streams: Arc<watch::Sender<bool>>,
}

/// The routes of a relay. Requests for a WebSocket or the NIP-11 document are recognised by their headers, before the
/// routes, and answered at the relay's endpoint only.
pub(crate) fn routes(relay: Arc<Relay>) -> Router {
    let changes = format!("{}/changes", relay.endpoint.suffix());
    Router::new()
        .route("/", get(pages::landing))
        .route("/healthz", get(pages::health))
        .route("/readyz", get(pages::ready))
        .route("/metrics", get(metrics::page))
        .route("/page.js", get(html::script))
        .route("/figures", get(pages::figures))
        .merge(admin::routes())
        .route(&changes, get(changes::stream))
        .fallback(pages::elsewhere)
        .method_not_allowed_fallback(pages::not_served)
        .layer(from_fn_with_state(Arc::clone(&relay), pages::document))
        .layer(from_fn_with_state(Arc::clone(&relay), management::calls))
        .layer(from_fn_with_state(Arc::clone(&relay), upgrade::websocket))
        .layer(from_fn_with_state(Arc::clone(&relay), name_client))
        .layer(map_response(pages::last))
        .with_state(relay)
}

/// Takes the client's address from the header of a proxy (RELAY-22).
async fn name_client(
    State(relay): State<Arc<Relay>>,
    Extension(peer): Extension<Peer>,
    mut request: axum::extract::Request,
    next: Next,
) -> Response {
    let own_address = peer.client.address();
    let address = relay.proxies.client_behind(own_address, request.headers());
    if let Some(address) = address {
        if peer.permit.count_for(address).is_err() {
            return pages::plain(
                StatusCode::TOO_MANY_REQUESTS,
                "too many connections from your IP address\n",
            );
        }
        let client = Arc::new(Client::new(address));
        request.extensions_mut().insert(Peer { client, ..peer });
    }
    // An operator who has denied their own address could not take it back.
    let is_for_operators = request.uri().path().starts_with("/admin") || management::is_call(&request);
    if !is_for_operators
        && relay
            .administration
            .state()
            .blocks(address.unwrap_or(own_address))
    {
        return pages::plain(
            StatusCode::FORBIDDEN,
            "your IP address is blocked on this relay\n",
        );
    }
    next.run(request).await
}

/// Answers one request for the relay of its host, or makes the connection a WebSocket, which runs in a task of its own. Both
/// the request and the answer have a time limit, so that no client can keep a connection that it does not use.
pub(crate) async fn serve(
    relay: Arc<Relay>,
    hosts: Arc<Hosts>,
    stream: TcpStream,
    client: Client,
    permit: ConnectionPermit,
) {
    let account = Arc::clone(permit.account());
    let streams = Arc::new(watch::Sender::new(false));
    let peer = Peer {
        client: Arc::new(client),
        permit: Arc::new(permit),
        streams: Arc::clone(&streams),
    };
    let has_request = Arc::new(AtomicBool::new(false));
    let began = Arc::clone(&has_request);
    let service = service_fn(move |mut request: Request<Incoming>| {
        began.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(peer.clone());
        TowerToHyperService::new(hosts.routes(request.headers())).call(request)
    });
    let limits = &relay.limits;
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(limits.request_timeout())
        .max_buf_size(limits.request_head_bytes);
    let connection = http
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let exchange = async {
        let mut connection = std::pin::pin!(connection);
        tokio::select! {
            ended = &mut connection => ended,
            () = relay.reached(Phase::Draining) => {
                // A request that has not arrived by now is not answered.
                if !has_request.load(Ordering::Relaxed) {
                    return Ok(());
                }
                connection.as_mut().graceful_shutdown();
                tokio::select! {
                    ended = connection => ended,
                    () = relay.reached(Phase::Ended) => Ok(()),
                }
            }
        }
    };
    tokio::select! {
        ended = exchange => {
            if let Err(error) = ended {
                tracing::debug!(%error, "an HTTP connection failed");
            }
        }
        () = overdue(2 * limits.request_timeout(), streams.subscribe()) => relay.counters.stalled.increment(),
        () = account.revoked() => relay.counters.over_memory.increment(),
    }
}

/// Returns when the exchange has taken too long. The time of a stream does not count.
async fn overdue(limit: Duration, mut streams: watch::Receiver<bool>) {
    while timeout(limit, streams.wait_for(|streams| *streams)).await.is_ok() {
        let _ = streams.wait_for(|streams| !streams).await;
    }
}
