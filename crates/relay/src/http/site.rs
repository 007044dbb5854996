//! What the routes of a relay share, and what they know of a connection.

use std::{fmt, sync::Arc};

use axum::Router;
use esker_coord_api::{Controls, Inspection};
use hyper::HeaderMap;
use maud::Markup;
use tokio::sync::{OnceCell, watch};

use super::health::Health;
use crate::{
    client::Client,
    identity::Signer,
    net::{connection_limit::ConnectionPermit, proxies::Proxies, transport::websocket::DeflatePool},
    node::Node,
    protocol::Relay,
    services::{Services, activity::Activity, status::Status},
    url::Url,
};

/// A feature's share of the console's page about work, and of the metrics.
pub(crate) trait Panel: Send + Sync {
    /// Returns its card, and takes the statuses that it shows there out of the list.
    fn card(&self, statuses: &mut Vec<Status>, inspection: &Inspection, controls: &Controls) -> Markup;

    /// Appends its metrics. `is_inside` is false for a stranger.
    fn metrics(&self, _text: &mut String, _is_inside: bool) -> fmt::Result {
        Ok(())
    }
}

/// What the features add to the pages.
pub(crate) struct Surface {
    pub(crate) routes: Router<Arc<Site>>,
    pub(crate) panels: Vec<Box<dyn Panel>>,
    /// The routes of the embedding program.
    pub(crate) mounted: Router<Arc<Node>>,
}

/// One relay, as HTTP sees it.
pub(crate) struct Site {
    pub(crate) node: Arc<Node>,
    pub(crate) relay: Arc<Relay>,
    pub(crate) services: Services,
    pub(crate) proxies: Proxies,
    pub(super) activity: Arc<Activity>,
    pub(super) surface: Surface,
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
        surface: Surface,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(&relay.node),
            relay,
            services,
            proxies,
            activity,
            surface,
            deflate: Arc::default(),
            health: Health::default(),
            epoch: OnceCell::new(),
            session_key: OnceCell::new(),
        })
    }

    /// The relay's URL. If none is configured, it is taken from a request.
    pub(crate) fn url(&self, headers: &HeaderMap) -> Option<Url> {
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
