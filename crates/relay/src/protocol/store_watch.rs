//! Closes the connections of a relay that cannot reach its store, so that subscribers reconnect elsewhere (RELAY-211).

use std::{convert::Infallible, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::Relay;

/// The time between two checks.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);

/// Twelve checks take a minute, which outlasts an ordinary fail-over. They are counted rather than timed, so that a
/// process that was suspended does not blame its store.
const MAX_UNANSWERED: u32 = 12;

/// Watches the store, without end.
pub(crate) async fn watch(relay: &Relay, interval: Duration) -> Infallible {
    let check = || async { relay.node.store.log().end().await.is_ok() };
    loop {
        unreachable(interval, check).await;
        tracing::warn!(
            clients = relay.node.counters.sessions_open.get(),
            "the store has not answered for {:?}; closing all connections",
            interval * MAX_UNANSWERED
        );
        // Each connection waits for this notification, and then closes.
        relay.cut_off.notify_waiters();
    }
}

/// Returns when [`MAX_UNANSWERED`] checks in a row have had an interval each, and none has succeeded.
///
/// Checks overlap, because one that waits on a dead connection must not hide that the store is back.
async fn unreachable<F: Future<Output = bool>>(interval: Duration, check: impl Fn() -> F) {
    let mut ticks = interval_at(Instant::now() + interval, interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut checks = FuturesUnordered::new();
    let mut unanswered = 0;

    loop {
        tokio::select! {
            biased;
            Some(has_answered) = checks.next() => if has_answered {
                unanswered = 0;
            },
            _ = ticks.tick() => {
                if unanswered == MAX_UNANSWERED {
                    return;
                }
                unanswered += 1;
                checks.push(check());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending, sync::Arc};

    use esker_events_api::{EventStore as _, Options};
    use esker_events_memory::MemoryStore;
    use esker_live::Budget;
    use tokio::time::timeout;

    use super::*;
    use crate::{handlers::Handlers, node::Node, policy::Policies, settings::tests::settings};

    /// Returns the number of checks until the store counts as unreachable. `None` is a check that hangs.
    async fn checks_until_unreachable(answer: impl Fn(usize) -> Option<bool>) -> usize {
        let count = Cell::new(0);
        let check = || {
            count.set(count.get() + 1);
            let answer = answer(count.get());
            async move {
                match answer {
                    Some(answer) => answer,
                    None => pending().await,
                }
            }
        };
        unreachable(INTERVAL, check).await;
        count.get()
    }

    #[tokio::test(start_paused = true)]
    async fn relay_211_only_twelve_checks_in_a_row_without_an_answer_count() {
        assert_eq!(INTERVAL * 12, Duration::from_mins(1));
        for outage in [Some(false), None] {
            assert_eq!(checks_until_unreachable(|_| outage).await, 12);
            let is_back_at = |back| move |check| if check == back { Some(true) } else { outage };
            assert_eq!(checks_until_unreachable(is_back_at(12)).await, 24);
            assert_eq!(checks_until_unreachable(is_back_at(13)).await, 12);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn relay_211_all_connections_are_cut_off_a_minute_after_the_first_failed_check() {
        let store = Arc::new(MemoryStore::open(Options::default()));
        let node = Node::in_memory(Arc::clone(&store) as _, settings(|_| {}));
        let handlers = Handlers::new(&node, Vec::new(), Vec::new());
        let policies = Arc::new(Policies::new(&node, Vec::new()));
        let relay = Relay::start(&handlers, policies, Vec::new(), Budget::new(1 << 30)).unwrap();

        let connections = async {
            let healthy = timeout(Duration::from_secs(101), relay.cut_off.notified());
            assert!(healthy.await.is_err());

            // The next check is at 105 s. Clients that connect after the first cut are cut off too.
            store.close().await;
            for seconds in [64, 65] {
                let began = Instant::now();
                let both = async { tokio::join!(relay.cut_off.notified(), relay.cut_off.notified()) };
                timeout(Duration::from_hours(1), both).await.unwrap();
                assert_eq!(began.elapsed().as_secs(), seconds);
            }
        };
        tokio::select! {
            () = connections => {}
            never = watch(&relay, INTERVAL) => match never {},
        }
    }
}
