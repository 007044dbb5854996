//! Opens, replaces and closes a connection's subscriptions, within its limits (RELAY-03).

use std::sync::Arc;

use esker_events_api::Filters;
use esker_live::Subscription;

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::{
    OpenSubscription, REGISTERING_MAX, REGISTERING_MIN, Session, admission::Admitted, queries::PendingRead,
};
use crate::{reason::PrefixedReason, settings::Group};

impl Session {
    /// Opens a subscription, and queues the read of its stored events.
    ///
    /// `read` builds the read to queue. If the subscription replaces another, `read` also gets a receiver that resolves
    /// once the new one is in force.
    pub(super) async fn subscribe(
        &self,
        subscription: Subscription,
        admitted: Admitted,
        group: Option<&Group>,
        filters: &Filters,
        filter_bytes: usize,
        read: impl FnOnce(Arc<Subscription>, Option<oneshot::Receiver<()>>) -> PendingRead,
    ) -> Result<(), PrefixedReason> {
        let limits = &self.relay.limits;
        let max = group
            .and_then(|group| group.subscriptions)
            .unwrap_or(limits.subscriptions);

        let Some(permit) = self.registration_permit(filter_bytes).await else {
            return Ok(());
        };

        // The client may have lost its rights while the request waited.
        self.confirm(admitted)?;

        {
            let id = subscription.id().to_owned();
            let mut state = self.lock();
            if state.has_ended {
                return Ok(());
            }

            // A subscription with the same id is replaced, so it does not count against the limits.
            let replaced_bytes = state.open.get(&*id).map(|open| open.memory.bytes());
            let are_open = state.open.len();
            if replaced_bytes.is_none() && are_open >= max {
                return Err(PrefixedReason::rate_limited(format!(
                    "too many subscriptions: {are_open} are open, the limit is {max}"
                )));
            }
            let held = state.open.values().map(|open| open.memory.bytes()).sum::<usize>()
                - replaced_bytes.unwrap_or(0);
            if held + filter_bytes > limits.subscription_bytes {
                let detail = "the filters of all open subscriptions take too much memory";
                return Err(PrefixedReason::rate_limited(detail));
            }

            let replaced = state.open.remove(&*id);
            if let Some(replaced) = &replaced {
                state.drop_query(&replaced.subscription);
                self.relay.node.counters.subscriptions_open.decrement();
            }

            let (mut open, ready) =
                self.register(subscription, filters, filter_bytes, replaced, Some(permit));
            let read = read(Arc::clone(&open.subscription), ready);
            open.follows_changes = matches!(read, PendingRead::Changes(_));
            open.is_for_signer = admitted.is_for_signer;
            if !open.follows_changes {
                open.two_part_answer = self.two_part_answer(admitted, filters);
            }
            state.open.insert(id.into(), open);
            state.reads.push_back(read);
        }

        self.relay.node.counters.queries.increment();
        self.relay.node.counters.subscriptions_open.increment();
        self.read_queued.notify_one();
        Ok(())
    }

    /// Waits until the dispatcher has taken most of this connection's earlier registrations, so that other
    /// connections find its queue short.
    async fn registration_permit(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let weight = bytes.clamp(REGISTERING_MIN, REGISTERING_MAX);
        // This cannot fail, because the semaphore is never closed.
        Arc::clone(&self.registration_permits)
            .acquire_many_owned(weight)
            .await
            .ok()
    }

    /// Registers a subscription before its query begins (LIVE-10). `permit` is released once it is *in force*, which is
    /// when the dispatcher serves it.
    ///
    /// A replaced subscription still gets the events that were committed before the new registration. Then it
    /// ends, and the returned receiver lets the new query begin. So there is no gap between the two, and no
    /// event of the first follows one of the second (RELAY-03).
    pub(super) fn register(
        &self,
        subscription: Subscription,
        filters: &Filters,
        bytes: usize,
        replaced: Option<OpenSubscription>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> (OpenSubscription, Option<oneshot::Receiver<()>>) {
        let dispatcher = &self.relay.dispatcher;
        let filters = Arc::clone(filters);
        let (in_force, ready) = oneshot::channel();
        let subscription = subscription.when_in_force(move || {
            drop(permit);
            // Nobody listens if the query does not wait, or if the connection has ended.
            let _ = in_force.send(());
        });

        let (subscription, registration, ready) = match replaced {
            None => {
                let subscription = Arc::new(subscription);
                let registration = dispatcher.register(
                    filters,
                    self.visibility().guard_sink(Arc::clone(&subscription) as _),
                );
                (subscription, registration, None)
            }
            Some(replaced) => {
                let subscription = Arc::new(subscription.replacing(replaced.subscription));
                self.subscription_ended.notify_one();
                let sink = self.visibility().guard_sink(Arc::clone(&subscription) as _);
                let registration = dispatcher.replace(replaced.registration, filters, sink);
                (subscription, registration, Some(ready))
            }
        };

        let open = OpenSubscription {
            subscription,
            memory: self.charge(bytes),
            registration,
            follows_changes: false,
            is_for_signer: false,
            two_part_answer: None,
        };
        (open, ready)
    }

    /// Ends the subscription with this id, if there is one, without telling the client.
    pub(super) fn close(&self, id: &str) {
        let closed = {
            let mut state = self.lock();
            let closed = state.open.remove(id);
            if let Some(closed) = &closed {
                closed.subscription.cancel();
                state.drop_query(&closed.subscription);
            }
            closed
        };
        if let Some(closed) = closed {
            self.cancel_removed(&closed);
        }
    }

    /// Cancels a subscription that was removed from the state, and tells `answer_queries` that it has ended.
    pub(super) fn cancel_removed(&self, open: &OpenSubscription) {
        open.subscription.cancel();
        self.subscription_ended.notify_one();
        self.relay.node.counters.subscriptions_open.decrement();
    }
}
