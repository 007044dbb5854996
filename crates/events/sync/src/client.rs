//! The parts in which a client's mirror differs from a relay's (SYNC-*).
//!
//! Both take the same steps, but plan different tasks. A relay's mirror goes through all events after every
//! gap. A client is interrupted all the time and changes its filters, so it asks only for what its
//! `checkpoint` lacks.

mod checkpoint;
mod deletions;
pub(crate) mod handle;
mod planning;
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
use crate::{
    Direction, Error, Failure, Seen, Synchronisation, catch_up::Purpose, following::Following,
    subscription::Subscription,
};

/// The most short connections in a row on which refused work is retried. It may be why the relay hangs up.
const MAX_HASTY_RETRIES: u32 = 3;

/// The lists of download filters that the app has replaced since the last step. The channel of the settings
/// keeps only the latest list, which hides a filter that was dropped and added again.
type ReplacedDownloads = Arc<Mutex<Vec<Vec<Filter>>>>;

/// The options that an app can change while its mirror runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Settings {
    downloads: Vec<Filter>,
    uploads: Vec<Filter>,
    /// The number of full comparisons that the app has asked for.
    comparisons: u64,
}

/// The state of a client's mirror. Its download filters are the synchronisation's own filters.
pub(crate) struct Client {
    pub(crate) name: String,
    interval: Duration,
    settings: watch::Receiver<Settings>,
    replaced_downloads: ReplacedDownloads,
    /// The connections since the last one that lasted.
    pub(crate) short_connections: u32,
    /// The time from which the mirror sees all deletion requests for its filters.
    listening_since: Option<i64>,
    /// The authors of the deletion requests that were discarded because they deleted nothing.
    discarded_authors: Seen,
    uploads: Vec<Filter>,
    comparisons: u64,
    has_search: bool,
    /// The filter of the subscription for deletion requests, and the relay's reason for refusing it.
    pub(crate) deletion_filter: Option<Filter>,
    pub(crate) deletion_refusal: Option<String>,
    pub(crate) checkpoint: Checkpoint,
    /// The position in the log, and the number of delivered events, in the last saved sync position.
    pub(crate) saved_position: Option<String>,
    pub(crate) saved_deliveries: u64,
}

impl Client {
    fn new(name: String, interval: Duration, settings: watch::Receiver<Settings>) -> Self {
        Self {
            name,
            interval,
            settings,
            replaced_downloads: Arc::default(),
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

    /// Prepares the subscriptions for some download filters and their deletions.
    fn subscribe_to(&mut self, downloads: &[Filter]) -> Subscription {
        if self.deletion_refusal.take().is_some() {
            self.checkpoint.unchecked = Some((0, i64::MAX));
        }
        self.listening_since = None;
        self.deletion_filter = deletions::requests_for(downloads);
        Subscription::new(self.deletion_filter.iter().chain(downloads).cloned().collect())
    }

    /// The reasons why events may be missing that no comparison can remove.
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

/// Returns when the app has changed the settings. This is cancel safe.
pub(crate) async fn settings_changed(client: Option<&Client>) {
    // Waiting on a clone leaves the change unseen, so that the next step applies it.
    if let Some(client) = client
        && client.settings.clone().changed().await.is_ok()
    {
        return;
    }
    pending::<()>().await;
}

impl Synchronisation<'_> {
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

    /// Tries again what the relay has refused on earlier connections, since its rules may have changed.
    pub(crate) fn retry_refused(&mut self) {
        let Some(client) = &mut self.client else { return };
        client.short_connections = client.short_connections.saturating_add(1);
        if client.short_connections > MAX_HASTY_RETRIES {
            return;
        }

        if client.deletion_refusal.is_some() {
            self.subscription = client.subscribe_to(&self.filters);
        }
        for id in self.uploads_to_retry() {
            self.outbox.add(id);
        }
    }

    /// Puts changed settings into force.
    pub(crate) async fn follow_settings(&mut self) -> Result<(), Failure> {
        if !self.has_new_settings() {
            return Ok(());
        }
        let position = self.following.as_ref().and_then(Following::position);
        self.apply_settings(position).await?;

        if self.peer.session.is_some() {
            // This closes the old subscriptions, even if no request follows.
            self.peer.send(Vec::new()).await?;
        }
        Ok(())
    }

    /// Adapts the tasks, the subscriptions and the log reader to the settings. The checkpoint's uploads
    /// are complete up to `position`.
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
        if mem::replace(&mut client.comparisons, settings.comparisons) != settings.comparisons {
            client.checkpoint.compared_at = None;
        }

        // Matching ignores a search, so such a filter would upload far more than it says.
        client.has_search = false;
        for filters in [&mut settings.downloads, &mut settings.uploads] {
            client.has_search |= filters.iter().any(|filter| filter.search.is_some());
            filters.retain(|filter| filter.search.is_none());
        }

        client.uploads = settings.uploads;
        let followed = [client.uploads.as_slice(), &settings.downloads].concat();
        if followed.is_empty() {
            following.ignore_log();
        } else {
            following.follow_log(&self.store, position, &followed);
        }

        for downloads in replaced.iter().chain([&settings.downloads]) {
            client.checkpoint.forget_dropped(downloads);
        }
        let has_new_downloads = !replaced.is_empty() || self.filters != settings.downloads;
        if has_new_downloads {
            self.filters = settings.downloads;
            self.subscription = client.subscribe_to(&self.filters);
            self.peer.unsubscribe();
        }

        self.cancel_unwanted_tasks();
        self.plan_uploads();
        // Other downloads are planned when their subscriptions are open.
        if has_new_downloads && self.filters.is_empty() && self.peer.session.is_some() {
            self.plan_downloads();
        }
        Ok(())
    }

    /// Narrows the unfinished tasks to the current filters, and takes the rest out of the checkpoint.
    fn cancel_unwanted_tasks(&mut self) {
        self.restart_task();
        let Some(client) = &mut self.client else { return };

        for task in mem::take(&mut self.catch_up.tasks) {
            let is_upload = task.direction == Direction::Up;
            let wanted = if is_upload { &client.uploads } else { &self.filters };
            let is_wanted = match task.purpose {
                Purpose::Deletions => !wanted.is_empty(),
                Purpose::Events | Purpose::DeletionLookup { .. } => {
                    sets::difference(&task.filter, wanted).is_empty()
                }
            };
            if is_wanted {
                self.catch_up.tasks.push(task);
                continue;
            }

            if is_upload {
                client.checkpoint.restrict_uploads(wanted);
            } else {
                client.checkpoint.restrict_downloads(wanted);
            }
            let pieces = sets::restrict(&task.filter, wanted);
            self.catch_up
                .tasks
                .extend(pieces.into_iter().map(|piece| task.with(piece)));
        }
    }
}
