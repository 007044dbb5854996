//! Reads the store for queries, counts and reconciliations, a page at a time so that connections share it fairly.
//!
//! [`Session::answer_queries`] works through the connection's [`PendingRead`]s. A page needs two permits: a [`Room`] in
//! the connection's outgoing buffer, and a [`QueryPermit`] for the store's readers.

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use esker_events_api::{Error, PageLimits, Selection};
use esker_live::{Room, Subscription};
use esker_nostr::RelayMessage;
use tokio::{sync::oneshot, time::timeout_at};

use super::{Session, changes::ChangesRead, counts::Count, reconciliation::Reconciliation};
use crate::{
    net::yield_budget::{YIELD_AFTER, YieldBudget},
    protocol::query_permits::QueryPermit,
    reason::PrefixedReason,
};

/// The work that one page counts for, so that the connection yields to other tasks after four pages in a row.
const PAGE_WORK: usize = YIELD_AFTER / 4;

/// A request that waits for the store.
pub(super) enum PendingRead {
    /// A REQ, from its next page on.
    Query {
        subscription: Arc<Subscription>,
        query: Selection,
        /// Resolves when the subscription begins to get live events. It is set if the query has to wait for that,
        /// because it replaces another subscription.
        ready: Option<oneshot::Receiver<()>>,
        /// The time that its pages have taken in the store so far, for the log of slow queries.
        store_time: Duration,
    },
    /// A CHANGES, from its next page on.
    Changes(Box<ChangesRead>),
    Count(Count),
    /// A message of a reconciliation.
    Reconciliation(Box<Reconciliation>),
}

impl Session {
    /// Answers queries, counts and reconciliations, without end.
    ///
    /// After each page, an unfinished read goes to the back of the queue. So a connection's queries
    /// alternate with each other, and with those of other connections (RELAY-04).
    pub(crate) async fn answer_queries(&self) -> Infallible {
        let mut budget = YieldBudget::default();
        loop {
            budget.yield_if_spent().await;

            // The loop must wake up in time to send the `EOSE`s that wait for an `AUTH`.
            let (auth_wait_end, read) = {
                let mut state = self.lock();
                (self.expire_auth_wait(&mut state), state.reads.pop_front())
            };
            let Some(read) = read else {
                // Waiting lets other tasks run. A yield on top of it would needlessly wake another thread.
                budget = YieldBudget::default();
                match auth_wait_end {
                    Some(end) => _ = timeout_at(end, self.read_queued.notified()).await,
                    None => self.read_queued.notified().await,
                }
                continue;
            };

            budget.spend(PAGE_WORK);
            match read {
                PendingRead::Query {
                    subscription,
                    query,
                    ready,
                    store_time,
                } => tokio::select! {
                    () = self.answer_page(&subscription, query, ready, store_time) => {}
                    // A CLOSE ends the query at once.
                    () = self.cancelled(&subscription) => {}
                },
                PendingRead::Changes(reading) => {
                    let subscription = Arc::clone(reading.subscription());
                    tokio::select! {
                        () = self.read_changes(reading) => {}
                        () = self.cancelled(&subscription) => {}
                    }
                }
                PendingRead::Count(count) => self.answer_count(count).await,
                PendingRead::Reconciliation(reconciliation) => self.reconcile(reconciliation).await,
            }
        }
    }

    /// The limits of a page. It must fit into the outgoing buffer beside other messages.
    pub(super) fn page_limits(&self) -> PageLimits {
        let limits = &self.relay.limits;
        let default = PageLimits::default();
        PageLimits {
            events: default.events.min(limits.outbound_frames / 2).max(1),
            bytes: default.bytes.min(limits.outbound_bytes / 2).max(1),
            time: Duration::from_millis(limits.query_slice_ms),
        }
    }

    /// Returns when the subscription has been closed or replaced.
    async fn cancelled(&self, subscription: &Subscription) {
        while !subscription.is_cancelled() {
            self.subscription_ended.notified().await;
        }
    }

    /// Waits until a subscription may read its next page: any earlier subscription with its id has ended and has no
    /// more messages to send, the outgoing buffer has space, and a query permit is free. Returns `None` if the
    /// connection is closing.
    pub(super) async fn begin_page(
        &self,
        subscription: &Subscription,
        ready: Option<oneshot::Receiver<()>>,
    ) -> Option<(Room<'_>, QueryPermit<'_>)> {
        if let Some(ready) = ready {
            // This fails if the dispatcher has stopped, and then there are no live events to wait for.
            let _ = ready.await;
        }
        subscription.earlier_sent().await;

        // The permit comes last, so that a slow client never holds one while the relay waits for it.
        let capacity = self.outbound.room().await?;
        let permit = self.relay.query_permits.acquire(&self.query_share).await;
        self.relay.node.counters.pages.increment();
        Some((capacity, permit))
    }

    /// Sends one page of stored events, and then either sends `EOSE` or queues the rest of the query.
    async fn answer_page(
        &self,
        subscription: &Arc<Subscription>,
        mut query: Selection,
        ready: Option<oneshot::Receiver<()>>,
        mut store_time: Duration,
    ) {
        let Some((_capacity, permit)) = self.begin_page(subscription, ready).await else {
            return;
        };

        let began = Instant::now();
        let page = query.next_page(&*self.store()).await;
        permit.complete();
        store_time += began.elapsed();
        if page.is_err() || query.has_ended() {
            self.relay.slow_queries.note(store_time, query.filters());
        }

        match page {
            Ok(events) => {
                if !subscription.stored(events) {
                    return;
                }
                if query.has_ended() {
                    return self.end_stored(subscription, &query);
                }
                self.lock().reads.push_back(PendingRead::Query {
                    subscription: Arc::clone(subscription),
                    query,
                    ready: None,
                    store_time,
                });
            }
            Err(error) => self.query_failed(subscription, &error),
        }
    }

    /// Ends a subscription with CLOSED, unless the client has closed or replaced it meanwhile.
    fn query_failed(&self, subscription: &Arc<Subscription>, error: &Error) {
        if self.end_subscription(subscription) {
            self.send_failure(subscription.id(), error);
        }
    }

    /// Ends a subscription, unless the client has closed or replaced it meanwhile.
    ///
    /// Returns `true` if this call has ended it.
    pub(super) fn end_subscription(&self, subscription: &Arc<Subscription>) -> bool {
        let closed = {
            let mut state = self.lock();
            // A client may reuse an id, so the open subscription must be this very one.
            match state.open.get(subscription.id()) {
                Some(open) if Arc::ptr_eq(&open.subscription, subscription) => {
                    state.open.remove(subscription.id())
                }
                _ => None,
            }
        };
        if let Some(closed) = &closed {
            self.cancel_removed(closed);
        }
        closed.is_some()
    }

    pub(super) fn send_failure(&self, id: &str, error: &Error) {
        self.note_failure(error);
        self.send(&RelayMessage::Closed(
            id,
            PrefixedReason::failure(error).message(),
        ));
    }

    pub(super) fn note_failure(&self, error: &Error) {
        let counters = &self.relay.node.counters;
        counters.queries_failed.increment();

        let client = self.client.address();
        match error {
            Error::OverBudget { .. } => tracing::debug!(%client, %error, "a query exceeded its time budget"),
            _ if counters.query_warning.is_due(Instant::now()) => {
                tracing::warn!(%client, %error, failed = counters.queries_failed.get(), "a query failed");
            }
            _ => tracing::debug!(%client, %error, "a query failed"),
        }
    }
}
