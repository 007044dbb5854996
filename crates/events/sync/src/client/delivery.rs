//! Tells an app what became of the events that it waits for (SYNC-13).
//!
//! An event counts as delivered only if the relay has accepted it, or has itself sent it. Any other awaited event that
//! may be uploaded enters the outbox, even if the mirror's saved position says that it was transferred.
//!
//! The mirror's loop first lists the awaited events (`awaited_deliveries`), and then takes in the app's latest events
//! and filters. Then it queues each listed event, or reports why it is not sent (`queue_awaited`). Such a report goes
//! only to the calls that began before the list was made.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use esker_events_api::{Error as StoreError, EventStore};
use esker_nostr::{Event, EventFields as _, EventId, Filter};
use tokio::sync::{Notify, oneshot};

use super::Client;
use crate::{Error, Seen, outbox::Outbox};

/// The most awaited events that are read from the store at once.
const EVENTS_PER_QUERY: usize = 100;

/// The result of an upload. See [`ClientMirror::wait_for_delivery`](crate::ClientMirror::wait_for_delivery).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery {
    /// The relay has accepted the event, or already had it.
    Accepted,
    /// The relay has refused the event for this reason, such as `blocked: members only`.
    Refused(String),
    /// No upload filter matches the event, so it is not sent.
    Excluded,
    /// The store does not have the event. It was never inserted, or is replaced, deleted, expired or ephemeral.
    NotStored,
    /// There is no result, because the time ran out or the mirror has ended. The upload is not cancelled.
    Pending,
}

/// The state that a mirror shares with the calls that wait for it.
#[derive(Default)]
pub(super) struct Deliveries {
    state: Mutex<WaitingCalls>,
    /// Signals a new call to the mirror.
    pub(super) new_call: Notify,
}

#[derive(Default)]
struct WaitingCalls {
    /// The number of calls so far.
    calls: u64,
    /// The calls that wait for each event.
    waiters: HashMap<EventId, Vec<Waiter>>,
    /// The latest events that the relay has accepted.
    accepted: Seen,
}

struct Waiter {
    /// The number of the call that waits.
    call: u64,
    result: oneshot::Sender<Delivery>,
}

/// The events for which the calls up to some moment wait.
pub(crate) struct AwaitedDeliveries {
    ids: Vec<EventId>,
    /// The number of the latest call when the list was taken.
    last_call: u64,
}

impl Deliveries {
    fn lock(&self) -> MutexGuard<'_, WaitingCalls> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a new call, and returns a channel for the result of each of its events.
    pub(super) fn watch(&self, ids: &[EventId]) -> Vec<oneshot::Receiver<Delivery>> {
        let state = &mut *self.lock();
        state.calls += 1;

        // Forget the calls that have stopped waiting.
        state.waiters.retain(|_, waiters| {
            waiters.retain(|waiter| !waiter.result.is_closed());
            !waiters.is_empty()
        });

        let mut receivers = Vec::new();
        for id in ids {
            let (result, receiver) = oneshot::channel();
            if state.accepted.has(*id) {
                drop(result.send(Delivery::Accepted));
            } else {
                let call = state.calls;
                state
                    .waiters
                    .entry(*id)
                    .or_default()
                    .push(Waiter { call, result });
            }
            receivers.push(receiver);
        }
        self.new_call.notify_one();
        receivers
    }

    /// Gives the result of an event to the calls whose numbers are at most `last_call`. Later calls keep waiting.
    fn settle(&self, id: EventId, delivery: &Delivery, last_call: u64) {
        let mut state = self.lock();
        if *delivery == Delivery::Accepted {
            state.accepted.add(id);
        }

        let mut waiters = state.waiters.remove(&id).unwrap_or_default();
        for waiter in waiters.extract_if(.., |waiter| waiter.call <= last_call) {
            // The call may have timed out.
            drop(waiter.result.send(delivery.clone()));
        }
        if !waiters.is_empty() {
            state.waiters.insert(id, waiters);
        }
    }
}

impl Client {
    /// Passes the relay's answer for an event to the calls that wait for it.
    pub(crate) fn report_delivery(&self, id: EventId, delivery: &Delivery) {
        // The relay's answer holds for all calls, however late they began.
        self.deliveries.settle(id, delivery, u64::MAX);
    }

    /// Lists the events for which calls are waiting now.
    pub(crate) fn awaited_deliveries(&self) -> AwaitedDeliveries {
        let state = self.deliveries.lock();
        AwaitedDeliveries {
            ids: state.waiters.keys().copied().collect(),
            last_call: state.calls,
        }
    }

    /// Puts each awaited event into the outbox, or reports why it is not sent. This also covers the events that
    /// have left the outbox without an answer.
    pub(crate) async fn queue_awaited(
        &self,
        store: &dyn EventStore,
        outbox: &mut Outbox,
        mut awaited: AwaitedDeliveries,
    ) -> Result<(), Error> {
        awaited.ids.retain(|id| outbox.get(*id).is_none());

        for ids in awaited.ids.chunks(EVENTS_PER_QUERY) {
            let filter = Filter::default().ids(ids.iter().copied());
            let mut stored = HashMap::new();
            for json in store.query([filter].into()).await? {
                let event =
                    Event::from_canonical(json).map_err(|error| StoreError::Engine(Box::new(error)))?;
                stored.insert(event.id(), event);
            }

            for id in ids {
                let delivery = match stored.get(id) {
                    None => Delivery::NotStored,
                    // The relay has recently sent this event, so it has it.
                    Some(_) if self.following.from_relay.has(*id) => Delivery::Accepted,
                    Some(event) if self.uploads.iter().any(|filter| filter.matches(event)) => {
                        outbox.add(*id);
                        continue;
                    }
                    Some(_) => Delivery::Excluded,
                };
                // A call that began after the list was made keeps waiting, because the app may have inserted the event,
                // or changed its filters, just before that call.
                self.deliveries.settle(*id, &delivery, awaited.last_call);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_13_a_step_answers_only_the_calls_that_it_has_seen() {
        let deliveries = Deliveries::default();
        let id = EventId([1; 32]);
        let mut earlier = deliveries.watch(&[id]).remove(0);
        let last_call = deliveries.lock().calls;
        // The app may have inserted the event before this call, but after the step's query.
        let mut later = deliveries.watch(&[id]).remove(0);

        deliveries.settle(id, &Delivery::NotStored, last_call);
        assert_eq!(earlier.try_recv(), Ok(Delivery::NotStored));
        deliveries.settle(id, &Delivery::Accepted, u64::MAX);
        assert_eq!(later.try_recv(), Ok(Delivery::Accepted));
    }
}
