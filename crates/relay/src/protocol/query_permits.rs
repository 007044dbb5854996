//! Query permits, which share the store's readers fairly among connections.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::protocol::fair_queue::{FairQueue, Share};

/// The minimum time that is charged for a query that its client abandons, because the store may keep working on it.
const ABANDONED: Duration = Duration::from_millis(10);

/// A semaphore whose next permit goes to the client that has used the least of the store's time.
///
/// The store itself is first come, first served. So only enough callers to keep its readers busy may enter.
pub(crate) struct QueryPermits(Mutex<PermitState>);

struct PermitState {
    /// The number of further permits that may be handed out.
    free_slots: usize,
    waiting: FairQueue<oneshot::Sender<Slot>>,
}

/// One unit of the semaphore's capacity. Dropping it frees the slot, unless it is `None`: no client has taken it then.
struct Slot(Option<Arc<QueryPermits>>);

/// The right to make one call to the store. The time for which it is held is charged to the client.
pub(crate) struct QueryPermit<'a> {
    /// The client's record of how much time it has used.
    share: &'a Share,
    began: Instant,
    /// True once the store has answered. A permit that is dropped earlier costs at least `ABANDONED`.
    is_complete: bool,
    _slot: Slot,
}

impl QueryPermits {
    pub(crate) fn new(slots: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(PermitState {
            free_slots: slots,
            waiting: FairQueue::default(),
        })))
    }

    /// Waits for a permit for the client with this share.
    pub(crate) async fn acquire<'a>(self: &Arc<Self>, share: &'a Share) -> QueryPermit<'a> {
        let (sender, receiver) = oneshot::channel();

        // The cost is 0 for now. The permit charges the real time when it is dropped.
        self.0.lock().waiting.push(share, 0, sender);
        self.assign_free_slots();

        let slot = receiver.await.expect("nobody is left in the queue");
        QueryPermit {
            share,
            began: Instant::now(),
            is_complete: false,
            _slot: slot,
        }
    }

    /// Hands the free slots to the waiting clients, those with the least use first.
    fn assign_free_slots(self: &Arc<Self>) {
        let mut state = self.0.lock();
        while state.free_slots > 0
            && let Some(next) = state.waiting.pop()
        {
            match next.send(Slot(Some(Arc::clone(self)))) {
                Ok(()) => state.free_slots -= 1,
                // The client has left, so the slot stays free. With `Some`, its `drop` would deadlock on `state`.
                Err(mut slot) => slot.0 = None,
            }
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(permits) = self.0.take() {
            permits.0.lock().free_slots += 1;
            permits.assign_free_slots();
        }
    }
}

impl QueryPermit<'_> {
    /// Releases the permit of a query that the store has answered.
    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for QueryPermit<'_> {
    fn drop(&mut self) {
        let mut time = self.began.elapsed();
        if !self.is_complete {
            time = time.max(ABANDONED);
        }
        self.share
            .charge(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::{ABANDONED, QueryPermits};
    use crate::protocol::fair_queue::Share;

    #[test]
    fn relay_20_the_next_query_is_that_of_the_client_that_used_the_least_time() {
        let cx = &mut Context::from_waker(Waker::noop());
        let permits = QueryPermits::new(1);
        let [busy, idle] = [Share::default(), Share::default()];
        let mut running = pin!(permits.acquire(&busy));
        let std::task::Poll::Ready(running) = running.as_mut().poll(cx) else {
            panic!("a slot is free");
        };
        busy.charge(u64::MAX / 2);
        let mut again = pin!(permits.acquire(&busy));
        assert!(again.as_mut().poll(cx).is_pending());
        let mut gone = Box::pin(permits.acquire(&idle));
        let mut first = pin!(permits.acquire(&idle));
        assert!(gone.as_mut().poll(cx).is_pending() && first.as_mut().poll(cx).is_pending());
        drop(gone);
        running.complete();
        assert!(again.as_mut().poll(cx).is_pending());
        let std::task::Poll::Ready(first) = first.as_mut().poll(cx) else {
            panic!("it is next");
        };
        drop(first);
        assert!(again.as_mut().poll(cx).is_ready());
    }

    #[test]
    fn relay_20_a_query_that_is_abandoned_counts_for_a_minimum_time() {
        let cx = &mut Context::from_waker(Waker::noop());
        let permits = QueryPermits::new(1);
        let share = Share::default();
        let _ = pin!(permits.acquire(&share)).poll(cx);
        assert!(u128::from(share.used()) >= ABANDONED.as_nanos());
        assert_eq!(permits.0.lock().free_slots, 1);
    }
}
