//! The state of a mirror that an app controls, and how it follows the app's changes of its filters (SYNC-*).
//!
//! A *mirror* is a `Synchronisation` that keeps the local store in sync with one remote relay (`self.peer`). It runs a
//! loop of short *steps*, and has three sources of work:
//!
//! - `self.subscription` receives the relay's new events. A *gap* is a time without a subscription.
//! - `self.following` reads the store's change log, and finds the new events to upload.
//! - `self.catch_up` transfers older events. It has a stack of *tasks*, each a filter with a range of time. The last
//!   task is the current one.
//!
//! A mirror that a relay runs goes through all events after every gap. An app's mirror, a *client*, is interrupted all
//! the time and changes its filters, so it asks only for what its *checkpoint* lacks. The checkpoint lists the filters
//! that are transferred or have a task. A *full comparison* goes through all events again.
//!
//! Deletion requests (NIP-09) do not match the filters of the events that they delete. So a client has one more
//! subscription for new requests, and has tasks that *look up* older ones.

mod checkpoint;
mod deletions;
pub(crate) mod delivery;
pub(crate) mod handle;
mod planning;
pub(crate) mod reconnection;
pub(crate) mod sets;

use std::{
    future::pending,
    mem,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use esker_events_api::LogPosition;
use esker_nostr::Filter;
use tokio::sync::watch;

pub(crate) use self::checkpoint::Checkpoint;
use self::delivery::Deliveries;
use crate::{
    Direction, Error, Failure, Seen, Synchronisation,
    catch_up::{Purpose, Task},
    following::Following,
};

/// The most consecutive short connections on which refused work is retried. That work may be why the relay hangs
/// up.
const MAX_HASTY_RETRIES: u32 = 3;

/// The lists of download filters that the app has replaced since the last step. The channel of the settings
/// keeps only the latest list, which hides a filter that was dropped and added again.
type ReplacedDownloads = Arc<Mutex<Vec<Vec<Filter>>>>;

/// The options that an app can change while its mirror runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Settings {
    downloads: Vec<Filter>,
    uploads: Vec<Filter>,
    /// The numbers of full comparisons and of new connections that the app has asked for.
    comparisons: u64,
    reconnections: u64,
}

/// The state of a client's mirror. Its download filters are the synchronisation's own filters.
pub(crate) struct Client {
    /// The name that distinguishes this mirror's saved checkpoint.
    pub(crate) name: String,
    /// The time between full comparisons.
    interval: Duration,
    settings: watch::Receiver<Settings>,
    replaced_downloads: ReplacedDownloads,
    /// The app's calls that wait for a *delivery*: the relay's answer to an uploaded event.
    deliveries: Arc<Deliveries>,
    /// The download filters that the subscriptions were last changed to.
    pub(crate) subscribed: Vec<Filter>,
    /// True if the subscriptions or the checkpoint may lag behind the download filters.
    has_new_downloads: bool,
    /// The number of connections since the last one that stayed open for long (see `MAX_HASTY_RETRIES`).
    pub(crate) short_connections: u32,
    /// The time from which the mirror sees all deletion requests for its filters.
    listening_since: Option<i64>,
    /// The authors of the deletion requests that were discarded because they deleted nothing. If an event of such an
    /// author is stored later, its deletion requests are looked up.
    discarded_authors: Seen,
    /// The upload filters that are in force.
    uploads: Vec<Filter>,
    /// The value of [`Settings::comparisons`] when the settings were last applied.
    comparisons: u64,
    /// True if a filter was ignored because it has a search.
    has_search: bool,
    /// The filter of the subscription for deletion requests.
    pub(crate) deletion_filter: Option<Filter>,
    /// The relay's reason, if it has refused that subscription.
    pub(crate) deletion_refusal: Option<String>,
    pub(crate) checkpoint: Checkpoint,
    /// The position in the change log when the mirror last saved its state.
    pub(crate) saved_position: Option<String>,
    /// The number of delivered events when the mirror last saved its state.
    pub(crate) saved_deliveries: u64,
}

impl Client {
    fn new(name: String, interval: Duration, settings: watch::Receiver<Settings>) -> Self {
        Self {
            name,
            interval,
            settings,
            replaced_downloads: Arc::default(),
            deliveries: Arc::default(),
            subscribed: Vec::new(),
            has_new_downloads: false,
            short_connections: 0,
            listening_since: None,
            discarded_authors: Seen::default(),
            uploads: Vec::new(),
            comparisons: 0,
            has_search: false,
            deletion_filter: None,
            deletion_refusal: None,
            checkpoint: Checkpoint::default(),
            saved_position: None,
            saved_deliveries: 0,
        }
    }

    /// Records `downloads` as subscribed, and returns the filters to subscribe to: `downloads`, and the filter for
    /// their deletion requests unless the relay has refused it.
    fn subscribe_to(&mut self, downloads: &[Filter]) -> Vec<Filter> {
        let deletion_filter = deletions::requests_for(downloads);
        if deletion_filter != self.deletion_filter {
            if self.deletion_refusal.take().is_some() {
                // Deletions may have been missed during the refusal, so they are looked up for events of all dates.
                self.checkpoint.unchecked = Some((0, i64::MAX));
            }
            self.listening_since = None;
            self.deletion_filter = deletion_filter;
        }
        self.subscribed = downloads.to_vec();

        let deletions = self.deletion_filter.iter();
        let accepted = deletions.filter(|_| self.deletion_refusal.is_none());
        accepted.chain(downloads).cloned().collect()
    }

    /// Returns messages for the app about why the store may be incomplete, even after a full comparison.
    pub(crate) fn possible_gaps(&self) -> impl Iterator<Item = String> {
        let search = self
            .has_search
            .then(|| "a filter with a search cannot be mirrored, and is ignored".to_owned());
        let deletions = self.deletion_refusal.iter().map(|reason| {
            format!("the relay refuses a subscription for deletions, so they arrive late ({reason})")
        });
        deletions.chain(search)
    }
}

/// Returns when the app has changed the settings, or has begun to wait for a delivery. This is cancel safe.
/// Without a client, it never returns.
pub(crate) async fn called_by_app(client: Option<&Client>) {
    let Some(client) = client else {
        return pending().await;
    };

    // Waiting on a clone leaves the change unseen, so that the next step applies it.
    let mut settings = client.settings.clone();
    tokio::select! {
        Ok(()) = settings.changed() => {}
        () = client.deliveries.news.notified() => {}
    }
}

impl Synchronisation<'_> {
    /// The filters of the events to upload. Only a client has separate ones for each direction.
    pub(crate) fn upload_filters(&self) -> &[Filter] {
        self.client
            .as_ref()
            .map_or(&self.filters, |client| &client.uploads)
    }

    /// Returns `true` if the app has changed settings that are not in force yet.
    pub(crate) fn has_new_settings(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|client| client.settings.has_changed().unwrap_or(false))
    }

    /// Returns `true` if the download filters have changed, and the subscriptions have yet to follow.
    pub(crate) fn has_new_downloads(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|client| client.has_new_downloads)
    }

    /// Counts a new connection, and retries what the relay has refused on earlier ones, since its rules may have
    /// changed: the subscription for deletion requests, and uploads.
    pub(crate) fn retry_refused(&mut self) {
        let Some(client) = &mut self.client else { return };
        client.short_connections = client.short_connections.saturating_add(1);
        if client.short_connections > MAX_HASTY_RETRIES {
            return;
        }

        if client.deletion_refusal.is_some() {
            // `subscribe_to` then takes the deletion filter for a new one, and clears the refusal.
            client.deletion_filter = None;
            client.has_new_downloads = true;
        }
        for id in self.uploads_to_retry() {
            self.outbox.add(id);
        }
    }

    /// Applies the app's changed settings, and brings the subscriptions in line with the download filters.
    pub(crate) async fn follow_settings(&mut self) -> Result<(), Failure> {
        let has_new_settings = self.has_new_settings();
        if has_new_settings {
            let position = self.following.as_ref().and_then(Following::position);
            self.apply_settings(position).await?;
        }

        // Act on the answer or the timeout of the probe, which tests whether the relay supports NIP-77.
        self.follow_probe();
        self.change_subscriptions();

        let has_closed = self.close_outdated_subscriptions();
        if (has_new_settings || has_closed) && self.peer.session.is_some() {
            // The peer queues the messages that close requests. An empty send flushes them.
            self.peer.send(Vec::new()).await?;
        }
        Ok(())
    }

    /// Begins to adapt the subscriptions to new download filters. It does nothing while the previous change is under
    /// way, or while other work has its turn after that change (SYNC-11).
    fn change_subscriptions(&mut self) {
        if !self.has_new_downloads() {
            return;
        }
        let has_other_work = self.has_due_step();
        let may_change = self.subscription.may_change(has_other_work);
        let Some(client) = self.client.as_mut().filter(|_| may_change) else {
            return;
        };

        client.has_new_downloads = false;
        self.subscription.change(client.subscribe_to(&self.filters));
        // Without a connection, there is nothing to plan yet.
        if self.peer.session.is_none() {
            return;
        }

        // Plan the download of a new filter's older events only once its subscription is open, so that no event falls
        // between the two. If the relay refuses subscriptions, plan it at once. The mirror then polls for new events,
        // and the next poll covers the time in between.
        self.close_gap_if_subscribed();
        if self.subscription.refusal.is_some() {
            self.plan_added_downloads();
        }
    }

    /// Adapts the tasks and the log reader to the app's latest settings.
    ///
    /// The reader continues at `position`, up to which the change log has been searched for uploads. `None` stands for
    /// the end of the log.
    pub(crate) async fn apply_settings(&mut self, position: Option<LogPosition>) -> Result<(), Error> {
        let position = match position {
            Some(position) => position,
            None => self.store.log().end().await?,
        };
        let (Some(client), Some(following)) = (&mut self.client, &mut self.following) else {
            return Ok(());
        };

        let (mut settings, replaced) = {
            let settings = client.settings.borrow_and_update();
            let mut replaced = client
                .replaced_downloads
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            (settings.clone(), mem::take(&mut *replaced))
        };

        let reconnects = self.peer.reconnect_requests.take();
        if reconnects {
            client.short_connections = 0;
        }
        // The app has asked for a full comparison, and `None` makes one due.
        if mem::replace(&mut client.comparisons, settings.comparisons) != settings.comparisons {
            client.checkpoint.compared_at = None;
        }

        // Drop the filters with a search. Local matching ignores the search, so they would upload far too much.
        client.has_search = false;
        for filters in [&mut settings.downloads, &mut settings.uploads] {
            client.has_search |= filters.iter().any(|filter| filter.search.is_some());
            filters.retain(|filter| filter.search.is_none());
        }

        client.uploads = settings.uploads;
        // The log reader also gets the download filters. It thus notices matching events that did not come from this
        // relay, whose deletion requests must be looked up.
        let followed = [client.uploads.as_slice(), &settings.downloads].concat();
        if followed.is_empty() {
            following.ignore_log();
        } else {
            following.follow_log(&self.store, position, &followed);
        }

        // A filter that the app has dropped, even briefly, leaves the checkpoint. The app may have deleted its events.
        for downloads in replaced.iter().chain([&settings.downloads]) {
            client.checkpoint.forget_dropped(downloads);
        }
        if !replaced.is_empty() || self.filters != settings.downloads {
            self.filters = settings.downloads;
            client.has_new_downloads = true;
        }
        // The end of a catch-up saves the checkpoint, which may have changed even if no task follows.
        self.is_catching_up = true;

        if reconnects {
            self.reconnect();
        }
        self.cancel_unwanted_tasks();
        self.plan_added_uploads();
        Ok(())
    }

    /// Narrows each task that reaches beyond the current filters, and takes the cancelled part out of the checkpoint.
    /// The tasks that are still wanted in full keep their progress.
    pub(crate) fn cancel_unwanted_tasks(&mut self) {
        // If the current task is about to change, discard its work in progress.
        if self
            .catch_up
            .tasks
            .last()
            .is_some_and(|task| !self.is_wanted(task))
        {
            self.restart_task();
        }

        for task in mem::take(&mut self.catch_up.tasks) {
            let is_wanted = self.is_wanted(&task);
            let Some(client) = self.client.as_mut().filter(|_| !is_wanted) else {
                self.catch_up.tasks.push(task);
                continue;
            };

            // A task's origin is the app's filter that it serves.
            let origin = task.origin.as_deref();
            let wanted = if task.direction == Direction::Up {
                client.checkpoint.restrict_uploads(&client.uploads, origin);
                &client.uploads
            } else {
                client.checkpoint.restrict_downloads(&self.filters, origin);
                client.has_new_downloads = true;
                &self.filters
            };
            let pieces = sets::restrict(&task.filter, wanted);
            self.catch_up
                .tasks
                .extend(pieces.into_iter().map(|piece| task.with(piece)));
        }
    }

    /// Returns `true` if the current filters still ask for all events of a task.
    fn is_wanted(&self, task: &Task) -> bool {
        let wanted = if task.direction == Direction::Up {
            self.upload_filters()
        } else {
            &self.filters
        };
        let is_covered = |filter: &Filter| sets::difference(filter, wanted).is_empty();
        match task.purpose {
            // A task that reads deletion requests cannot be compared with the filters, so it stays while any is left.
            Purpose::Deletions => !wanted.is_empty(),
            // The task of a filter with a limit changes its own filter as it progresses. So a task is also wanted if
            // its origin, the app's filter that it serves, is covered.
            Purpose::Events | Purpose::DeletionLookup { .. } => {
                is_covered(&task.filter) || task.origin.as_deref().is_some_and(is_covered)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;
    use esker_testing::relay::{Script, ScriptedRelay};

    use super::{reconnection::ReconnectRequests, *};
    use crate::{Connection, Phase, Status};

    /// The app may call at any moment, also between the step that applies its settings and the next status.
    #[tokio::test]
    async fn sync_02_a_status_from_before_a_call_of_the_app_is_not_published() {
        for pending in ["nothing", "filters", "subscriptions", "reconnection"] {
            let relay = ScriptedRelay::new(Script::default());
            let connection = Connection::open_on("ws://scripted.test", relay.dial())
                .await
                .unwrap();
            let store = Arc::new(MemoryStore::open(Options::default()));
            let (settings, changes) = watch::channel(Settings::default());
            let (reporter, status) = watch::channel(Status::default());
            let mut mirror = Synchronisation::new(connection, store, Direction::Both).reporting_to(reporter);
            mirror.peer.reconnect_requests = ReconnectRequests::new(changes.clone());
            let mut client = Client::new(String::new(), Duration::MAX, changes);

            match pending {
                "filters" => settings.send_modify(|settings| settings.downloads.push(Filter::default())),
                "subscriptions" => client.has_new_downloads = true,
                "reconnection" => {
                    mirror.status.phase = Phase::Interrupted("offline".into());
                    settings.send_modify(|settings| settings.reconnections += 1);
                }
                _ => {}
            }
            mirror.client = Some(Box::new(client));
            mirror.publish_status();

            let expected = if pending == "nothing" {
                Phase::CaughtUp
            } else {
                Phase::CatchingUp
            };
            assert_eq!(status.borrow().phase, expected, "{pending}");
        }
    }
}
