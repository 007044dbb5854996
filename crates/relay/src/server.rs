//! The server: listens, accepts connections up to the limits, and drains them at the end.

use std::{
    io,
    net::{self, SocketAddr},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use esker_coord_api::Store;
use esker_events_api::{Clock, EventStore};
use esker_live::Budget;
use esker_nostr::{PublicKey, kind};
use futures_util::future::select_all;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    time::{Instant, sleep, timeout},
};
use tracing::{Instrument as _, Span};

use crate::{
    Client, Counters, Demands, Error, Info, Limits, Policy, Proxies,
    authentication::OwnUrls,
    connection_limit::{ConnectionLimit, LimitReached},
    groups::Group,
    hosts::Hosts,
    http,
    listen::listen,
    mirrors::{self, Mirrored},
    policy::{Lists, Plugin},
    relay::{Phase, Relay},
    retention::Retention,
    summary,
    transport::websocket::UNSENT_MAX,
};

type BoxFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// The pause after a failed accept: without free descriptors it would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The time between two warnings about connections that cannot be accepted.
const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// The time between two looks at the memory of the connections while it exceeds the budget.
const MEMORY_PAUSE: Duration = Duration::from_millis(10);

/// The bytes that the system buffers of a client until the relay reads them. Linux doubles this number.
const UNREAD_MAX: usize = 256 << 10;

/// The kinds that are private by default: encrypted messages, gift wraps, and ephemeral gift wraps.
const PRIVATE_KINDS: [u16; 3] = [kind::DIRECT_MESSAGE, kind::GIFT_WRAP, kind::EPHEMERAL_GIFT_WRAP];

/// The configuration of a relay.
#[derive(Clone)]
pub struct Config {
    /// The address for [`Server::bind`]. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The relay's limits.
    pub limits: Limits,
    /// The operator's description of the relay.
    pub info: Info,
    /// The clock that `created_at` is checked against, normally the store's.
    pub clock: Clock,
    /// Policies for incoming events. They run in this order, after the built-in ones.
    pub policies: Vec<Arc<dyn Policy>>,
    /// The requirements that are advertised to clients in the information document.
    pub demands: Demands,
    /// An optional program that accepts or refuses each client's filters (RELAY-31).
    pub read_plugin: Option<Arc<Plugin>>,
    /// The authors and kinds that the relay accepts.
    pub lists: Lists,
    /// Groups of authors with their own permissions and limits. The first matching group applies.
    pub groups: Vec<Group>,
    /// The rules for removing old events.
    pub retention: Retention,
    /// Other relays to mirror events to or from.
    pub mirrors: Vec<Mirrored>,
    /// The keys that may change the relay's settings at run time (RELAY-10), in addition to [`Info::pubkey`].
    pub operators: Vec<PublicKey>,
    /// The store for these settings, normally in the same database as the events. All nodes that serve the same
    /// events must share it. Without one, the settings are lost when the relay stops.
    pub coordination: Option<Store>,
    /// The proxies that are trusted to report their clients' addresses.
    pub proxies: Proxies,
    /// The kinds whose events are served only to their author and recipients (RELAY-06).
    pub private_kinds: Vec<u16>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 7447)),
            limits: Limits::default(),
            info: Info::default(),
            clock: Clock::system(),
            policies: Vec::new(),
            demands: Demands::default(),
            read_plugin: None,
            lists: Lists::default(),
            groups: Vec::new(),
            retention: Retention::default(),
            mirrors: Vec::new(),
            operators: Vec::new(),
            coordination: None,
            proxies: Proxies::default(),
            private_kinds: PRIVATE_KINDS.into(),
        }
    }
}

/// A listening server for one or more relays. It serves clients while it [runs](Self::run).
pub struct Server {
    /// The first one is for requests that name the host of no other, and its limits hold for all connections.
    relays: Vec<Arc<Relay>>,
    listener: TcpListener,
    address: SocketAddr,
}

/// The parts of the configuration that can be reloaded while the relay runs.
#[derive(Debug, Clone, Default)]
pub struct Reloaded {
    /// The operator's description of the relay. Changes to its URLs are ignored.
    pub info: Info,
    /// The authors and kinds that the relay accepts.
    pub lists: Lists,
    /// Groups of authors.
    pub groups: Vec<Group>,
    /// The keys that may change the relay's settings.
    pub operators: Vec<PublicKey>,
}

/// A handle for changing the configuration of a running relay.
#[derive(Clone)]
pub struct Reloader(Arc<Relay>);

impl Reloader {
    /// Applies the new configuration.
    pub fn reload(&self, reloaded: Reloaded) {
        self.0.reload(reloaded);
    }
}

/// Listens and serves until `shutdown` completes. This combines [`Server::bind`] and [`Server::run`].
pub async fn serve(
    config: Config,
    store: Arc<dyn EventStore>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), Error> {
    Server::bind(config, store)?.run(shutdown).await;
    Ok(())
}

impl Server {
    /// Binds the listening socket and starts the relay's threads. Must be called from a tokio runtime.
    pub fn bind(config: Config, store: Arc<dyn EventStore>) -> Result<Self, Error> {
        Self::on(listen(config.listen)?, config, store)
    }

    /// Starts the relay's threads on a socket that is already listening, such as one from
    /// [`listen`](crate::listen()). Must be called from a tokio runtime.
    pub fn on(listener: net::TcpListener, config: Config, store: Arc<dyn EventStore>) -> Result<Self, Error> {
        let failed = |source| Error::Listen {
            address: config.listen,
            source,
        };
        let listener = TcpListener::from_std(listener).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let memory = Budget::new(config.limits.memory());
        let mut server = Self {
            relays: Vec::new(),
            listener,
            address,
        };
        server.start(config, store, memory)?;
        Ok(server)
    }

    /// Adds another relay with its own store, as a virtual host: it serves the requests for the host name in its
    /// URL (RELAY-33). It shares the first relay's port, connection limits and memory budget.
    pub fn add(&mut self, config: Config, store: Arc<dyn EventStore>) -> Result<Reloader, Error> {
        let hosts: Vec<String> = OwnUrls::of(&config.info).hosts().collect();
        let shares_host = |relay: &Arc<Relay>| relay.urls.hosts().any(|host| hosts.contains(&host));
        if hosts.is_empty() || self.relays.iter().any(shares_host) {
            return Err(Error::Host { url: config.info.url });
        }
        let memory = Arc::clone(&self.first().memory);
        self.start(config, store, memory).map(Reloader)
    }

    fn start(
        &mut self,
        config: Config,
        store: Arc<dyn EventStore>,
        memory: Arc<Budget>,
    ) -> Result<Arc<Relay>, Error> {
        if let Some((name, least)) = config.limits.too_small() {
            return Err(Error::Limit { name, least });
        }
        let relay = Relay::start(config, store, memory)?;
        self.relays.push(Arc::clone(&relay));
        Ok(relay)
    }

    fn first(&self) -> &Arc<Relay> {
        &self.relays[0]
    }

    /// Returns the address that the server is listening on.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// The URL for clients on this machine, with the path of [`Info::url`].
    pub fn local_url(&self) -> String {
        format!("ws://{}{}", self.address, self.first().endpoint.suffix())
    }

    /// Returns a handle for changing the configuration while the relay runs.
    pub fn reloader(&self) -> Reloader {
        Reloader(Arc::clone(self.first()))
    }

    /// The relay's counters.
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.first().counters)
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
    fn run_until(self, shutdown: BoxFuture<'_>) -> BoxFuture<'_> {
        Box::pin(self.run_and_drain(shutdown))
    }

    async fn run_and_drain(self, shutdown: BoxFuture<'_>) {
        let Self { relays, listener, .. } = self;
        let first = &relays[0];
        let limit = ConnectionLimit::new(
            &first.limits,
            Arc::clone(&first.memory),
            Arc::clone(&first.counters),
        );
        let hosts = Arc::new(Hosts::new(first, &relays[1..]));
        // With several relays, the log tells which one it is about.
        let span = |relay: &Relay| match &relays[..] {
            [_] => Span::none(),
            _ => tracing::info_span!("relay", url = relay.info().url),
        };
        let serve = async {
            for relay in &relays {
                // Nobody gets past a ban because the relay has just started.
                relay.administration.ready().await;
            }
            accept(first, &hosts, &listener, &limit).await;
        };
        tokio::select! {
            () = serve => {}
            _ = select_all(relays.iter().map(|relay| Box::pin(work(relay).instrument(span(relay))))) => {}
            () = save_memory(first) => {}
            () = shutdown => {}
        }
        for relay in &relays {
            relay.leadership.resign().await;
        }
        drop(listener);
        for relay in &relays {
            relay.phase.send_replace(Phase::Draining);
        }
        if tokio::time::timeout(first.limits.drain_timeout(), limit.all_ended())
            .await
            .is_err()
        {
            tracing::warn!("some connections did not close in time and were dropped");
        }
        for relay in &relays {
            relay.phase.send_replace(Phase::Ended);
            relay.ingest.close();
        }
    }
}

/// Does the work of a relay that no connection asks for, without end.
async fn work(relay: &Arc<Relay>) {
    tokio::select! {
        () = relay.leadership.lead(|| Box::pin(work_for_all(relay))) => {}
        () = relay.administration.groups().follow(&*relay.store) => {}
        () = relay.activity.follow(&*relay.store, &relay.clock) => {}
        () = summary::run(relay) => {}
    }
}

/// Accepts connections, without end.
async fn accept(
    relay: &Arc<Relay>,
    hosts: &Arc<Hosts>,
    listener: &TcpListener,
    limit: &Arc<ConnectionLimit>,
) {
    let mut reserve = Reserve::new();
    loop {
        let accepted = match listener.accept().await {
            Ok(accepted) => Some(accepted),
            // A peer that gave up while it waited.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => None,
            Err(error) => {
                relay.counters.accept_errors.increment();
                reserve.accept(listener, &error).await
            }
        };
        let Some((stream, peer)) = accepted else {
            continue;
        };
        let client = Client::new(peer.ip());
        // A connection from a proxy counts for its client, once the request names it.
        let counted = Some(client.address()).filter(|address| !relay.proxies.has(*address));
        match limit.acquire(counted) {
            Ok(permit) => {
                prepare(&stream);
                tokio::spawn(http::serve(
                    Arc::clone(relay),
                    Arc::clone(hosts),
                    stream,
                    client,
                    permit,
                ));
            }
            Err(reached) => turn_away(&stream, reached),
        }
    }
}

/// Sets the options of a new connection. An error is a peer that has left already, and the first read reports that too.
fn prepare(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let socket = socket2::SockRef::from(stream);
    // By default the system buffers megabytes in both directions: for a client that does not read, and of one that sends
    // more than the relay takes. The relay would go on with these long after the client has left.
    let _ = socket.set_recv_buffer_size(UNREAD_MAX);
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let _ = socket.set_tcp_notsent_lowat(UNSENT_MAX);
}

/// A file descriptor in reserve. When all others are in use, the relay gives it up for a moment to accept a connection
/// and turn it away. Otherwise the client would wait without an answer.
struct Reserve {
    socket: Option<TcpSocket>,
    warned: Option<Instant>,
}

impl Reserve {
    fn new() -> Self {
        Self {
            socket: TcpSocket::new_v4().ok(),
            warned: None,
        }
    }

    /// Accepts a connection with the reserved descriptor after accepting failed. Returns it if descriptors are free again, and
    /// otherwise turns it away. The system reports too many open files even if no connection waits.
    async fn accept(&mut self, listener: &TcpListener, error: &io::Error) -> Option<(TcpStream, SocketAddr)> {
        if self.warned.is_none_or(|warned| warned.elapsed() > WARNING_PAUSE) {
            self.warned = Some(Instant::now());
            tracing::warn!(%error, "cannot accept connections; is the open file limit too low?");
        }
        drop(self.socket.take());
        let accepted = timeout(ACCEPT_PAUSE, listener.accept()).await;
        self.socket = TcpSocket::new_v4().ok();
        match accepted {
            Ok(Ok(accepted)) if self.socket.is_some() => return Some(accepted),
            Ok(Ok((stream, _))) => {
                turn_away(&stream, LimitReached::Total);
                drop(stream);
                self.socket = TcpSocket::new_v4().ok();
            }
            // Others took the descriptor.
            Ok(Err(_)) => sleep(ACCEPT_PAUSE).await,
            // The peer has left.
            Err(_) => {}
        }
        None
    }
}

/// Answers that a limit is reached. The socket is new, so it takes these few bytes at once.
fn turn_away(stream: &TcpStream, reached: LimitReached) {
    let status = reached.status();
    let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    let _ = stream.try_write(response.as_bytes());
}

/// Ends the connections that hold the most whenever all together hold too much memory, without end.
async fn save_memory(relay: &Relay) {
    loop {
        relay.memory.exceeded().await;
        relay.memory.revoke_largest();
        // They need a moment to end.
        sleep(MEMORY_PAUSE).await;
    }
}

/// Does the work of which there is one for all nodes, until some of it fails.
async fn work_for_all(relay: &Arc<Relay>) {
    let removal = async {
        if let Err(error) = relay.administration.remove_denied(&*relay.store).await {
            tracing::warn!(error = error.report(), "cannot remove denied events");
        }
    };
    tokio::select! {
        () = sweep(relay) => {}
        () = removal => {}
        () = relay.pruning.run(&*relay.store, || relay.clock.now()) => {}
        () = mirrors::run(relay) => {}
    }
}

/// Removes expired events at each sweep interval, without end (NIP-40).
async fn sweep(relay: &Relay) {
    let period = Duration::from_secs(relay.limits.expiry_sweep_secs);
    let mut timer = tokio::time::interval(period);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        match relay.store.delete_expired().await {
            Ok(removed) => relay.counters.expired.add(removed),
            Err(error) => tracing::warn!(%error, "cannot remove expired events"),
        }
    }
}
