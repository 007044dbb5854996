//! HTTP: WebSocket upgrades, the NIP-11 document, the stream of changes, the landing page and the console.
//!
//! This file serves one connection. `routes.rs` finds the handler of each request, and `site.rs` has the state that
//! the handlers share. `queries.rs` reads the store for the pages, and `html.rs` has their common parts.

mod authorization;
mod cached;
mod changes;
mod chart;
pub(crate) mod console;
pub(crate) mod health;
pub(crate) mod html;
pub(crate) mod landing;
pub(crate) mod linger;
mod management;
mod metrics;
pub(crate) mod pages;
pub(crate) mod people;
mod progress;
mod proxy_check;
mod quarantine_health;
pub(crate) mod queries;
pub(crate) mod response;
mod routes;
mod site;
mod upgrade;
mod versions;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use hyper::{
    Method, Request,
    body::Incoming,
    header::HeaderValue,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};

pub use self::console::{sign_in_path, sign_in_path_of};
use self::{progress::ProgressTimer, site::FORWARDED_PROTO};
pub(crate) use self::{
    routes::Hosts,
    site::{Interceptor, Panel, Peer, Site, SiteFeatures},
};
use crate::{
    client::Client,
    net::{connection_limit::ConnectionPermit, socket::Socket},
    protocol::{Phase, Relay},
};

/// The first bytes of a TLS handshake.
const TLS_HANDSHAKE: &[u8] = &[0x16, 0x03];

/// Serves an HTTP connection. A request goes to the relay of its host, and an upgraded WebSocket continues in a task of
/// its own. Both the request and the response have a timeout, so no client can hold an unused connection.
///
/// `relay` supplies the limits, the counters and the phase of a shutdown.
pub(crate) async fn serve(
    relay: Arc<Relay>,
    hosts: Arc<Hosts>,
    stream: Socket,
    client: Client,
    permit: ConnectionPermit,
) {
    let account = Arc::clone(permit.account());
    let progress = Arc::new(ProgressTimer::new());
    // `Socket` is an `Either`, whose right side is a TLS stream.
    let is_encrypted = matches!(stream, Socket::Right(_));
    let peer = Peer {
        is_encrypted,
        client: Arc::new(client),
        permit: Arc::new(permit),
        // `routes.rs` decides for each request whether the client is on the relay's own network.
        is_inside: false,
        progress: Arc::clone(&progress),
    };

    let has_request = Arc::new(AtomicBool::new(false));
    let has_upload = Arc::new(AtomicBool::new(false));
    let service_has_request = Arc::clone(&has_request);
    let service_has_upload = Arc::clone(&has_upload);
    let service = service_fn(move |mut request: Request<Incoming>| {
        service_has_request.store(true, Ordering::Relaxed);
        service_has_upload.store(request.method() == Method::PUT, Ordering::Relaxed);
        if is_encrypted {
            request
                .headers_mut()
                .insert(FORWARDED_PROTO, HeaderValue::from_static("https"));
        }
        request.extensions_mut().insert(peer.clone());
        TowerToHyperService::new(hosts.routes(request.headers())).call(request)
    });

    let limits = &relay.limits;
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(limits.request_timeout())
        .max_buf_size(limits.request_head_bytes);
    let mut connection = http
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();

    // A shutdown begins with `Draining`, in which a running request may finish, and cuts it off at `Ended`.
    let exchange = async {
        tokio::select! {
            ended = &mut connection => ended,
            () = relay.reached(Phase::Draining) => {
                // A request that has not arrived by now is not answered.
                if !has_request.load(Ordering::Relaxed) {
                    return Ok(());
                }
                std::pin::Pin::new(&mut connection).graceful_shutdown();
                tokio::select! {
                    ended = &mut connection => ended,
                    () = relay.reached(Phase::Ended) => Ok(()),
                }
            }
        }
    };

    let mut is_answered = false;
    tokio::select! {
        ended = exchange => match ended {
            Ok(()) => is_answered = true,
            Err(error) => tracing::debug!(%error, "an HTTP connection failed"),
        },
        () = progress.stalled(2 * limits.request_timeout()) => relay.node.counters.stalled.increment(),
        () = account.revoked() => relay.node.counters.over_memory.increment(),
    }

    // A connection that became a WebSocket has no parts left.
    let Some(parts) = connection.into_parts() else {
        return;
    };
    // The client may still be sending a refused upload. Closing now would reset the socket before it reads why.
    if is_answered && has_upload.load(Ordering::Relaxed) {
        tokio::select! {
            () = Box::pin(linger::close(&relay, parts.io.into_inner())) => {}
            () = account.revoked() => relay.node.counters.over_memory.increment(),
        }
    }

    if parts.read_buf.starts_with(TLS_HANDSHAKE) && relay.node.counters.tls_warning.is_due(Instant::now()) {
        tracing::warn!(
            "a client speaks TLS to the plain port; for wss://, configure `[tls]` or a reverse proxy, and connect to its port"
        );
    }
}
