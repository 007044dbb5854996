//! The state of a mirror that an app controls, and how it follows the app's changes of its filters (SYNC-*).
//!
//! A client is interrupted all the time and changes its filters, so it asks only for what its [`Coverage`] lacks.
//!
//! A change of the download filters takes effect in three stages:
//!
//! 1. `apply_settings` puts them into [`State::filters`], and cuts the unfinished tasks down to them.
//! 2. `change_subscriptions` puts them into `subscribed`, once the previous change is complete.
//! 3. When their subscriptions are open, `planning.rs` adds tasks for their history, and records them in the coverage.
//!
//! Deletion requests (NIP-09) do not match the filters of the events that they delete. So a client has one more
//! subscription for new requests, and has tasks that look up older ones.

mod coverage;
mod deletions;
pub(crate) mod delivery;
pub(crate) mod handle;
mod planning;
pub(crate) mod reconnection;
mod scheduling;
pub(crate) mod sets;
mod settings;

use std::{sync::Arc, time::Duration};

use esker_events_api::{Clock, EventStore, LogPosition};
use esker_nostr::Filter;
use tokio::sync::watch;

pub(crate) use self::coverage::Coverage;
use self::{
    deletions::DeletionWatch,
    delivery::Deliveries,
    settings::{Settings, SettingsReceiver, SettingsUpdate},
};
use crate::{
    Error, Failure, following::Following, state::State, subscription::POLLED, sync_position::LastSave,
};

/// The most consecutive short connections on which refused work is retried. That work may be why the relay hangs
/// up.
const MAX_HASTY_RETRIES: u32 = 3;

/// The state of a client's mirror. Its download filters are [`State::filters`].
pub(crate) struct Client {
    /// The name that distinguishes this mirror's saved position.
    pub(crate) name: String,
    comparison_interval: Duration,
    settings: SettingsReceiver,
    /// The app's calls that wait for a [`Delivery`](crate::Delivery).
    deliveries: Arc<Deliveries>,

    /// The upload filters that are in force.
    pub(crate) uploads: Vec<Filter>,
    /// The download filters that the subscriptions were last changed to.
    pub(crate) subscribed: Vec<Filter>,
    /// True if the subscriptions or the coverage may lag behind the download filters.
    pub(crate) has_new_downloads: bool,
    has_ignored_search: bool,
    pub(crate) deletions: DeletionWatch,
    /// The number of connections since the last one that stayed open for long (see `MAX_HASTY_RETRIES`).
    pub(crate) short_connections: u32,

    pub(crate) following: Following,
    /// True if the store was restored or has failed over, so that a full comparison is yet to be planned.
    pub(crate) has_lost_log_position: bool,
    pub(crate) coverage: Coverage,
    pub(crate) last_save: LastSave,
}

impl Client {
    fn new(
        following: Following,
        name: String,
        comparison_interval: Duration,
        settings: watch::Receiver<Settings>,
    ) -> Self {
        Self {
            name,
            comparison_interval,
            settings: SettingsReceiver::new(settings),
            deliveries: Arc::default(),
            uploads: Vec::new(),
            subscribed: Vec::new(),
            has_new_downloads: false,
            has_ignored_search: false,
            deletions: DeletionWatch::default(),
            short_connections: 0,
            following,
            has_lost_log_position: false,
            coverage: Coverage::default(),
            last_save: LastSave::default(),
        }
    }

    /// Records `downloads` as subscribed, and returns the filters to subscribe to: `downloads`, and the filter for
    /// their deletion requests unless the relay has refused it.
    fn record_subscribed(&mut self, downloads: &[Filter]) -> Vec<Filter> {
        self.watch_deletions_of(downloads);
        self.subscribed = downloads.to_vec();
        let deletions = self.deletions.unrefused_filter();
        deletions.into_iter().chain(downloads).cloned().collect()
    }

    /// Returns messages for the app about why the store may be incomplete, even after a full comparison.
    pub(crate) fn possible_gaps(&self, state: &State) -> Vec<String> {
        let polling = state.subscription.refusal().into_iter().map(|reason| {
            let is_repeated = state
                .catch_up
                .possible_gaps
                .iter()
                .any(|gap| gap.ends_with(reason));
            if is_repeated {
                POLLED.to_owned()
            } else {
                format!("{POLLED} ({reason})")
            }
        });
        let search = self
            .has_ignored_search
            .then(|| "a filter with a search cannot be mirrored, and is ignored".to_owned());
        let deletions = self.deletions.refusal.iter().map(|reason| {
            format!("the relay refuses a subscription for deletions, so they arrive late ({reason})")
        });
        polling.chain(deletions).chain(search).collect()
    }

    /// Waits until the store has news, or the app changes the settings or awaits a delivery. This is cancel safe.
    pub(crate) async fn wait(&mut self, has_free_slots: bool) {
        // Waiting on a clone leaves the change unseen, so that the next step applies it.
        let mut settings = self.settings.latest.clone();
        tokio::select! {
            () = self.following.wait(has_free_slots) => {}
            Ok(()) = settings.changed() => {}
            () = self.deliveries.new_call.notified() => {}
        }
    }

    /// Returns `true` if the app has changed settings that are not in force yet.
    pub(crate) fn has_new_settings(&self) -> bool {
        self.settings.latest.has_changed().unwrap_or(false)
    }

    /// Counts a new connection, and retries what the relay has refused on earlier ones, since its rules may have
    /// changed: the subscription for deletion requests, and uploads.
    pub(crate) fn retry_refused(&mut self, state: &mut State) {
        self.short_connections = self.short_connections.saturating_add(1);
        if self.short_connections > MAX_HASTY_RETRIES {
            return;
        }

        if self.deletions.refusal.is_some() {
            self.deletions.forget_filter();
            self.has_new_downloads = true;
        }
        for id in state.uploads_to_retry() {
            state.outbox.add(id);
        }
    }

    /// Applies the app's changed settings, and brings the subscriptions in line with the download filters.
    pub(crate) async fn follow_settings(
        &mut self,
        store: &dyn EventStore,
        state: &mut State,
        clock: &Clock,
    ) -> Result<(), Failure> {
        let has_new_settings = self.has_new_settings();
        if has_new_settings {
            self.apply_settings(store, state, self.following.position())
                .await?;
        }

        if state.conclude_support_test() {
            // The app may have removed or added filters since the repeated tasks began.
            self.cancel_unwanted_tasks(state);
            self.plan_added_uploads(state);
        }
        self.change_subscriptions(state, clock.now());

        let has_closed = state.close_outdated_subscriptions();
        if (has_new_settings || has_closed) && state.peer.session.is_some() {
            // The peer queues the messages that close requests. An empty send flushes them.
            state.peer.send(Vec::new()).await?;
        }
        Ok(())
    }

    /// Begins to adapt the subscriptions to new download filters. It does nothing while the previous change is under
    /// way, or while other work has its turn after that change (SYNC-11).
    fn change_subscriptions(&mut self, state: &mut State, now: i64) {
        if !self.has_new_downloads {
            return;
        }
        let has_other_work = state.has_due_step();
        if !state.subscription.may_change(has_other_work) {
            return;
        }

        self.has_new_downloads = false;
        state.subscription.change(self.record_subscribed(&state.filters));
        // Without a connection, there is nothing to plan yet.
        if state.peer.session.is_none() {
            return;
        }

        // Plan the download of a new filter's older events only once its subscription is open, so that no event falls
        // between the two. If the relay refuses subscriptions, plan it at once. The mirror then polls for new events,
        // and the next poll covers the time in between.
        if state.subscription.finish_opening() {
            self.close_gap(state, now);
        }
        if state.subscription.is_refused() {
            self.plan_added_downloads(state, now);
        }
    }

    /// Adapts the tasks and the log reader to the app's latest settings.
    ///
    /// The reader continues at `position`, up to which the change log has been searched for uploads. `None` stands for
    /// the end of the log.
    pub(crate) async fn apply_settings(
        &mut self,
        store: &dyn EventStore,
        state: &mut State,
        position: Option<LogPosition>,
    ) -> Result<(), Error> {
        let position = match position {
            Some(position) => position,
            None => store.log().end().await?,
        };

        let SettingsUpdate {
            mut settings,
            replaced_downloads,
            wants_comparison,
        } = self.settings.take_update();

        let reconnects = state.peer.reconnect_requests.take();
        if reconnects {
            self.short_connections = 0;
        }
        if wants_comparison {
            self.coverage.make_comparison_due();
        }

        self.has_ignored_search = settings.drop_searches();
        self.uploads = settings.uploads;
        self.follow_log(position, &settings.downloads);

        // A filter that the app has dropped, even briefly, leaves the coverage. The app may have deleted its events.
        for downloads in replaced_downloads.iter().chain([&settings.downloads]) {
            self.coverage.forget_dropped(downloads);
        }
        if !replaced_downloads.is_empty() || state.filters != settings.downloads {
            state.filters = settings.downloads;
            self.has_new_downloads = true;
        }
        // The end of a catch-up saves the coverage, which may have changed even if no task follows.
        state.is_catching_up = true;

        if reconnects {
            state.reconnect();
        }
        self.cancel_unwanted_tasks(state);
        self.plan_added_uploads(state);
        Ok(())
    }

    /// Makes the log reader look for the uploads, and also for the downloads. It thus notices matching events that did
    /// not come from this relay, whose deletion requests must be looked up.
    fn follow_log(&mut self, position: LogPosition, downloads: &[Filter]) {
        let followed = [self.uploads.as_slice(), downloads].concat();
        if followed.is_empty() {
            self.following.ignore_log();
        } else {
            self.following.follow_log(position, &followed);
        }
    }
}

#[cfg(test)]
mod tests {
    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;
    use esker_testing::relay::{Script, ScriptedRelay};

    use super::{reconnection::ReconnectRequests, *};
    use crate::{Connection, Direction, Phase, Status, Synchronisation, mode::Mode};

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
            mirror.state.peer.reconnect_requests = ReconnectRequests::new(changes.clone());
            let mut client = Client::new(mirror.observe_store(), String::new(), Duration::MAX, changes);

            match pending {
                "filters" => settings.send_modify(|settings| settings.downloads.push(Filter::default())),
                "subscriptions" => client.has_new_downloads = true,
                "reconnection" => {
                    mirror.state.status.phase = Phase::Interrupted("offline".into());
                    settings.send_modify(|settings| settings.reconnections += 1);
                }
                _ => {}
            }
            mirror.mode = Mode::Client(Box::new(client));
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
