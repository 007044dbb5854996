//! Wakes after a commit: of this process at once, of other processes through notifications (CW-05, CW-06).
//!
//! One task sends the notifications, and pauses after each. Wakes that gather during a pause share the next one. The
//! pause grows with the rate of commits, but a wake of a channel that was quiet ends a long pause.

use std::{
    collections::BTreeSet,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::{Channel, WakeHub};
use futures_util::future::join;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_postgres::types::Type;
use tokio_util::sync::CancellationToken;

use crate::{connections::Connections, stats::Counters};

/// The shortest pause after a notification. Without a pause, frequent commits would each cause a notification, which
/// costs as much as the commit.
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// A pause lasts one [`MIN_PAUSE`] for every this many commits that the notification before it covered, up to
/// [`MAX_PAUSE`]. Pauses therefore grow from about 2,000 commits a second on.
const COMMITS_PER_STEP: u32 = 2;
const MAX_PAUSE: Duration = Duration::from_millis(10);

/// Notifies other processes, in a transaction of its own that need not be flushed: a wake is a hint.
/// `$1` has the channels, and `$2` the handle's origin.
const NOTIFY: &str = "SELECT set_config('synchronous_commit', 'off', true), pg_notify(channel, $2) \
    FROM unnest($1) AS channel";

/// Payloads of applications do not have this by chance.
const ORIGIN_PREFIX: &str = "esker wakes ";

/// The wakes of one handle.
pub(crate) struct Wakes {
    /// The listeners of this process.
    pub(crate) hub: WakeHub,
    /// The *origin*: the random payload of this handle's notifications, by which it recognises and ignores them. It is
    /// not drawn from the database, so that a role that may only read can open a handle.
    pub(crate) origin: String,
    connections: Connections,
    stats: Arc<Counters>,
    unsent: Mutex<UnsentWakes>,
    wake_added: Notify,
    /// Held while a notification is sent, so that closing the handle waits for it.
    sending: tokio::sync::Mutex<()>,
    /// Ends a long pause.
    quiet_channel_woken: Notify,
}

/// The wakes that other processes have not been notified of yet.
#[derive(Default)]
struct UnsentWakes {
    channels: BTreeSet<Channel>,
    /// The number of commits since the last notification.
    commits: u32,
    /// The channels of the last notification. All others are *quiet*.
    busy_channels: BTreeSet<Channel>,
}

impl UnsentWakes {
    /// Adds the wakes of a commit. Returns `true` if one of the channels is quiet, and so should not wait for a long
    /// pause.
    fn add(&mut self, channels: impl IntoIterator<Item = Channel>) -> bool {
        self.commits = self.commits.saturating_add(1);
        let mut has_quiet_channel = false;
        for channel in channels {
            has_quiet_channel |= !self.busy_channels.contains(&channel);
            self.channels.insert(channel);
        }
        has_quiet_channel
    }

    /// The channels of the next notification, and the pause after it.
    fn take(&mut self) -> (BTreeSet<Channel>, Duration) {
        self.busy_channels = mem::take(&mut self.channels);
        let pause = MIN_PAUSE * (mem::take(&mut self.commits) / COMMITS_PER_STEP);
        (self.busy_channels.clone(), pause.clamp(MIN_PAUSE, MAX_PAUSE))
    }
}

impl Wakes {
    pub(crate) fn new(connections: Connections, stats: Arc<Counters>) -> Self {
        Self {
            hub: WakeHub::new(),
            origin: format!("{ORIGIN_PREFIX}{:032x}", fastrand::u128(..)),
            connections,
            stats,
            unsent: Mutex::default(),
            wake_added: Notify::new(),
            sending: tokio::sync::Mutex::default(),
            quiet_channel_woken: Notify::new(),
        }
    }

    pub(crate) fn wake(&self, channels: impl IntoIterator<Item = Channel>) {
        self.wake_others(channels.into_iter().inspect(|channel| {
            self.hub.wake(channel);
        }));
    }

    /// Wakes the channels' listeners in other processes only.
    pub(crate) fn wake_others(&self, channels: impl IntoIterator<Item = Channel>) {
        if self.unsent().add(channels) {
            self.quiet_channel_woken.notify_one();
        }
        self.wake_added.notify_one();
    }

    /// Notifies other processes until the handle ends. Wakes that gather meanwhile share the next notification, and closing the handle
    /// sends the rest.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        while stop
            .run_until_cancelled(self.wake_added.notified())
            .await
            .is_some()
        {
            let pause = self.send().await;
            // The pause lasts at least `MIN_PAUSE`. A quiet channel's wake ends the rest of it.
            let pause = join(
                sleep(MIN_PAUSE),
                timeout(pause, self.quiet_channel_woken.notified()),
            );
            stop.run_until_cancelled(pause).await;
        }
    }

    /// Notifies other processes of the wakes so far. Returns the pause that should follow.
    pub(crate) async fn send(&self) -> Duration {
        let _sending = self.sending.lock().await;
        let (channels, pause) = self.unsent().take();
        if channels.is_empty() {
            return pause;
        }

        let names: Vec<String> = channels
            .iter()
            .map(|channel| self.connections.channel_name(channel))
            .collect();
        self.stats.notifications.increment();

        let sent = self
            .connections
            .write(NOTIFY, &[(&names, Type::TEXT_ARRAY), (&self.origin, Type::TEXT)])
            .await;
        if let Err(error) = sent {
            tracing::warn!(
                %error,
                "cannot wake other processes; they will see the change at their next safety poll"
            );
        }
        pause
    }

    /// Ignores poisoning, because a panic cannot leave the set half changed.
    fn unsent(&self) -> MutexGuard<'_, UnsentWakes> {
        self.unsent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns `true` if a payload could be the origin of some handle.
pub(crate) fn is_origin(payload: &str) -> bool {
    // An origin ends with 32 hexadecimal digits.
    payload.len() == ORIGIN_PREFIX.len() + 32 && payload.starts_with(ORIGIN_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::{Channel, MAX_PAUSE, MIN_PAUSE, UnsentWakes};

    #[test]
    fn cw_05_only_the_wakes_of_a_busy_channel_wait_for_a_long_pause() {
        let mut unsent = UnsentWakes::default();
        assert!(unsent.add([Channel::new("busy")]));
        assert_eq!(unsent.take().1, MIN_PAUSE);
        for _ in 0..100 {
            assert!(!unsent.add([Channel::new("busy")]));
        }
        assert_eq!(unsent.take().1, MAX_PAUSE);
        assert!(unsent.add([Channel::new("quiet")]));
        assert_eq!(unsent.take(), ([Channel::new("quiet")].into(), MIN_PAUSE));
    }
}
