//! HTTP: WebSocket upgrades, the NIP-11 document, the stream of changes, the landing page and the console.

mod authorization;
mod cached;
mod changes;
mod chart;
pub(crate) mod console;
mod health;
pub(crate) mod html;
pub(crate) mod landing;
mod management;
mod metrics;
pub(crate) mod pages;
pub(crate) mod people;
mod proxy_check;
pub(crate) mod queries;
pub(crate) mod response;
mod routes;
mod site;
mod upgrade;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use hyper::{
    Request,
    body::Incoming,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{net::TcpStream, sync::watch, time::timeout};

pub use self::console::{sign_in_path, sign_in_path_of};
use self::site::Peer;
pub(crate) use self::{
    routes::Hosts,
    site::{Panel, Site, Surface},
};
use crate::{
    client::Client,
    net::connection_limit::ConnectionPermit,
    protocol::{Phase, Relay},
};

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
        is_inside: false,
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
        () = overdue(2 * limits.request_timeout(), streams.subscribe()) => relay.node.counters.stalled.increment(),
        () = account.revoked() => relay.node.counters.over_memory.increment(),
    }
}

/// Returns when the exchange has taken too long. The time of a stream does not count.
async fn overdue(limit: Duration, mut streams: watch::Receiver<bool>) {
    while timeout(limit, streams.wait_for(|streams| *streams)).await.is_ok() {
        let _ = streams.wait_for(|streams| !streams).await;
    }
}
