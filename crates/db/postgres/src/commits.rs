//! Wakes listeners after the commit of a joined transaction (CW-05).
//!
//! Usually such a transaction sends a notification itself. But PostgreSQL then holds a server-wide
//! lock while the commit is flushed, so those commits cannot share a flush. When they are frequent,
//! the handle instead polls until each transaction has ended, and then sends the wakes.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::Channel;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use tokio_postgres::types::Type;
use tokio_util::sync::CancellationToken;

use crate::{connections::Connections, wakes::Wakes};

/// The most transactions in a [`WINDOW`] that notify by themselves.
const MAX_NOTIFYING: u32 = 25;
/// The period in which transactions are counted.
const WINDOW: Duration = Duration::from_millis(100);

/// The shortest time between two polls. Polls get rarer as the newest transaction ages.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The longest time for which a transaction is watched. Listeners find a later commit at their
/// safety poll.
const WATCH_TIMEOUT: Duration = Duration::from_mins(1);

/// Selects the transactions among `$1` that have ended, in the same order.
/// A transaction is visible in a new snapshot once it has committed or rolled back.
const ENDED: &str = "SELECT id FROM unnest($1) id WHERE pg_visible_in_snapshot(id::text::xid8, (SELECT pg_current_snapshot()))";

/// Watches for the ends of joined transactions that do not notify.
pub(crate) struct CommitWatcher {
    connections: Connections,
    wakes: Arc<Wakes>,
    state: Mutex<WatchState>,
    transaction_added: Notify,
}

#[derive(Default)]
struct WatchState {
    rate: TransactionRate,
    /// The id of each watched transaction with a channel to wake, and the time at which the watch began.
    open: BTreeMap<(i64, Channel), Instant>,
}

#[derive(Default)]
struct TransactionRate {
    /// `None` before the first transaction.
    window_start: Option<Instant>,
    current: u32,
    previous: u32,
}

impl TransactionRate {
    /// Counts a transaction, and returns whether the rate is still low enough for it to notify.
    fn count_and_check(&mut self, now: Instant) -> bool {
        let age = now - *self.window_start.get_or_insert(now);
        if age >= WINDOW {
            // A new window begins. The old count is kept only if its window was the one just before.
            self.previous = if age < WINDOW * 2 { self.current } else { 0 };
            self.current = 0;
            self.window_start = Some(now);
        }
        self.current = self.current.saturating_add(1);
        self.current.max(self.previous) <= MAX_NOTIFYING
    }
}

impl CommitWatcher {
    pub(crate) fn new(connections: Connections, wakes: Arc<Wakes>) -> Self {
        Self {
            connections,
            wakes,
            state: Mutex::default(),
            transaction_added: Notify::new(),
        }
    }

    /// Counts a joined transaction, and returns `true` if it should send its own notification.
    pub(crate) fn should_notify(&self) -> bool {
        self.state().rate.count_and_check(Instant::now())
    }

    /// Wakes the channel once the transaction with this id has ended.
    pub(crate) fn wake_after(&self, transaction: i64, channel: Channel) {
        self.state().open.insert((transaction, channel), Instant::now());
        self.transaction_added.notify_one();
    }

    /// Watches the transactions until the handle ends.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let watching = async {
            loop {
                self.transaction_added.notified().await;
                while let Some(age) = self.newest_age() {
                    // A transaction that has been open for long is unlikely to end in the next moment. The extra wait
                    // delays its wake by a tenth of its age at most, and a new transaction ends that wait.
                    if age / 10 > POLL_INTERVAL {
                        let _sooner = tokio::time::timeout(age / 10, self.transaction_added.notified()).await;
                    }
                    sleep(POLL_INTERVAL).await;
                    self.poll().await;
                }
            }
        };
        stop.run_until_cancelled(watching).await;
    }

    /// The time for which the newest transaction has been watched, or `None` if none is watched.
    fn newest_age(&self) -> Option<Duration> {
        self.state().open.values().max().map(Instant::elapsed)
    }

    /// Wakes the channels of the transactions that have ended. After a rollback, that wake finds nothing.
    async fn poll(&self) {
        // The ids are sorted, and the query keeps their order, which the binary search below needs.
        let ids: Vec<i64> = self.state().open.keys().map(|(id, _)| *id).collect();
        let rows = self.connections.read(ENDED, &[(&ids, Type::INT8_ARRAY)]).await;
        // If the query fails, all count as ended. A needless wake does no harm.
        let ended: Vec<i64> = rows.map_or(ids, |rows| rows.iter().map(|row| row.get(0)).collect());

        let mut state = self.state();
        let over = state.open.extract_if(.., |(id, _), since| {
            ended.binary_search(id).is_ok() || since.elapsed() > WATCH_TIMEOUT
        });
        let channels: Vec<Channel> = over.map(|((_, channel), _)| channel).collect();
        drop(state);

        if !channels.is_empty() {
            self.wakes.wake(channels);
        }
    }

    pub(crate) fn wake_all_watched(&self) {
        let open = mem::take(&mut self.state().open);
        self.wakes.wake(open.into_keys().map(|(_, channel)| channel));
    }

    /// Ignores poisoning, because a panic cannot leave the state half changed.
    fn state(&self) -> MutexGuard<'_, WatchState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cw_05_joined_transactions_notify_unless_they_are_many() {
        let mut rate = TransactionRate::default();
        let window_start = Instant::now();
        let mut notified = |window, count| {
            (0..count)
                .filter(|_| rate.count_and_check(window_start + WINDOW * window))
                .count()
        };
        assert_eq!(
            [
                notified(0, 20),
                notified(1, 100),
                notified(2, 100),
                notified(5, 20)
            ],
            [20, 25, 0, 20]
        );
    }
}
