//! The listening connection, which receives the wakes of other processes (CW-08).
//!
//! A *wake* is a hint to read the database again. It carries no data, and travels between processes as a Postgres
//! notification on a channel. Each *handle* (an open `Database`, whose state is `Shared`) has a *hub*, which passes
//! the wakes on to the *listeners*: the `WakeReceiver`s in this process. The type `Listener` creates those receivers.
//!
//! One task owns the connection, and is in one of two modes:
//!
//! - It *listens* (`serve`) if a test notification, the *probe*, has arrived after connecting. The test is needed
//!   because `LISTEN` also succeeds behind a transaction pooler that never delivers a notification.
//! - Otherwise it *polls* (`poll`): it wakes all listeners at intervals, and later tries to listen again.
//!
//! Postgres keeps no notifications for a lost connection. So after reconnecting, the task first listens to
//! every channel again, and then wakes all listeners.
//!
//! In a *switch-over*, another server becomes the primary, so the task must connect again. The watch channel
//! `switch_overs` changes with each one. `Connections::in_time` applies the handle's operation timeout to a future.

use std::{
    collections::{HashMap, HashSet},
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    time::Duration,
};

use esker_db_api::{Backoff, Channel, RESERVED, WakeHub, WakeReceiver};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::{interval, sleep, timeout},
};
use tokio_postgres::{AsyncMessage, Client, Notification, types::Type};

use crate::{
    Error, presence,
    shared::Shared,
    switch_over,
    target::Target,
    timeouts::{self, SettingScope},
};

/// The way in which wakes of other processes arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WakeMode {
    /// By notifications.
    Listening,
    /// Not at present: the listening connection was lost and is being replaced. Every listener is woken
    /// afterwards.
    Reconnecting,
    /// Not at all: the listening connection receives no notifications, for example behind a transaction
    /// pooler or on a standby. Every listener is woken at each
    /// [`Options::poll_interval`](crate::Options::poll_interval).
    Polling,
}

/// The time after which a polling handle tries again to listen.
const LISTEN_RETRY: Duration = Duration::from_mins(1);
/// Replaces `LISTEN_RETRY` on a standby, which may be promoted to primary at any moment.
const STANDBY_LISTEN_RETRY: Duration = Duration::from_secs(2);

/// The most requests that queue for the listening connection. Further callers wait for capacity.
const MAX_REQUESTS: usize = 256;

/// Sends a probe on the channel `$1`. Its commit does not wait for the disk.
const PROBE: &str = "SELECT set_config('synchronous_commit', 'off', true), pg_notify($1, '')";

/// A caller that waits until its channel is listened to.
struct ListenRequest {
    channel: Channel,
    caller: oneshot::Sender<WakeReceiver>,
}

impl ListenRequest {
    /// Gives the caller a receiver of the wakes from now on.
    fn complete(self, hub: &WakeHub) {
        let _gone = self.caller.send(hub.listen(self.channel));
    }
}

/// The callers' side of the listening connection.
pub(crate) struct Listener {
    /// The queue of the task that owns the connection.
    requests: mpsc::Sender<ListenRequest>,
    mode: watch::Receiver<WakeMode>,
    channels: Arc<Channels>,
}

impl Listener {
    /// Connects, and starts the task that keeps the connection.
    pub(crate) async fn start(shared: &Arc<Shared>, target: Target) -> Result<Self, Error> {
        let (sender, requests) = mpsc::channel(MAX_REQUESTS);
        let (mode, current) = watch::channel(WakeMode::Reconnecting);
        // `origin` is a random text that identifies this handle, so no other handle uses this channel.
        let probe = Channel::new(format!("{RESERVED}probe:{}", shared.wakes.origin));
        let probe = shared.connections.channel_name(&probe);
        let channels = Arc::<Channels>::default();
        let task = ListenerTask {
            target,
            channels: channels.clone(),
            probe,
            mode,
            shared: shared.clone(),
        };

        let (ready, started) = oneshot::channel();
        shared.runtime.spawn(task.run(requests, ready));
        started.await.unwrap_or(Err(Error::Closed))?;
        Ok(Self {
            requests: sender,
            mode: current,
            channels,
        })
    }

    /// The number of channels that are registered for listening.
    pub(crate) fn channels(&self) -> usize {
        self.channels.lock().len()
    }

    pub(crate) fn mode(&self) -> WakeMode {
        *self.mode.borrow()
    }

    /// Resolves once the channel receives the wakes of every process. While polling or reconnecting, it
    /// resolves at once, because every listener will be woken anyway.
    pub(crate) async fn listen(&self, channel: Channel) -> Result<WakeReceiver, Error> {
        let (caller, receiver) = oneshot::channel();
        let request = ListenRequest { channel, caller };
        self.requests.send(request).await.map_err(|_| Error::Closed)?;
        receiver.await.map_err(|_| Error::Closed)
    }
}

/// The channels with listeners, by their names in Postgres.
#[derive(Default)]
struct Channels(Mutex<HashMap<String, Channel>>);

impl Channels {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Channel>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn names(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }
}

/// The task that keeps the listening connection.
struct ListenerTask {
    /// The servers to connect to.
    target: Target,
    channels: Arc<Channels>,
    /// The Postgres name of this handle's private channel for probes.
    probe: String,
    mode: watch::Sender<WakeMode>,
    shared: Arc<Shared>,
}

/// An open listening connection.
struct ListeningSession {
    client: Client,
    /// The Postgres names of the channels for which this connection has run `LISTEN`.
    listened: HashSet<String>,
    /// Resolves at the end of the connection.
    ended: oneshot::Receiver<()>,
    /// Signalled each time that a probe arrives.
    probed: Arc<Notify>,
}

impl ListenerTask {
    /// Connects, reports the result through `ready`, and then listens or polls until the handle ends.
    async fn run(
        self,
        mut requests: mpsc::Receiver<ListenRequest>,
        ready: oneshot::Sender<Result<(), Error>>,
    ) {
        let stop = self.shared.stop.clone();
        let mut switch_overs = self.shared.connections.switch_over().generations();
        let work = async {
            let mut session = match self.connect().await {
                Ok(session) => session,
                Err(error) => {
                    let _gone = ready.send(Err(error));
                    return;
                }
            };
            let _gone = ready.send(Ok(()));

            loop {
                match session.take() {
                    Some(session) => self.serve(session, &mut requests, &mut switch_overs).await,
                    None => self.poll(&mut requests, &mut switch_overs).await,
                }
                session = self.reconnect(&mut requests).await;
                self.shared.stats.reconnects.increment();
                self.shared.wakes.hub.wake_all();
            }
        };

        tokio::select! {
            // Cancellation is checked first, so that closing the handle logs no lost connection.
            biased;
            () = stop.cancelled() => {}
            () = work => {}
        }
    }

    /// Opens a connection and probes it. Returns `None` if it cannot receive notifications.
    async fn connect(&self) -> Result<Option<ListeningSession>, Error> {
        let connections = &self.shared.connections;
        let recovery = connections.read("SELECT pg_is_in_recovery()", &[]).await?;
        let is_standby = recovery.first().is_some_and(|row| row.get(0));
        let was_standby = self.shared.is_standby.swap(is_standby, Relaxed);
        if is_standby != was_standby {
            // The server's role has changed, so the pool may have connections to both the former and the new primary.
            // This starts the search for the primary.
            connections.switch_over().suspect();
        }
        if is_standby {
            self.mode.send_replace(WakeMode::Polling);
            return Ok(None);
        }

        let mut switch_overs = connections.switch_over().generations();
        // The driver has a time limit for the network, but not for the server's first answer.
        let (client, mut connection) = connections.in_time(Box::pin(self.target.connect())).await?;
        let probed = Arc::new(Notify::new());
        let (end, ended) = oneshot::channel::<()>();
        let router = NotificationRouter {
            probe: self.probe.clone(),
            probed: probed.clone(),
            channels: self.channels.clone(),
            shared: self.shared.clone(),
        };
        // This task drives the connection. Dropping `end` tells the session that the connection has ended.
        self.shared.runtime.spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                if let AsyncMessage::Notification(notification) = message {
                    router.receive(&notification);
                }
            }
            drop(end);
        });

        let mut session = ListeningSession {
            client,
            listened: HashSet::new(),
            ended,
            probed,
        };
        connections
            .in_time(session.listen(vec![self.probe.clone()]))
            .await?;

        let limit = self.shared.options.probe_timeout;
        // The probe uses another connection, as a pooler may deliver a notification only to its sender.
        connections.write(PROBE, &[(&self.probe, Type::TEXT)]).await?;
        let probe = tokio::select! {
            probe = timeout(limit, session.probed.notified()) => probe,
            // After a switch-over, the probe may have gone to another server than the one this connection listens to.
            // The switch-over also ends the polling, so the next attempt follows at once.
            _ = switch_overs.changed() => {
                self.mode.send_replace(WakeMode::Polling);
                return Ok(None);
            }
        };
        if probe.is_err() {
            self.mode.send_replace(WakeMode::Polling);
            tracing::warn!(
                ?limit,
                "no notification arrived, so waiters fall back to polling; set `listener` to a URL that \
                 connects directly to Postgres"
            );
            return Ok(None);
        }

        // A notification has arrived, so no pooler shares this session with other clients, and its settings may be
        // changed. The server must not close it for being idle, but should end it if this process goes silent.
        // It can also hold the lock that shows the store to be in use.
        let set_timeouts = async {
            let announce = presence::announce(connections.schema());
            let script = format!("{}; {announce}", timeouts::STAY_OPEN);
            session.client.batch_execute(&script).await?;
            Ok(connections
                .silence()
                .apply(&session.client, SettingScope::Session)
                .await?)
        };
        connections.in_time(set_timeouts).await?;
        self.forget_unused();
        connections.in_time(session.listen(self.channels.names())).await?;
        self.mode.send_replace(WakeMode::Listening);
        Ok(Some(session))
    }

    /// Reconnects until it succeeds. Requests are completed at once meanwhile, because every listener is
    /// woken afterwards.
    /// Returns `None` if the new connection cannot receive notifications.
    async fn reconnect(&self, requests: &mut mpsc::Receiver<ListenRequest>) -> Option<ListeningSession> {
        self.mode.send_if_modified(|mode| {
            let lost = *mode == WakeMode::Listening;
            if lost {
                *mode = WakeMode::Reconnecting;
            }
            lost
        });

        let mut wait = Duration::ZERO;
        let mut backoff = Backoff::default();
        loop {
            let pause = sleep(wait);
            let attempt = async {
                pause.await;
                self.connect().await
            };
            tokio::pin!(attempt);
            let connected = loop {
                tokio::select! {
                    connected = &mut attempt => break connected,
                    Some(request) = requests.recv() => self.complete(request),
                }
            };

            // Channels that were requested meanwhile are listened to before anybody is woken.
            let connected = match connected {
                Ok(Some(mut session)) => {
                    let listening = session.listen(self.channels.names());
                    let listening = self.shared.connections.in_time(listening).await;
                    listening.map(|()| Some(session))
                }
                other => other,
            };

            match connected {
                Ok(session) => return session,
                Err(error) => tracing::warn!(%error, "cannot open the listening connection"),
            }
            wait = backoff.pause();
        }
    }

    /// Listens to the requested channels until the connection ends or does not answer, or the primary moves.
    ///
    /// At each heartbeat, it stops listening to unused channels, and checks that the server is still the primary.
    async fn serve(
        &self,
        mut session: ListeningSession,
        requests: &mut mpsc::Receiver<ListenRequest>,
        switch_overs: &mut watch::Receiver<u64>,
    ) {
        let heartbeat = self.shared.options.heartbeat;
        let mut beats = interval(heartbeat);
        // An interval's first tick would come at once.
        beats.reset();

        loop {
            tokio::select! {
                _ = switch_overs.changed() => return,
                _ = &mut session.ended => return tracing::warn!("the listening connection was lost"),
                Some(request) = requests.recv() => {
                    let mut all = vec![request];
                    while let Ok(request) = requests.try_recv() {
                        all.push(request);
                    }

                    let names = all.iter().map(|request| self.register(&request.channel)).collect();
                    let listening = async {
                        session.listen(names).await?;
                        // A new receiver must not get a notification that was committed before its request (CW-01).
                        session.catch_up(&self.probe).await
                    };
                    let listening = timeout(heartbeat, listening).await;

                    // Callers may go on even after a failure: the next connection listens to their channels,
                    // and then wakes them.
                    for request in all {
                        request.complete(&self.shared.wakes.hub);
                    }
                    match listening {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => return tracing::warn!(%error, "the listening connection failed"),
                        Err(_) => return tracing::warn!("the listening connection is not responding"),
                    }
                }
                _ = beats.tick() => {
                    let beat = async {
                        session.unlisten(self.forget_unused()).await?;
                        self.is_on_former_primary(&session).await
                    };
                    match timeout(heartbeat, beat).await {
                        Ok(Ok(false)) => {}
                        // `suspect` starts the search for the new primary.
                        Ok(Ok(true)) => return self.shared.connections.switch_over().suspect(),
                        Ok(Err(error)) => return tracing::warn!(%error, "the listening connection failed"),
                        Err(_) => return tracing::warn!("the listening connection is not responding"),
                    }
                }
            }
        }
    }

    /// Returns `true` if the session is on a former primary: it is read-only, while a new connection can write. The
    /// pool cannot be relied on to notice this, because it may have left that server already.
    async fn is_on_former_primary(&self, session: &ListeningSession) -> Result<bool, Error> {
        Ok(switch_over::is_read_only(&session.client).await?
            && switch_over::is_writable(&self.shared.connections, &self.target).await)
    }

    /// Wakes every listener at each poll interval, until it is time to try to listen again.
    async fn poll(
        &self,
        requests: &mut mpsc::Receiver<ListenRequest>,
        switch_overs: &mut watch::Receiver<u64>,
    ) {
        let mut beats = interval(self.shared.options.poll_interval);
        let until = sleep(if self.shared.is_standby.load(Relaxed) {
            STANDBY_LISTEN_RETRY
        } else {
            LISTEN_RETRY
        });
        tokio::pin!(until);

        loop {
            tokio::select! {
                _ = switch_overs.changed() => return,
                () = &mut until => return,
                _ = beats.tick() => {
                    self.shared.stats.polls.increment();
                    self.shared.wakes.hub.wake_all();
                }
                Some(request) = requests.recv() => self.complete(request),
            }
        }
    }

    /// Adds a channel to those with listeners, and gives its name in Postgres.
    fn register(&self, channel: &Channel) -> String {
        let name = self.shared.connections.channel_name(channel);
        self.channels.lock().insert(name.clone(), channel.clone());
        name
    }

    /// Registers the request's channel and answers the caller, without running `LISTEN`. The next connection does that.
    fn complete(&self, request: ListenRequest) {
        self.register(&request.channel);
        request.complete(&self.shared.wakes.hub);
    }

    /// Removes the channels without listeners, and gives their names in Postgres.
    fn forget_unused(&self) -> Vec<String> {
        let mut channels = self.channels.lock();
        channels
            .extract_if(|_, channel| !self.shared.wakes.hub.has_listeners_on(channel))
            .map(|(name, _)| name)
            .collect()
    }
}

impl ListeningSession {
    /// Runs `LISTEN` for those of the channels that this connection does not listen to yet.
    async fn listen(&mut self, names: Vec<String>) -> Result<(), Error> {
        let fresh = names
            .into_iter()
            .filter(|name| !self.listened.contains(name))
            .collect();
        self.listened.extend(self.each("LISTEN", fresh).await?);
        Ok(())
    }

    async fn unlisten(&mut self, names: Vec<String>) -> Result<(), Error> {
        for name in self.each("UNLISTEN", names).await? {
            self.listened.remove(&name);
        }
        Ok(())
    }

    /// Waits for all notifications that were sent before this call. Notifications arrive in commit order, so
    /// it suffices to send a probe and wait for that.
    async fn catch_up(&self, probe: &String) -> Result<(), Error> {
        self.client.query_typed(PROBE, &[(probe, Type::TEXT)]).await?;
        self.probed.notified().await;
        Ok(())
    }

    /// Runs the command for each name in one round trip, and returns the names.
    async fn each(&self, command: &str, names: Vec<String>) -> Result<Vec<String>, Error> {
        if !names.is_empty() {
            let quoted = |name: &String| format!("{command} \"{}\"", name.replace('"', "\"\""));
            let script: Vec<String> = names.iter().map(quoted).collect();
            self.client.batch_execute(&script.join(";")).await?;
        }
        Ok(names)
    }
}

/// Turns notifications into wakes.
struct NotificationRouter {
    /// The Postgres name of this handle's private channel for probes.
    probe: String,
    /// Tells the session that a probe has arrived.
    probed: Arc<Notify>,
    channels: Arc<Channels>,
    shared: Arc<Shared>,
}

impl NotificationRouter {
    fn receive(&self, notification: &Notification) {
        if notification.channel() == self.probe {
            self.probed.notify_one();
            return;
        }
        // The origin is the payload that marks this handle's own wakes. Those reached the listeners of this process
        // before they were sent.
        if notification.payload() == self.shared.wakes.origin {
            return;
        }

        let channel = self.channels.lock().get(notification.channel()).cloned();
        if let Some(channel) = channel {
            self.shared.wakes.hub.wake(&channel);
        }
    }
}
