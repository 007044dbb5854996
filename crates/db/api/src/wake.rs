//! Wakes: hints to read again, and the receivers that wait for them (CW-01 to CW-06).
//!
//! A task that waits for a change in the database listens to a named `Channel`. After a commit, the database handle
//! wakes that channel in its `WakeHub`, and the task reads the database again. Each listener is a `WakeReceiver`, and
//! shares a `Mailbox` with the hub.
//!
//! On SQLite, the wakes of other processes are numbered rows, which this process reads with some delay. The numbers let
//! a new receiver skip the wakes that were committed before it began to listen.

use std::{
    collections::HashMap,
    fmt,
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::future::{Either, select};

use crate::time::sleep;

/// The prefix of the channels that belong to the store itself. Applications cannot use them.
pub const RESERVED: &str = "__alkstore_";

/// The channel of the wake that every receiver gets after wakes may have been lost, for example with a connection (CW-03).
pub const RECONNECTED: &str = "__alkstore_listener_reconnected__";

/// The subject of a wake: any text. Each component decides the names of its own channels.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Channel(Arc<str>);

impl Channel {
    /// The channel of this name.
    pub fn new(name: impl Into<Arc<str>>) -> Self {
        Self(name.into())
    }

    /// The name, by which processes tell each other of the channel.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// A hint to read again; never data (CW-02). Wakes may be merged and may repeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wake {
    /// The channel that was woken, or [`RECONNECTED`].
    pub channel: String,
}

/// The source of a receiver has ended: the handle was closed, or the database is gone (CW-03).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the source of this receiver was closed")]
pub struct Closed;

/// The listeners of this process. A database handle has one hub. It wakes the hub after its own commits and after those of
/// other processes.
#[derive(Clone, Default)]
pub struct WakeHub(Arc<Mutex<HubState>>);

#[derive(Default)]
struct HubState {
    listeners: HashMap<Channel, Vec<Arc<Mailbox>>>,
    closed: bool,
}

/// The pending wakes of one receiver, merged into one.
struct Mailbox {
    state: Mutex<MailboxState>,
    skips_numbers_up_to: i64,
}

#[derive(Default)]
struct MailboxState {
    pending: PendingWake,
    closed: bool,
    waiting_task: Option<Waker>,
}

/// Each variant means all that the earlier ones do, so merging two wakes keeps the greater.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum PendingWake {
    #[default]
    Nothing,
    /// The receiver's channel was woken.
    OwnChannel,
    /// Wakes may have been lost.
    Reconnected,
}

impl WakeHub {
    /// A hub without listeners.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes a receiver of the channel's wakes from now on.
    pub fn listen(&self, channel: Channel) -> WakeReceiver {
        self.listen_after(channel, i64::MIN)
    }

    /// Makes a receiver of the channel's wakes from now on, without those that have a number up to `last`.
    pub fn listen_after(&self, channel: Channel, last: i64) -> WakeReceiver {
        let mailbox = Arc::new(Mailbox {
            state: Mutex::default(),
            skips_numbers_up_to: last,
        });
        {
            let mut hub = lock(&self.0);
            if hub.closed {
                lock(&mailbox.state).closed = true;
            } else {
                hub.listeners
                    .entry(channel.clone())
                    .or_default()
                    .push(mailbox.clone());
            }
        }
        WakeReceiver {
            hub: self.clone(),
            channel,
            mailbox,
        }
    }

    /// Returns `true` if this channel has listeners.
    pub fn has_listeners_on(&self, channel: &Channel) -> bool {
        lock(&self.0).listeners.contains_key(channel)
    }

    /// Returns `true` if any channel has listeners.
    pub fn has_listeners(&self) -> bool {
        !lock(&self.0).listeners.is_empty()
    }

    /// Wakes the listeners of this channel.
    pub fn wake(&self, channel: &Channel) {
        // No listener skips the highest number.
        self.wake_numbered(channel, i64::MAX);
    }

    /// Delivers a numbered wake that may have been sent long ago. It skips the listeners that have asked only for wakes
    /// [after](Self::listen_after) that number.
    pub fn wake_numbered(&self, channel: &Channel, number: i64) {
        let mailboxes = lock(&self.0).listeners.get(channel).cloned();
        let mailboxes = mailboxes.into_iter().flatten();
        for mailbox in mailboxes.filter(|mailbox| number > mailbox.skips_numbers_up_to) {
            mailbox.deliver(PendingWake::OwnChannel);
        }
    }

    /// Wakes all listeners because wakes may have been lost. Each receives [`RECONNECTED`].
    pub fn wake_all(&self) {
        for mailbox in self.all_mailboxes() {
            mailbox.deliver(PendingWake::Reconnected);
        }
    }

    /// Ends all receivers, present and future, because their source has ended.
    pub fn close(&self) {
        let mailboxes = {
            let mut hub = lock(&self.0);
            hub.closed = true;
            std::mem::take(&mut hub.listeners)
        };
        for mailbox in mailboxes.into_values().flatten() {
            mailbox.change(|state| state.closed = true);
        }
    }

    fn all_mailboxes(&self) -> Vec<Arc<Mailbox>> {
        lock(&self.0).listeners.values().flatten().cloned().collect()
    }
}

impl fmt::Debug for WakeHub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WakeHub")
            .field("channels", &lock(&self.0).listeners.len())
            .finish_non_exhaustive()
    }
}

impl Mailbox {
    fn deliver(&self, wake: PendingWake) {
        self.change(|state| state.pending = state.pending.max(wake));
    }

    /// Changes the state, and wakes the waiting task after releasing the lock.
    fn change(&self, change: impl FnOnce(&mut MailboxState)) {
        let waiting_task = {
            let mut state = lock(&self.state);
            change(&mut state);
            state.waiting_task.take()
        };
        if let Some(waiting_task) = waiting_task {
            waiting_task.wake();
        }
    }
}

impl MailboxState {
    /// Takes the pending wake of this channel, if there is one. [`Closed`] after the last.
    fn take(&mut self, channel: &Channel) -> Result<Option<Wake>, Closed> {
        let text = match std::mem::take(&mut self.pending) {
            PendingWake::Reconnected => RECONNECTED,
            PendingWake::OwnChannel => channel.as_str(),
            PendingWake::Nothing if self.closed => return Err(Closed),
            PendingWake::Nothing => return Ok(None),
        };
        Ok(Some(Wake {
            channel: text.to_owned(),
        }))
    }
}

/// The receiving end of a channel. Pending wakes are merged, so a receiver that is never read costs nothing.
pub struct WakeReceiver {
    hub: WakeHub,
    channel: Channel,
    mailbox: Arc<Mailbox>,
}

impl WakeReceiver {
    /// Waits for the next wake. `None` means that the source has ended or the store was closed (CW-03).
    pub async fn recv(&mut self) -> Option<Wake> {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// The pending wake, or `Ok(None)`. [`Closed`] when the source has ended (CW-03).
    pub fn try_recv(&mut self) -> Result<Option<Wake>, Closed> {
        lock(&self.mailbox.state).take(&self.channel)
    }

    /// Waits for the next wake for at most `timeout`, then returns `Ok(None)`. [`Closed`] when the source has ended
    /// (CW-03).
    pub async fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Wake>, Closed> {
        let received = select(Box::pin(self.recv()), Box::pin(sleep(timeout))).await;
        match received {
            Either::Left((Some(wake), _)) => Ok(Some(wake)),
            Either::Left((None, _)) => Err(Closed),
            Either::Right(_) => Ok(None),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Wake>> {
        let mut state = lock(&self.mailbox.state);
        match state.take(&self.channel) {
            Ok(Some(wake)) => Poll::Ready(Some(wake)),
            Ok(None) => {
                state.waiting_task = Some(cx.waker().clone());
                Poll::Pending
            }
            Err(_) => Poll::Ready(None),
        }
    }
}

/// Yields the same wakes as [`recv`](WakeReceiver::recv), and ends with their source (CW-09).
impl futures_util::Stream for WakeReceiver {
    type Item = Wake;

    fn poll_next(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Wake>> {
        self.get_mut().poll(cx)
    }
}

impl Drop for WakeReceiver {
    fn drop(&mut self) {
        let mut hub = lock(&self.hub.0);
        if let Some(mailboxes) = hub.listeners.get_mut(&self.channel) {
            mailboxes.retain(|mailbox| !Arc::ptr_eq(mailbox, &self.mailbox));
            if mailboxes.is_empty() {
                hub.listeners.remove(&self.channel);
            }
        }
    }
}

impl fmt::Debug for WakeReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WakeReceiver")
            .field("channel", &self.channel)
            .finish_non_exhaustive()
    }
}

/// Ignores poisoning: the state is consistent at every moment.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(name: &str) -> Channel {
        Channel::new(name)
    }

    #[tokio::test]
    async fn cw_02_pending_wakes_of_a_channel_are_merged() {
        let hub = WakeHub::new();
        let mut a = hub.listen(channel("a"));
        let mut b = hub.listen(channel("b"));
        hub.wake(&channel("a"));
        hub.wake(&channel("a"));
        assert_eq!(a.recv().await, Some(Wake { channel: "a".into() }));
        assert_eq!(a.try_recv().unwrap(), None);
        assert_eq!(b.try_recv().unwrap(), None);
    }

    #[test]
    fn cw_01_a_receiver_ignores_wakes_that_came_before_it() {
        let hub = WakeHub::new();
        let mut early = hub.listen_after(channel("a"), 4);
        let mut late = hub.listen_after(channel("a"), 5);
        hub.wake_numbered(&channel("a"), 5);
        assert!(early.try_recv().unwrap().is_some() && late.try_recv().unwrap().is_none());
        hub.wake_numbered(&channel("a"), 6);
        assert!(early.try_recv().unwrap().is_some() && late.try_recv().unwrap().is_some());
        hub.wake(&channel("a"));
        assert!(early.try_recv().unwrap().is_some() && late.try_recv().unwrap().is_some());
    }

    #[tokio::test]
    async fn cw_03_the_end_differs_from_an_idle_source() {
        let hub = WakeHub::new();
        let mut receiver = hub.listen(channel("a"));
        assert_eq!(receiver.recv_timeout(Duration::ZERO).await.unwrap(), None);
        hub.wake(&channel("a"));
        hub.close();
        // The pending wake comes first.
        assert!(receiver.recv().await.is_some());
        assert_eq!(receiver.recv().await, None);
        assert!(matches!(receiver.try_recv(), Err(Closed)));
        assert!(matches!(receiver.recv_timeout(Duration::MAX).await, Err(Closed)));
        assert_eq!(hub.listen(channel("b")).recv().await, None);
    }

    #[tokio::test]
    async fn cw_03_lost_wakes_wake_every_receiver() {
        let hub = WakeHub::new();
        let mut receiver = hub.listen(channel("a"));
        hub.wake(&channel("a"));
        hub.wake_all();
        assert_eq!(receiver.recv().await.unwrap().channel, RECONNECTED);
        assert_eq!(receiver.try_recv().unwrap(), None);
    }

    #[tokio::test]
    async fn cw_03_a_waiting_receiver_is_woken() {
        let hub = WakeHub::new();
        let mut receiver = hub.listen(channel("a"));
        let waiting = tokio::spawn(async move { receiver.recv().await });
        tokio::task::yield_now().await;
        hub.wake(&channel("a"));
        assert!(waiting.await.unwrap().is_some());
        assert!(!hub.has_listeners());
    }

    #[test]
    fn cw_06_a_dropped_receiver_is_forgotten() {
        let hub = WakeHub::new();
        let one = hub.listen(channel("a"));
        let two = hub.listen(channel("a"));
        drop(one);
        assert!(hub.has_listeners_on(&channel("a")));
        drop(two);
        assert!(!hub.has_listeners_on(&channel("a")) && !hub.has_listeners());
    }
}
