//! Keeps a dispatcher's copy of its queues' settings current, and tells running jobs when they may have been cancelled.
//!
//! One channel per queue wakes for both. A queue's `unread_changes` counts those wakes since its settings were last read,
//! so the copy is current only while that count is 0.

use std::{pin::pin, sync::atomic::Ordering::SeqCst, time::Duration};

use esker_db_api::{Backoff, sleep};
use futures_util::{StreamExt as _, future::select};

use super::RETRY_PAUSE;
use crate::{
    Result, channels,
    worker::dispatcher::{Dispatcher, alarms},
};

/// How often the settings are read without a wake, in case one was lost.
const SETTINGS_INTERVAL: Duration = Duration::from_mins(5);

/// Reads the settings of all queues at once.
pub(in crate::worker::dispatcher) async fn read_settings(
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
        let old_prefetch = queue.prefetch();
        let has_changed = queue.set_settings(read);
        if has_changed {
            maintenance.request_pruning([queue.name.clone()]);
        }

        // Mark the settings as current, unless another wake has arrived during the read.
        let _changed_again = queue.unread_changes.compare_exchange(changes, 0, SeqCst, SeqCst);
        // The new settings allow claiming more jobs in advance, so wake this worker's claim loop.
        if queue.prefetch() > old_prefetch {
            engine.wake_here(&channels::queue(&queue.name));
        }
    }
    Ok(())
}

/// Listens to each queue's channel `taken`, which wakes when a running job is taken from its worker, as by a
/// cancellation. It passes the wake on to the queue's running jobs, which then check their claims (CJ-14).
///
/// A change of the queue's settings wakes the same channel, so each wake also marks the settings as stale.
pub(super) async fn watch_cancellations(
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
pub(super) async fn follow_settings(dispatcher: &Dispatcher) {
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
