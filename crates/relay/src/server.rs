//! The server: one port with one or more relays, from their start to the end of their drain.
//!
//! To *drain* is to shut down gracefully: connections answer what they have read, and then close.

mod builder;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use esker_db_api::BoxFuture;
use esker_live::Budget;
use futures_util::future::join_all;
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};
use tracing::{Instrument as _, Span};

pub use self::builder::Builder;
use crate::{
    counters::Counters,
    error::Error,
    http::{self, Hosts, Site},
    net::{
        accept::{Protocol, accept},
        connection_limit::ConnectionLimit,
        socket::Socket,
    },
    node::Node,
    protocol::{Phase, store_watch},
    settings::Rules,
};

/// The time between two checks of the connections' memory while it exceeds the budget.
const MEMORY_PAUSE: Duration = Duration::from_millis(10);

/// The pause after the settings could not be read at the start.
const START_PAUSE: Duration = Duration::from_secs(1);

/// A listening server for one or more relays. It serves clients while it [runs](Self::run).
pub struct Server {
    /// The relays. The first one serves requests for unknown hosts, and its limits apply to all connections.
    sites: Vec<Arc<Site>>,
    listener: TcpListener,
    address: SocketAddr,
    /// The listeners for TLS, if `accept_tls` has added them.
    #[cfg(feature = "serve-tls")]
    tls: Option<crate::tls::Ports>,
    /// The memory that all connections may hold.
    memory: Arc<Budget>,
    /// The time between two checks that the stores can be reached.
    store_check_interval: Duration,
}

/// A handle for changing the configuration of a running relay.
#[derive(Clone)]
pub struct Reloader(Arc<Node>);

impl Reloader {
    /// Changes any of the [`Rules`]. The relay finds the members of their groups first, and then switches to the new
    /// rules in one step (RELAY-30). After an error, the old ones stay.
    pub async fn update(&self, edit: impl FnOnce(&mut Rules) + Send) -> Result<(), Error> {
        self.0.reconfigure(edit).await?;
        crate::state::warn_of_inherited_access(&self.0);
        Ok(())
    }

    /// Fails if the store has a limit on reading that the relay can neither apply nor has [lifted](Rules::lifted). A
    /// relay that runs anyway serves nobody, and logs this error (RELAY-231).
    pub async fn check_access(&self) -> Result<(), Error> {
        // If the store fails, the relay tries again when it runs.
        let _ = crate::state::inherit_access(&self.0).await;
        crate::state::check_access(&self.0)
    }
}

impl Server {
    /// Returns a builder, which takes the options, policies, mirrors, services and routes of a relay.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Returns the address that the server is listening on.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// The URL for clients on this machine, with the path of [`Info::url`](crate::Info::url).
    pub fn local_url(&self) -> String {
        format!(
            "ws://{}{}",
            self.address,
            self.node().settings().fixed.urls.endpoint()
        )
    }

    /// Returns the first relay's node, with its stores and its signer.
    pub fn node(&self) -> &Arc<Node> {
        &self.sites[0].node
    }

    /// Returns a handle for changing the configuration while the relay runs.
    pub fn reloader(&self) -> Reloader {
        Reloader(Arc::clone(self.node()))
    }

    /// The relay's counters.
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.node().counters)
    }

    /// Accepts connections over TLS too.
    #[cfg(feature = "serve-tls")]
    #[doc(hidden)]
    pub fn accept_tls(&mut self, ports: crate::tls::Ports) {
        self.tls = Some(ports);
    }

    /// Changes how often the server checks that it can reach its stores, so that tests need not wait a minute (RELAY-211).
    #[doc(hidden)]
    pub fn set_store_check_interval(&mut self, interval: Duration) {
        self.store_check_interval = interval;
    }

    /// Serves until `shutdown` completes, then drains. The relay stops accepting connections, answers the events
    /// that it has already read, flushes pending output, and closes each connection with code 1001, all within the
    /// drain timeout.
    ///
    /// The store stays open, and the caller is responsible for closing it.
    pub async fn run(self, shutdown: impl Future<Output = ()> + Send) {
        self.run_until(Box::pin(shutdown)).await;
    }

    /// Boxes both futures, so that the relay is compiled in this crate, once, and not in each program that serves.
    fn run_until(self, shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, ()> {
        Box::pin(self.run_and_drain(shutdown))
    }

    async fn run_and_drain(self, shutdown: BoxFuture<'_, ()>) {
        let first = &self.sites[0].relay;
        let limit = ConnectionLimit::new(&first.limits, Arc::clone(&self.memory), self.counters());

        // Only `shutdown` ever completes. That cancels the other two futures, but not the connections' tasks.
        tokio::select! {
            () = self.serve(&limit) => {}
            () = enforce_memory_budget(&self.memory) => {}
            () = shutdown => {}
        }

        // Hand the leader's work over first, and then stop accepting connections.
        for site in &self.sites {
            site.services.leadership.resign().await;
        }
        drop(self.listener);
        #[cfg(feature = "serve-tls")]
        drop(self.tls);

        for site in &self.sites {
            site.relay.phase.send_replace(Phase::Draining);
        }
        if timeout(first.limits.drain_timeout(), limit.all_ended())
            .await
            .is_err()
        {
            tracing::warn!("some connections did not close in time and were dropped");
        }

        for site in &self.sites {
            site.relay.end();
        }
    }

    /// Loads the settings, then runs the services and accepts connections, without end.
    async fn serve(&self, limit: &Arc<ConnectionLimit>) {
        // With several relays, each log line names the one that it is about.
        let span = |site: &Site| match &self.sites[..] {
            [_] => Span::none(),
            _ => tracing::info_span!("relay", url = site.node.settings().rules.info.url),
        };

        // No client is served before the settings are loaded, so that bans and memberships apply from the start.
        join_all(self.sites.iter().map(|site| load(site).instrument(span(site)))).await;

        let services = self
            .sites
            .iter()
            .map(|site| site.services.supervise_all(&site.node).instrument(span(site)));
        let watches = self
            .sites
            .iter()
            .map(|site| store_watch::watch(&site.relay, self.store_check_interval).instrument(span(site)));

        // `Socket::Left` is a socket without TLS.
        let first = &self.sites[0];
        let hosts = Arc::new(Hosts::new(&self.sites));
        let accepting = accept(
            &self.listener,
            Protocol::Http,
            limit,
            &first.proxies,
            &first.node.counters,
            |stream, client, permit| {
                let serving = http::serve(
                    Arc::clone(&first.relay),
                    Arc::clone(&hosts),
                    Socket::Left(stream),
                    client,
                    permit,
                );
                tokio::spawn(serving);
            },
        );

        let encrypted = async {
            #[cfg(feature = "serve-tls")]
            if let Some(ports) = &self.tls {
                ports.accept(limit, &first.relay, &hosts).await;
            }
        };

        tokio::join!(join_all(services), join_all(watches), accepting, encrypted);
    }
}

/// Returns when a relay has loaded its key and its settings. It retries until then.
async fn load(site: &Site) {
    let load = async || {
        site.node.signer().await?;
        site.node.refresh().await?;
        site.services.prepare(&site.node).await
    };
    while let Err(error) = load().await {
        let error = esker_coord_runtime::with_sources(&*error);
        tracing::warn!(%error, "cannot load the relay's settings; clients have to wait");
        sleep(START_PAUSE).await;
    }

    // Read the epoch now, so that the relay can report it during an outage too.
    http::pages::load_epoch(site).await;
}

/// Closes the connections that hold the most memory whenever all together exceed the budget, without end.
async fn enforce_memory_budget(memory: &Budget) {
    loop {
        memory.exceeded().await;
        memory.revoke_largest();
        // The connections need a moment to end.
        sleep(MEMORY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;

    use super::*;
    use crate::Config;

    #[tokio::test]
    async fn relay_211_a_server_checks_its_store_every_five_seconds() {
        let config = Config {
            listen: ([127, 0, 0, 1], 0).into(),
            ..Config::default()
        };
        let server = Server::builder()
            .config(config)
            .build(Arc::new(MemoryStore::open(Options::default())))
            .unwrap();
        assert_eq!(server.store_check_interval, Duration::from_secs(5));
    }
}
