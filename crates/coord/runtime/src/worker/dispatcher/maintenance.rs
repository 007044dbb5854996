//! The background work of a dispatcher (CQ-17).
//!
//! - It follows the queues' settings and cancellations (`maintenance/settings.rs`).
//! - It *prunes*: it deletes done jobs, dead jobs and journal entries that are past their queue's *retention*.
//! - It shortens the claims that seem to have begun in the future, because the clock was set back (CX-14).
//! - It stores each queue's *activity*: the counts and waiting times that the dashboard's charts show.

mod settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    mem::take,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::sleep;
use futures_util::future::{join, join5, select};
use tokio::sync::Notify;

use self::settings::{follow_settings, watch_cancellations};
use super::Dispatcher;
use crate::{Activity, Engine, Name, NextTime, Result, worker::report::RunOutcome};

pub(super) use self::settings::read_settings;

/// The most queues whose retention one call of an engine applies.
const QUEUES_PER_PRUNING: usize = 25;

/// How often even a queue without a retention is pruned, to delete its expired idempotency keys (CJ-33).
const KEY_SWEEP_INTERVAL: Duration = Duration::from_mins(5);

const RETRY_PAUSE: Duration = Duration::from_secs(10);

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
    pub(super) fn count_run(&self, queue: Name, outcome: RunOutcome, has_failed_step: bool, waited_s: i64) {
        // A step's failure counts too, although its job only sleeps through the back-off (CI-33).
        let has_failed = matches!(outcome, RunOutcome::Retried { .. } | RunOutcome::Failed { .. })
            || has_failed_step && outcome == RunOutcome::Postponed;
        let is_done = outcome == RunOutcome::Acked;
        let added = Activity::new(is_done.into(), has_failed.into(), waited_s);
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
    pub(super) fn request_clock_check(&self, queue: Name) {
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

/// In the queues that `request_clock_check` has named, shortens each claim that began in the future, so that it lasts only its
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
