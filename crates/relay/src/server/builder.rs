//! Puts a relay together: its options, and the policies, services and routes of the program that embeds it.
//!
//! A [`Server`] listens on one socket, and serves one or more relays as virtual hosts. Each relay is a [`Site`], which
//! has three layers: the [`Node`] with the stores and settings, the [`Relay`] that speaks the Nostr protocol on top of
//! it, and the HTTP routes and background services around both.

use std::{
    net::{self, SocketAddr},
    sync::Arc,
};

use axum::Router;
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::Store;
use esker_events_api::{EventStore, Indexes};
use esker_external::Connector;
use esker_live::Budget;
use esker_nostr::kind;
use tokio::net::TcpListener;

use super::{Reloader, Server};
use crate::{
    community,
    config::Config,
    error::Error,
    features,
    finding::{Finding, Probe},
    handlers::{Handler, Handlers},
    hooks::{self, Hook, HookPanel},
    http::{Interceptor, Site, SiteFeatures},
    mirrors::{self, Mirror},
    net::listen::listen,
    net::transport::websocket::DeflatePool,
    node::Node,
    policy::{Policies, Policy, ReadPolicy},
    protocol::{Relay, store_watch},
    services::{self, Service, Services, activity::Activity, leader::Leadership},
    settings::{FixedSettings, Rules, Settings, Setup},
    state,
    url::{OwnUrls, Url},
};

/// Builds a [`Server`]. `examples/custom_relay.rs` shows each part.
#[derive(Default)]
#[must_use]
pub struct Builder {
    config: Config,
    listener: Option<net::TcpListener>,
    rules: Rules,
    has_private_app_data: bool,
    compresses_thoroughly: bool,
    indexes: Indexes,
    write_policies: Vec<Arc<dyn Policy>>,
    read_policies: Vec<Arc<dyn ReadPolicy>>,
    services: Vec<Service>,
    mirrors: Vec<Mirror>,
    handlers: Vec<Arc<dyn Handler>>,
    hooks: Vec<Hook>,
    /// Opens the outgoing connections of mirrors and web hooks.
    connector: Connector,
    probes: Vec<Probe>,
    routes: Router<Arc<Node>>,
    /// The console pages of an optional feature, such as media.
    pages: Router<Arc<Site>>,
    /// Lets such a feature answer HTTP requests before the relay's routes see them.
    interceptor: Option<Arc<dyn Interceptor>>,
}

impl Builder {
    /// Sets the options that are fixed while the relay runs.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Serves on a socket that is already listening, instead of on [`Config::listen`].
    pub fn listener(mut self, listener: net::TcpListener) -> Self {
        self.listener = Some(listener);
        self
    }

    /// Changes the [`Rules`] with which the relay starts.
    pub fn rules(mut self, edit: impl FnOnce(&mut Rules)) -> Self {
        edit(&mut self.rules);
        self
    }

    /// Accepts and serves the kinds 78 and 30078 only for their authenticated author (NIP-78, RELAY-39).
    pub fn private_app_data(mut self, is_private: bool) -> Self {
        self.has_private_app_data = is_private;
        self
    }

    /// Spends more time on compressing messages, to send the fewest bytes (RELAY-120).
    pub fn smallest_messages(mut self, is_on: bool) -> Self {
        self.compresses_thoroughly = is_on;
        self
    }

    /// Lets clients filter by the tags that these indexes have (STORE-F04). [`EventStore::set_indexes`] makes such
    /// filters fast.
    pub fn indexes(mut self, indexes: Indexes) -> Self {
        self.indexes = indexes;
        self
    }

    /// Adds a policy for incoming events. It runs after the built-in ones and those added earlier.
    pub fn write_policy(mut self, policy: impl Policy + 'static) -> Self {
        self.write_policies.push(Arc::new(policy));
        self
    }

    /// Adds a policy for the filters of clients. It runs after those added earlier.
    pub fn read_policy(mut self, policy: impl ReadPolicy + 'static) -> Self {
        self.read_policies.push(Arc::new(policy));
        self
    }

    /// Adds another relay to keep in sync with.
    pub fn mirror(mut self, mirror: Mirror) -> Self {
        self.mirrors.push(mirror);
        self
    }

    /// Adds a handler that decides about events inside a write turn. The built-in handlers, for members and
    /// rooms, are asked first.
    pub fn handler(mut self, handler: impl Handler + 'static) -> Self {
        self.handlers.push(Arc::new(handler));
        self
    }

    /// Adds a hook, which turns matching events into jobs.
    pub fn hook(mut self, hook: Hook) -> Self {
        self.hooks.push(hook);
        self
    }

    /// Adds a background task.
    pub fn service(mut self, service: Service) -> Self {
        self.services.push(service);
        self
    }

    /// Mounts HTTP routes beside the relay's own, which take precedence. The routes get the [`Node`] as their
    /// state. Blocked addresses and the time limit of a request apply to them too.
    ///
    /// # Panics
    ///
    /// Panics if the routes overlap with those of an earlier call, as [`Router::merge`] does.
    pub fn routes(mut self, routes: Router<Arc<Node>>) -> Self {
        self.routes = self.routes.merge(routes);
        self
    }

    /// Lets the relay store pictures and files.
    #[cfg(feature = "media")]
    #[doc(hidden)]
    pub fn media(mut self, options: crate::media::MediaOptions, storage: crate::media::Storage) -> Self {
        let media = crate::media::Media::new(options, storage);
        self.services.extend(media.services());
        self.pages = media.pages();
        self.interceptor = Some(Arc::clone(&media) as _);
        self.probe(move || media.check())
    }

    /// Sets the connector of the relay's mirrors and web hooks.
    #[doc(hidden)]
    pub fn connector(mut self, connector: Connector) -> Self {
        self.connector = connector;
        self
    }

    /// Adds a check to the health report.
    #[doc(hidden)]
    pub fn probe(mut self, probe: impl Fn() -> Finding + Send + Sync + 'static) -> Self {
        self.probes.push(Arc::new(probe));
        self
    }

    /// Returns what a command needs to decide as this relay would.
    #[doc(hidden)]
    pub fn setup(&self) -> Setup {
        let app_data = kind::APP_DATA.iter().filter(|_| self.has_private_app_data);
        Setup {
            rules: self.rules.clone(),
            private_kinds: self
                .config
                .private_kinds
                .iter()
                .chain(app_data)
                .copied()
                .collect(),
            has_read_policies: !self.read_policies.is_empty(),
            limits: self.config.limits.clone(),
        }
    }

    /// Listens, and starts the relay's threads. Must be called from a tokio runtime.
    pub fn build(mut self, store: Arc<dyn EventStore>) -> Result<Server, Error> {
        let wanted = self.config.listen;
        let failed = |source| Error::Listen {
            address: wanted,
            source,
        };
        let listener = self.listener.take().map_or_else(|| listen(wanted), Ok)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let listener = TcpListener::from_std(listener).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;

        let memory = Budget::new(self.config.limits.memory());
        Ok(Server {
            sites: vec![self.start(store, &memory, address)?],
            listener,
            address,
            #[cfg(feature = "serve-tls")]
            tls: None,
            memory,
            store_check_interval: store_watch::INTERVAL,
        })
    }

    /// Adds the relay to a server as a virtual host: it serves the requests for the host name in its URL (RELAY-33).
    /// It shares the first relay's port, connection limits and memory budget.
    pub fn add_to(self, server: &mut Server, store: Arc<dyn EventStore>) -> Result<Reloader, Error> {
        let site = self.start(store, &server.memory, server.address)?;

        let hosts = |site: &Site| {
            site.node
                .settings()
                .fixed
                .urls
                .all()
                .map(Url::host)
                .collect::<Vec<_>>()
        };
        let own = hosts(&site);
        let mut others = server.sites.iter().flat_map(|other| hosts(other));

        // Requests are routed by host name, so the relay needs one that no other relay of the server has.
        if own.is_empty() || others.any(|host| own.contains(&host)) {
            let url = site.node.settings().rules.info.url.clone();
            return Err(Error::Host { url });
        }

        server.sites.push(Arc::clone(&site));
        Ok(Reloader(Arc::clone(&site.node)))
    }

    /// Assembles one relay with its HTTP routes and background services (a `Site`), and starts its threads.
    fn start(
        self,
        store: Arc<dyn EventStore>,
        memory: &Arc<Budget>,
        address: SocketAddr,
    ) -> Result<Arc<Site>, Error> {
        let node = self.new_node(store)?;
        let leadership = Leadership::new(node.coordination.clone(), Some(address));

        let room_services = community::services(&node);
        let handlers = Handlers::new(&node, community::handlers(), self.handlers);
        let hook_panel = HookPanel::new(&self.hooks);
        let hook_services = hooks::services(&handlers, self.hooks, &self.connector)?;
        let policies = all_write_policies(&handlers, self.write_policies);
        let (mirror_services, mirror_panel) =
            mirrors::services(&node, &policies, self.mirrors, &self.connector);
        let (history_service, history_panel) = mirrors::history_service(&node, &policies, &self.connector);
        let relay = Relay::start(&handlers, policies, self.read_policies, Arc::clone(memory))?;
        let activity = Arc::new(Activity::default());

        // The services are prepared, and the console lists them, in this order.
        let list = mirror_services
            .into_iter()
            .chain(hook_services)
            .chain(self.services)
            .chain(core_services(&relay, &activity, history_service))
            .chain(room_services)
            .chain(state::services())
            .map(Arc::new)
            .collect();
        let services = Services { list, leadership };

        let features = SiteFeatures {
            routes: community::routes().merge(self.pages),
            interceptor: self.interceptor,
            panels: vec![Box::new(mirror_panel), Box::new(hook_panel), history_panel],
            probes: self.probes,
            mounted: self.routes,
        };
        let deflate = DeflatePool::new(relay.limits.deflate_from_bytes, self.compresses_thoroughly);
        Ok(Site::new(
            relay,
            services,
            activity,
            self.config.proxies,
            features,
            deflate,
        ))
    }

    /// Checks the configuration, and creates the relay's node. Without a coordination store, it gets one in memory.
    fn new_node(&self, store: Arc<dyn EventStore>) -> Result<Arc<Node>, Error> {
        let Setup {
            rules,
            private_kinds,
            has_read_policies,
            limits,
        } = self.setup();
        if let Some((name, least)) = limits.too_small() {
            return Err(Error::Limit { name, least });
        }
        check_url(&rules.info.url)?;

        let fixed = FixedSettings {
            is_serving: true,
            limits,
            urls: OwnUrls::new(&rules.info.url, &rules.info.other_urls),
            private_kinds,
            indexes: self.indexes.clone(),
            has_search: store.has_search(),
            has_write_policies: !self.write_policies.is_empty() || !self.handlers.is_empty(),
            has_read_policies,
        };

        let clock = &self.config.clock;
        let in_memory = || Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
        Ok(Node::new(
            store,
            self.config.coordination.clone().unwrap_or_else(in_memory),
            clock.clone(),
            Settings::new(fixed, rules),
            features::extensions(&self.hooks),
        ))
    }
}

/// Returns the built-in policies, followed by the `added` ones and those of the features.
fn all_write_policies(handlers: &Arc<Handlers>, added: Vec<Arc<dyn Policy>>) -> Arc<Policies> {
    let node = &handlers.node;
    // Mirrored events reach no handler, so `handlers.policy()` keeps them from bypassing the handlers' rules.
    let list = [added, vec![handlers.policy()], community::policies(node)].concat();
    Arc::new(Policies::new(node, list))
}

/// Returns the services that every relay runs.
fn core_services(relay: &Arc<Relay>, activity: &Arc<Activity>, history: Service) -> Vec<Service> {
    let node = &relay.node;
    vec![
        services::settings(),
        services::groups::service(),
        services::network::service(),
        history,
        services::membership_expiry::service(),
        services::moderation::service(),
        services::retention::service(),
        services::retention::expiry_service(),
        services::activity::service(node, activity),
        services::arrivals::service(node),
        services::summary::service(relay),
    ]
}

/// Checks the relay's configured URL, which may be empty.
fn check_url(url: &str) -> Result<(), Error> {
    match Url::parse(url) {
        // Clients could not connect at a path that belongs to the console.
        Some(parsed) if parsed.is_console() => Err(Error::Path { url: url.to_owned() }),
        // A mistyped URL must not count as none, because a relay without one trusts the clients of its private network.
        None if !url.is_empty() => Err(Error::Url { url: url.to_owned() }),
        _ => Ok(()),
    }
}
