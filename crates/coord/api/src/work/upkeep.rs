//! What a worker does besides its jobs: it follows the queue's settings, applies their retention, and notes its activity (CQ-17).

use std::{
    future::pending,
    mem::take,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::sleep;
use futures_util::future::select;
use tokio::sync::{Notify, watch};

use super::run::Ending;
use crate::{Job, NextTime, Queue, QueueSettings, Result, details::Activity};

/// The most done jobs, dead jobs and changes in the journal that one call of an engine deletes, each.
pub const MAX_PRUNED: usize = 1000;

/// The seconds from one complete application of the retention to the next.
const PRUNE_INTERVAL_S: i64 = 60;

/// The pause after a failure.
const PAUSE: Duration = Duration::from_secs(10);

/// How often the settings are read although no wake has come, because it may be lost.
const SETTINGS_INTERVAL: Duration = Duration::from_mins(5);

/// The time for which activity is collected before it is stored.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(10);

/// The time for which a worker that stops waits for its last write of activity.
const LAST_WRITE: Duration = Duration::from_secs(1);

/// When to apply the retention again, after a call that has deleted at most `pruned` things of one kind.
pub fn next_pruning(pruned: usize, now: i64) -> NextTime {
    let pause = if pruned < MAX_PRUNED { PRUNE_INTERVAL_S } else { 0 };
    NextTime::new(now.saturating_add(pause), now)
}

pub(super) struct Upkeep<'w> {
    queue: &'w Queue,
    /// `None` until they are read.
    pub(super) settings: watch::Sender<Option<QueueSettings>>,
    activity: Mutex<Activity>,
    is_active: Notify,
}

impl<'w> Upkeep<'w> {
    pub(super) fn new(queue: &'w Queue) -> Self {
        Self {
            queue,
            settings: watch::Sender::new(None),
            activity: Mutex::default(),
            is_active: Notify::new(),
        }
    }

    pub(super) async fn read_settings(&self) -> Result<QueueSettings> {
        let read = self.queue.settings().await?;
        self.settings
            .send_if_modified(|known| known.replace(read) != Some(read));
        Ok(read)
    }

    /// Reads the settings whenever `doubts` changes.
    pub(super) async fn follow_settings(&self, mut doubts: watch::Receiver<()>) {
        loop {
            doubts.mark_unchanged();
            let pause = self.read_settings().await.map_or(PAUSE, |_| SETTINGS_INTERVAL);
            select(pin!(doubts.changed()), pin!(sleep(pause))).await;
        }
    }

    /// Deletes what the settings no longer keep.
    pub(super) async fn prune(&self) {
        let mut settings = self.settings.subscribe();
        drop(settings.wait_for(Option::is_some).await);
        loop {
            let has_retention = settings
                .borrow_and_update()
                .is_some_and(|settings| settings.has_retention());
            // Done jobs may be left from an earlier setting, so there is one call in any case.
            let pause = match self.queue.engine.prune(self.queue.name.clone()).await {
                Ok(next) if has_retention || next.wait.is_zero() => self.queue.engine.sleep_until(next),
                Err(error) if error.is_transient() && has_retention => {
                    tracing::warn!(
                        queue = self.queue.name(),
                        error = error.report(),
                        "could not delete old jobs; retrying"
                    );
                    Box::pin(sleep(PAUSE))
                }
                _ => Box::pin(pending()),
            };
            select(pin!(settings.changed()), pause).await;
        }
    }

    /// Counts a job. `waited_s` is the result of [`waited`].
    pub(super) fn count(&self, ending: Ending, waited_s: i64) {
        let has_failed = matches!(ending, Ending::Retried { .. } | Ending::Failed { .. });
        let mut activity = self.activity();
        if *activity == Activity::default() {
            self.is_active.notify_one();
        }
        activity.add(Activity::new(
            (ending == Ending::Acked).into(),
            has_failed.into(),
            waited_s,
        ));
    }

    /// Stores the activity from time to time. An idle worker writes nothing.
    pub(super) async fn report(&self) {
        loop {
            self.is_active.notified().await;
            sleep(ACTIVITY_INTERVAL).await;
            self.store_activity().await;
        }
    }

    pub(super) async fn report_last(&self) {
        select(pin!(self.store_activity()), pin!(sleep(LAST_WRITE))).await;
    }

    async fn store_activity(&self) {
        let activity = take(&mut *self.activity());
        if activity != Activity::default()
            && let Err(error) = self
                .queue
                .engine
                .add_activity(self.queue.name.clone(), activity)
                .await
        {
            tracing::debug!(
                error = error.report(),
                "could not store the figures for the dashboard's charts"
            );
        }
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The seconds for which a claimed job was ready.
pub(super) fn waited(job: &Job) -> i64 {
    job.claimed_at.map_or(0, |claimed| {
        claimed.saturating_sub(job.run_at.max(job.created_at))
    })
}
