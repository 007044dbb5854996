//! The listening connection, which receives the wakes of other processes (CW-08).
//!
//! A *listener* is a [`WakeReceiver`] of this process. It gets its wakes from the handle's [`WakeHub`], into which the
//! connection passes each notification.
//!
//! One task owns the connection, and is in one of two modes:
//!
//! - It listens ([`ListenerTask::listen_until_lost`]) if a test notification, the *probe*, has arrived after connecting.
//!   The test is needed because `LISTEN` also succeeds behind a pooler that never delivers a notification.
//! - Otherwise it polls ([`ListenerTask::poll_until_retry`]): it wakes all listeners at intervals, and later tries to
//!   listen again.
//!
//! Postgres keeps no notifications for a lost connection. So after reconnecting, which a *switch-over* to another
//! primary also causes, the task first listens to every channel again (`connecting.rs`), and then wakes all
//! listeners.

mod connecting;
mod session;

use std::{
    collections::HashMap,
    ops::ControlFlow,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    time::Duration,
};

use esker_db_api::{Channel, RESERVED, WakeHub, WakeReceiver};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{error::Elapsed, interval, sleep, timeout},
};

use self::session::ListeningSession;
use crate::{Error, shared::Shared, switch_over, target::Target};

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
pub(crate) struct ListeningConnection {
    requests: mpsc::Sender<ListenRequest>,
    mode: watch::Receiver<WakeMode>,
    channels: Arc<Channels>,
}

impl ListeningConnection {
    /// Connects, and starts the task that keeps the connection.
    pub(crate) async fn start(shared: &Arc<Shared>, target: Target) -> Result<Self, Error> {
        let (sender, requests) = mpsc::channel(MAX_REQUESTS);
        let (mode, current_mode) = watch::channel(WakeMode::Reconnecting);
        let probe_channel = Channel::new(format!("{RESERVED}probe:{}", shared.wakes.origin));
        let probe_channel = shared.connections.channel_name(&probe_channel);
        let channels = Arc::<Channels>::default();
        let task = ListenerTask {
            target,
            channels: channels.clone(),
            probe_channel,
            mode,
            shared: shared.clone(),
        };

        let (ready, started) = oneshot::channel();
        shared.runtime.spawn(task.run(requests, ready));
        started.await.unwrap_or(Err(Error::Closed))?;
        Ok(Self {
            requests: sender,
            mode: current_mode,
            channels,
        })
    }

    pub(crate) fn channel_count(&self) -> usize {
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
    target: Target,
    channels: Arc<Channels>,
    /// Only this handle uses it. A probe that comes back also shows that all earlier notifications have arrived.
    probe_channel: String,
    mode: watch::Sender<WakeMode>,
    shared: Arc<Shared>,
}

impl ListenerTask {
    /// Connects, reports the result through `ready`, and then listens or polls until the handle ends.
    async fn run(
        self,
        mut requests: mpsc::Receiver<ListenRequest>,
        ready: oneshot::Sender<Result<(), Error>>,
    ) {
        let stop = self.shared.stop.clone();
        // This changes whenever another server becomes the primary.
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
                    Some(session) => {
                        self.listen_until_lost(session, &mut requests, &mut switch_overs)
                            .await;
                    }
                    None => self.poll_until_retry(&mut requests, &mut switch_overs).await,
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

    /// Listens to the requested channels until the connection ends or does not answer, or the primary moves.
    async fn listen_until_lost(
        &self,
        mut session: ListeningSession,
        requests: &mut mpsc::Receiver<ListenRequest>,
        switch_overs: &mut watch::Receiver<u64>,
    ) {
        let mut ticks = interval(self.shared.options.heartbeat);
        // An interval's first tick would come at once.
        ticks.reset();

        loop {
            let flow = tokio::select! {
                _ = switch_overs.changed() => return,
                _ = &mut session.ended => return tracing::warn!("the listening connection was lost"),
                Some(request) = requests.recv() => {
                    let mut all = vec![request];
                    while let Ok(request) = requests.try_recv() {
                        all.push(request);
                    }
                    self.listen_and_complete(&mut session, all).await
                }
                _ = ticks.tick() => self.heartbeat(&mut session).await,
            };
            if flow.is_break() {
                return;
            }
        }
    }

    /// Runs `LISTEN` for the requests' channels, and answers the callers. Breaks if the connection has failed.
    async fn listen_and_complete(
        &self,
        session: &mut ListeningSession,
        requests: Vec<ListenRequest>,
    ) -> ControlFlow<()> {
        let names = requests
            .iter()
            .map(|request| self.register(&request.channel))
            .collect();
        let listening = async {
            session.listen(names).await?;
            // A new receiver must not get a notification that was committed before its request (CW-01).
            session.catch_up(&self.probe_channel).await
        };
        let listened = timeout(self.shared.options.heartbeat, listening).await;

        // Callers may go on even after a failure: the next connection listens to their channels, and then wakes them.
        for request in requests {
            request.complete(&self.shared.wakes.hub);
        }
        break_on_failure(listened)
    }

    /// Stops listening to unused channels. Breaks if the connection has failed, or its server is no longer the primary.
    async fn heartbeat(&self, session: &mut ListeningSession) -> ControlFlow<()> {
        let beat = async {
            session.unlisten(self.forget_unused()).await?;
            self.is_on_former_primary(session).await
        };
        let has_primary_moved = break_on_failure(timeout(self.shared.options.heartbeat, beat).await)?;
        if has_primary_moved {
            self.shared.connections.switch_over().report_read_only();
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    /// Returns `true` if the session is on a former primary: it is read-only, while a new connection can write. The
    /// pool cannot be relied on to notice this, because it may have left that server already.
    async fn is_on_former_primary(&self, session: &ListeningSession) -> Result<bool, Error> {
        Ok(switch_over::is_read_only(&session.client).await?
            && switch_over::is_writable(&self.shared.connections, &self.target).await)
    }

    /// Wakes every listener at each poll interval, until it is time to try to listen again.
    async fn poll_until_retry(
        &self,
        requests: &mut mpsc::Receiver<ListenRequest>,
        switch_overs: &mut watch::Receiver<u64>,
    ) {
        let mut ticks = interval(self.shared.options.poll_interval);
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
                _ = ticks.tick() => {
                    self.shared.stats.polls.increment();
                    self.shared.wakes.hub.wake_all();
                }
                Some(request) = requests.recv() => self.complete_without_listening(request),
            }
        }
    }

    /// Adds a channel to those with listeners, and gives its name in Postgres.
    fn register(&self, channel: &Channel) -> String {
        let name = self.shared.connections.channel_name(channel);
        self.channels.lock().insert(name.clone(), channel.clone());
        name
    }

    /// Answers the caller without running `LISTEN`. The next connection does that.
    fn complete_without_listening(&self, request: ListenRequest) {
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

/// Logs a warning and breaks if a request on the listening connection has failed or timed out.
fn break_on_failure<T>(answer: Result<Result<T, Error>, Elapsed>) -> ControlFlow<(), T> {
    match answer {
        Ok(Ok(value)) => return ControlFlow::Continue(value),
        Ok(Err(error)) => tracing::warn!(%error, "the listening connection failed"),
        Err(_) => tracing::warn!("the listening connection is not responding"),
    }
    ControlFlow::Break(())
}
