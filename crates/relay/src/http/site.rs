//! What the routes of a relay share, and what they know of a connection.

use std::sync::Arc;

use axum::Router;
use hyper::HeaderMap;
use tokio::sync::{OnceCell, watch};

use super::health::Health;
use crate::{
    client::Client,
    identity::Signer,
    net::{connection_limit::ConnectionPermit, proxies::Proxies, transport::websocket::DeflatePool},
    node::Node,
    protocol::Relay,
    services::{Services, activity::Activity},
    url::Url,
};

/// One relay, as HTTP sees it.
pub(crate) struct Site {
    pub(crate) node: Arc<Node>,
    pub(crate) relay: Arc<Relay>,
    pub(crate) services: Services,
    pub(crate) proxies: Proxies,
    pub(super) activity: Arc<Activity>,
    /// The routes of the embedding program.
    pub(super) mounted: Router<Arc<Node>>,
    pub(super) deflate: Arc<DeflatePool>,
    pub(super) health: Health,
    /// The epoch of the store's change log, and the key of the console's sessions, once they are known.
    pub(super) epoch: OnceCell<u64>,
    pub(super) session_key: OnceCell<Signer>,
}

impl Site {
    pub(crate) fn new(
        relay: Arc<Relay>,
        services: Services,
        activity: Arc<Activity>,
        proxies: Proxies,
        mounted: Router<Arc<Node>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(&relay.node),
            relay,
            services,
            proxies,
            activity,
            mounted,
            deflate: Arc::default(),
            health: Health::default(),
            epoch: OnceCell::new(),
            session_key: OnceCell::new(),
        })
    }

    /// The relay's URL. If none is configured, it is taken from a request.
    pub(super) fn url(&self, headers: &HeaderMap) -> Option<Url> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let scheme = text("x-forwarded-proto")
            .filter(|scheme| *scheme == "https")
            .unwrap_or("http");
        Url::parse(&self.node.settings().rules.info.url)
            .or_else(|| Url::parse(&format!("{scheme}://{}", text("host")?)))
    }
}

/// The client of a connection and the connection's permit. Each request carries them as an extension, and a
/// WebSocket keeps them.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) client: Arc<Client>,
    pub(super) permit: Arc<ConnectionPermit>,
    /// True if it is on the relay's machine or its private network, and not behind a proxy.
    pub(super) is_inside: bool,
    /// True while the response is a stream, which has time limits of its own.
    pub(super) streams: Arc<watch::Sender<bool>>,
}
