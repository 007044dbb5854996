//! The handle through which an app starts and controls its mirror.
//!
//! A mirror is a background task that keeps the app's store in sync with one relay. The handle sends it settings
//! through one watch channel, and receives its status through another.

use std::{
    fmt, mem,
    pin::pin,
    sync::{Arc, PoisonError, Weak},
    time::Duration,
};

use esker_events_api::Indexes;
use esker_nostr::{EventId, Filter, Keys};
use tokio::{sync::watch, task::JoinSet, time::sleep};

use super::{
    Client,
    delivery::Deliveries,
    reconnection::ReconnectRequests,
    sets,
    settings::{ReplacedDownloads, Settings},
};
use crate::{Delivery, Direction, Error, Phase, Status, Synchronisation, connection::check_url, mode::Mode};

const DEFAULT_INTERVAL: Duration = Duration::from_hours(24);
const MIN_INTERVAL: Duration = Duration::from_mins(1);

/// The options of a [`ClientMirror`]. By default, it transfers nothing.
#[derive(Debug)]
#[must_use = "a mirror does nothing until you call `try_start`"]
pub struct ClientMirrorBuilder {
    synchronisation: Synchronisation<'static>,
    /// The store's choice of indexes, which is applied to each filter.
    indexes: Indexes,
    settings: Settings,
    name: String,
    interval: Duration,
}

/// Prepares a client's mirror with the relay, store, clock and keys of a synchronisation.
pub fn client_mirror(mut synchronisation: Synchronisation<'static>, indexes: Indexes) -> ClientMirrorBuilder {
    synchronisation.options.direction = Direction::Both;
    ClientMirrorBuilder {
        synchronisation,
        indexes,
        settings: Settings::default(),
        name: String::new(),
        interval: DEFAULT_INTERVAL,
    }
}

impl ClientMirrorBuilder {
    /// Adds filters for the events to download. The mirror also fetches the requests that delete them.
    pub fn download(mut self, filters: impl IntoIterator<Item = Filter>) -> Self {
        self.settings.downloads.extend(prepare(filters, &self.indexes));
        self
    }

    /// Adds filters for the events to upload. Name both authors and kinds, because the mirror publishes every
    /// stored event that matches.
    pub fn upload(mut self, filters: impl IntoIterator<Item = Filter>) -> Self {
        self.settings.uploads.extend(prepare(filters, &self.indexes));
        self
    }

    /// Authenticates with these keys when the relay sends a challenge (NIP-42).
    pub fn authenticating(mut self, keys: Keys) -> Self {
        self.synchronisation = self.synchronisation.authenticating(keys);
        self
    }

    /// Sets the interval between full comparisons, which find backdated events. The default is 24 hours, and
    /// the minimum is one minute. The interval continues across restarts.
    pub fn compare_every(mut self, interval: Duration) -> Self {
        self.interval = interval.max(MIN_INTERVAL);
        self
    }

    /// Gives the mirror its own checkpoint. Mirrors with the same relay, key and name overwrite each other's
    /// checkpoint, which loses no events but repeats downloads.
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Starts the mirror in a background task. The call returns at once, even without a network.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InvalidUrl`] unless the relay's URL is a well-formed `wss://` or `ws://` URL.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn try_start(self) -> Result<ClientMirror, Error> {
        check_url(&self.synchronisation.state.peer.url)?;

        let (settings, changes) = watch::channel(self.settings);
        let (reporter, status) = watch::channel(Status::default());
        let mut synchronisation = self.synchronisation.reporting_to(reporter.clone());
        synchronisation.state.peer.reconnect_requests = ReconnectRequests::new(changes.clone());
        let client = Client::new(synchronisation.observe_store(), self.name, self.interval, changes);
        let replaced_downloads = Arc::clone(&client.settings.replaced_downloads);
        let deliveries = Arc::clone(&client.deliveries);

        let reporter = Arc::new(reporter);
        let mut mirror = ClientMirror {
            settings,
            replaced_downloads,
            deliveries,
            indexes: self.indexes,
            status,
            reporter: Arc::downgrade(&reporter),
            task: JoinSet::new(),
        };
        mirror.task.spawn(async move {
            // This keeps the handle's weak reference alive for as long as the task runs.
            let _reporter = reporter;
            let closed = synchronisation.store.closed();
            tokio::select! {
                biased;
                () = closed => {}
                _ = Box::pin(synchronisation.follow_forever(Mode::Client(Box::new(client)))) => {}
            }
        });
        Ok(mirror)
    }
}

/// A background task that downloads some events from a relay, and uploads others.
///
/// The mirror reconnects after any failure, and shows the error in its [`status`](Self::status). It keeps a
/// checkpoint in the store, from which it resumes after a restart or a change of filters.
#[must_use = "dropping a mirror stops it"]
pub struct ClientMirror {
    settings: watch::Sender<Settings>,
    /// The download filters that were replaced since the task's last step, so that it notices every dropped filter.
    replaced_downloads: ReplacedDownloads,
    /// The calls of `wait_for_delivery` that are waiting.
    deliveries: Arc<Deliveries>,
    indexes: Indexes,
    status: watch::Receiver<Status>,
    /// The sender of `status`, for `change`. The reference is weak, so that the channel closes when the task ends.
    reporter: Weak<watch::Sender<Status>>,
    /// The mirror's only task. It is in a `JoinSet`, so that dropping the handle aborts it.
    task: JoinSet<()>,
}

impl ClientMirror {
    /// Replaces the download filters, and fetches the history of what they add. An empty list downloads
    /// nothing. Stored events stay in the store, and the unchanged filters are not interrupted.
    pub fn set_downloads(&self, filters: impl IntoIterator<Item = Filter>) {
        let filters = prepare(filters, &self.indexes);
        self.change(|settings| {
            if settings.downloads != filters {
                let mut replaced = self
                    .replaced_downloads
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                replaced.push(mem::replace(&mut settings.downloads, filters));
            }
        });
    }

    /// Replaces the upload filters. An empty list uploads nothing. Waiting events that no longer match are
    /// not sent, but a batch that is already on its way may still arrive.
    pub fn set_uploads(&self, filters: impl IntoIterator<Item = Filter>) {
        let filters = prepare(filters, &self.indexes);
        self.change(|settings| settings.uploads = filters);
    }

    /// Compares all events as soon as the mirror has caught up, without waiting for the interval.
    pub fn compare_now(&self) {
        self.change(|settings| settings.comparisons += 1);
    }

    /// Connects again at once, without waiting for the back-off. Call it when the network changes, or when the
    /// user asks for a refresh. An open connection is replaced too, because it may be dead.
    pub fn reconnect_now(&self) {
        self.change(|settings| settings.reconnections += 1);
    }

    /// Waits until each of these events has a result, and returns the results in the same order. Insert the
    /// events into the store first. Those without a result after `timeout` are [`Delivery::Pending`].
    ///
    /// An event that the relay has refused before, or accepted before this mirror started, is sent again to get
    /// an answer. This method is cancel safe.
    pub async fn wait_for_delivery(
        &self,
        ids: impl IntoIterator<Item = EventId>,
        timeout: Duration,
    ) -> Vec<Delivery> {
        let receivers = self.deliveries.watch(&ids.into_iter().collect::<Vec<_>>());
        let mut timed_out = pin!(sleep(timeout));

        let mut results = Vec::new();
        for receiver in receivers {
            results.push(tokio::select! {
                biased;
                result = receiver => result.unwrap_or(Delivery::Pending),
                () = &mut timed_out => Delivery::Pending,
                () = self.settings.closed() => Delivery::Pending,
            });
        }
        results
    }

    /// Edits the settings, and sets the status back to `CatchingUp` if the edit outdates it. Both happen under the
    /// status channel's lock, so that `CaughtUp` never refers to older settings. Does nothing if the task has ended.
    fn change(&self, edit: impl FnOnce(&mut Settings)) {
        let Some(reporter) = self.reporter.upgrade() else {
            return;
        };
        reporter.send_if_modified(|status| {
            let mut reconnects = false;
            let has_changed = self.settings.send_if_modified(|settings| {
                let before = settings.clone();
                edit(settings);
                reconnects = settings.reconnections != before.reconnections;
                *settings != before
            });

            // Any change ends "caught up", but only a reconnection ends an interruption.
            let is_outdated = match status.phase {
                Phase::CatchingUp => false,
                Phase::CaughtUp => has_changed,
                Phase::Interrupted(_) => reconnects,
            };
            if is_outdated {
                status.phase = Phase::CatchingUp;
            }
            is_outdated
        });
    }

    /// Returns the latest status. It may not yet count an event that was just inserted, so use
    /// [`wait_for_delivery`](Self::wait_for_delivery) to learn whether one was sent.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Waits until the status changes, and returns the latest one. Returns `None` once the task has ended,
    /// as it does when the store closes. This method is cancel safe.
    pub async fn next_status(&mut self) -> Option<Status> {
        self.status.changed().await.ok()?;
        Some(self.status.borrow_and_update().clone())
    }

    /// Stops the mirror, and waits for its task to end. Unsent events stay in the store, where the next
    /// mirror finds them.
    pub async fn stop(mut self) {
        self.task.shutdown().await;
    }
}

impl fmt::Debug for ClientMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientMirror")
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

/// Adapts filters to the store's indexes, and normalises them so that equivalent ones compare equal. It leaves out the
/// filters that match nothing, because a relay may read an empty list as no condition.
fn prepare(filters: impl IntoIterator<Item = Filter>, indexes: &Indexes) -> Vec<Filter> {
    filters
        .into_iter()
        .map(|filter| sets::normalise(indexes.apply(filter)))
        .filter(|filter| !filter.matches_nothing())
        .collect()
}
