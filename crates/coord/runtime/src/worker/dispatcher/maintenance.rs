//! The background work of a dispatcher (CQ-17).
//!
//! - It keeps its copy of the queues' settings current, and tells running jobs when they may have been cancelled.
//! - It *prunes*: it deletes done jobs, dead jobs and journal entries that are past their queue's *retention*.
//! - It shortens the claims that seem to have begun in the future, because the clock was set back (CX-14).
//! - It stores each queue's *activity*: the counts and waiting times that the dashboard's charts show.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    mem::take,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError, atomic::Ordering::SeqCst},
    time::Duration,
};

use esker_db_api::{Backoff, sleep};
use futures_util::{
    StreamExt as _,
    future::{join, join5, select},
};
use tokio::sync::Notify;

use super::{Dispatcher, alarms};
use crate::{Activity, Engine, Name, NextTime, Result, channels, worker::report::RunOutcome};

/// The most queues whose retention one call of an engine applies.
const QUEUES_PER_PRUNING: usize = 25;

/// How often even a queue without a retention is pruned, to delete its expired idempotency keys (CJ-33).
const KEY_SWEEP_INTERVAL: Duration = Duration::from_mins(5);

const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// How often the settings are read without a wake, in case one was lost.
const SETTINGS_INTERVAL: Duration = Duration::from_mins(5);

/// The time for which activity is collected before it is stored.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(10);

const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The maintenance that is due. Each `Notify` wakes the loop that does that work.
#[derive(Default)]
pub(super) struct Maintenance {
    settings_are_stale: Notify,
    /// These are pruned at once, whether or not they have a retention.
    to_prune: Mutex<BTreeSet<Name>>,
    has_queues_to_prune: Notify,
    /// The queues whose next job is far in the future, possibly because the clock was set back.
    to_check_clock: Mutex<BTreeSet<Name>>,
    has_clocks_to_check: Notify,
    activity: Mutex<BTreeMap<Name, Activity>>,
    has_activity: Notify,
}

impl Maintenance {
    /// Adds one run of a job to its queue's activity. `waited_s` is the time for which the job was ready before its claim.
    pub(super) fn count(&self, queue: Name, outcome: RunOutcome, has_failed_step: bool, waited_s: i64) {
        // A job sleeps through the back-off of a step (CI-33).
        let has_failed = matches!(outcome, RunOutcome::Retried { .. } | RunOutcome::Failed { .. })
            || has_failed_step && outcome == RunOutcome::Postponed;
        let added = Activity::new((outcome == RunOutcome::Acked).into(), has_failed.into(), waited_s);
        if added != Activity::default() {
            lock(&self.activity).entry(queue).or_default().add(added);
            self.has_activity.notify_one();
        }
    }

    fn request_pruning(&self, queues: impl IntoIterator<Item = Name>) {
        lock(&self.to_prune).extend(queues);
        self.has_queues_to_prune.notify_one();
    }

    /// Asks for a check whether the queue's long wait is only due to a clock that was set back (CX-14).
    pub(super) fn check_clock(&self, queue: Name) {
        lock(&self.to_check_clock).insert(queue);
        self.has_clocks_to_check.notify_one();
    }
}

/// Does the maintenance until the future is dropped.
pub(super) async fn run(dispatcher: &Dispatcher) {
    let reporting = async {
        loop {
            dispatcher.maintenance.has_activity.notified().await;
            sleep(ACTIVITY_INTERVAL).await;
            store_activity(dispatcher).await;
        }
    };

    let sweeping_keys = async {
        loop {
            sleep(KEY_SWEEP_INTERVAL).await;
            let queues = dispatcher.queues.iter().map(|queue| queue.name.clone());
            dispatcher.maintenance.request_pruning(queues);
        }
    };

    join5(
        watch_cancellations(dispatcher),
        follow_settings(dispatcher),
        join(prune(dispatcher), sweeping_keys),
        shorten_future_claims(dispatcher),
        reporting,
    )
    .await;
}

/// Stores the last activity of a worker that stops.
pub(super) async fn finish(dispatcher: &Dispatcher) {
    select(pin!(store_activity(dispatcher)), pin!(sleep(LAST_WRITE_TIMEOUT))).await;
}

/// Reads the settings of all queues at once.
pub(super) async fn read_settings(
    Dispatcher {
        engine,
        queues,
        maintenance,
        ..
    }: &Dispatcher,
) -> Result<()> {
    let changes: Vec<u64> = queues
        .iter()
        .map(|queue| queue.unread_changes.load(SeqCst))
        .collect();
    let controls = engine.controls().await?;

    for (queue, changes) in queues.iter().zip(changes) {
        let read = controls.of_queue(queue.name.as_str());
        let prefetch = queue.prefetch();
        let has_changed = queue.set_settings(read);
        if has_changed {
            maintenance.request_pruning([queue.name.clone()]);
        }

        // Mark the settings as current, unless another wake has arrived during the read.
        let _changed_again = queue.unread_changes.compare_exchange(changes, 0, SeqCst, SeqCst);
        // The new settings allow claiming more jobs in advance, so wake this worker's claim loop.
        if queue.prefetch() > prefetch {
            engine.wake_here(&channels::queue(&queue.name));
        }
    }
    Ok(())
}

/// Listens to each queue's channel `taken`, which wakes when a running job is taken from its worker, as by a
/// cancellation. It passes the wake on to the queue's running jobs, which then check their claims (CJ-14).
///
/// A change of the queue's settings wakes the same channel, so each wake also marks the settings as stale.
async fn watch_cancellations(
    Dispatcher {
        engine,
        queues,
        maintenance,
        stopping,
        ..
    }: &Dispatcher,
) {
    let mut backoff = Backoff::default();
    let mut wakes = loop {
        let channels = queues.iter().map(|queue| channels::taken(&queue.name)).collect();
        match stopping
            .run_until_cancelled(alarms::listen(&**engine, channels))
            .await
        {
            Some(Ok(wakes)) => break wakes,
            Some(Err(error)) if error.is_transient() => backoff.wait().await,
            _ => return,
        }
    };

    let mark_stale = |queue: usize| {
        queues[queue].unread_changes.fetch_add(1, SeqCst);
        queues[queue].maybe_cancelled.notify();
        maintenance.settings_are_stale.notify_one();
    };

    // A job may have been cancelled before the listeners were ready.
    (0..queues.len()).for_each(mark_stale);
    while let Some(queue) = wakes.next().await {
        mark_stale(queue);
    }
}

/// Reads the settings again whenever they are marked as stale, and periodically.
async fn follow_settings(dispatcher: &Dispatcher) {
    let mut pause = RETRY_PAUSE;
    loop {
        select(
            pin!(dispatcher.maintenance.settings_are_stale.notified()),
            pin!(sleep(pause)),
        )
        .await;
        pause = read_settings(dispatcher)
            .await
            .map_or(RETRY_PAUSE, |()| SETTINGS_INTERVAL);
    }
}

/// Prunes the queues that have a retention periodically, and any queue on request. A change of settings is such a
/// request, because done jobs may be left from an earlier setting.
async fn prune(
    Dispatcher {
        engine,
        queues,
        maintenance,
        ..
    }: &Dispatcher,
) {
    loop {
        let mut due = take(&mut *lock(&maintenance.to_prune));
        let mut has_retention = false;
        for queue in queues {
            if queue.settings().is_some_and(|settings| settings.has_retention()) {
                due.insert(queue.name.clone());
                has_retention = true;
            }
        }

        // Only a retention needs a timer. Without one, or after a lasting error, wait for the next request.
        let pause = match prune_queues(&**engine, Vec::from_iter(due)).await {
            Ok(Some(next)) if has_retention => engine.sleep_until(next),
            Err(error) if error.is_transient() && has_retention => {
                tracing::warn!(error = error.report(), "could not delete old jobs; retrying");
                Box::pin(sleep(RETRY_PAUSE))
            }
            _ => Box::pin(pending()),
        };
        select(pin!(maintenance.has_queues_to_prune.notified()), pause).await;
    }
}

/// Prunes until nothing is left to delete, and returns when to do so again.
async fn prune_queues(engine: &dyn Engine, mut due: Vec<Name>) -> Result<Option<NextTime>> {
    let mut next = None;
    while !due.is_empty() {
        let batch: Vec<Name> = due.drain(..due.len().min(QUEUES_PER_PRUNING)).collect();
        for (time, queue) in engine.prune_queues(batch.clone()).await?.into_iter().zip(batch) {
            // A wait of zero means that the call has reached `MAX_PRUNED`, so the queue may have more to delete.
            if time.wait.is_zero() {
                due.push(queue);
            } else {
                next.get_or_insert(time);
            }
        }
    }
    Ok(next)
}

/// In the queues that `check_clock` has named, shortens each claim that began in the future, so that it lasts only its
/// own length from now (CX-14).
async fn shorten_future_claims(
    Dispatcher {
        engine, maintenance, ..
    }: &Dispatcher,
) {
    loop {
        maintenance.has_clocks_to_check.notified().await;
        let queues = take(&mut *lock(&maintenance.to_check_clock));
        for queue in queues {
            if let Err(error) = engine.shorten_future_claims(queue).await {
                tracing::debug!(
                    error = error.report(),
                    "could not look for claims from the future"
                );
            }
        }
    }
}

/// Stores the collected activity. It removes one queue's activity at a time, so that `finish` can store the rest if a
/// stop drops this future.
async fn store_activity(
    Dispatcher {
        engine,
        queues,
        maintenance,
        ..
    }: &Dispatcher,
) {
    for queue in queues {
        let activity = lock(&maintenance.activity).remove(&queue.name);
        if let Some(activity) = activity
            && let Err(error) = engine.add_activity(queue.name.clone(), activity).await
        {
            tracing::debug!(
                error = error.report(),
                "could not store the figures for the dashboard's charts"
            );
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
