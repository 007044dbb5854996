//! The turns that connections take at the store's readers.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::protocol::fair_queue::{FairQueue, Share};

/// The time that a query counts for if its client does not wait for the end. The store may go on with it.
const ABANDONED: Duration = Duration::from_millis(10);

/// A limited number of places at the store. Who has used the least of its time gets the next one.
///
/// The store answers its callers in the order in which they came. So only as many may call it as keep its readers busy.
pub(crate) struct QueryTurns(Mutex<State>);

struct State {
    free: usize,
    waiting: FairQueue<oneshot::Sender<Place>>,
}

/// A place at the store. It is empty if nobody was there to take it.
struct Place(Option<Arc<QueryTurns>>);

/// One turn at the store. Its time is charged to the client.
pub(crate) struct QueryTurn<'a> {
    share: &'a Share,
    began: Instant,
    is_complete: bool,
    _place: Place,
}

impl QueryTurns {
    pub(crate) fn new(places: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            free: places,
            waiting: FairQueue::default(),
        })))
    }

    /// Waits for a turn of the client with this share.
    pub(crate) async fn next<'a>(self: &Arc<Self>, share: &'a Share) -> QueryTurn<'a> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().waiting.push(share, 0, sender);
        self.give();
        let place = receiver.await.expect("nobody is left in the queue");
        QueryTurn {
            share,
            began: Instant::now(),
            is_complete: false,
            _place: place,
        }
    }

    /// Gives the free places to those who wait.
    fn give(self: &Arc<Self>) {
        let mut state = self.0.lock();
        while state.free > 0
            && let Some(next) = state.waiting.pop()
        {
            match next.send(Place(Some(Arc::clone(self)))) {
                Ok(()) => state.free -= 1,
                // The client has left.
                Err(mut place) => place.0 = None,
            }
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(turns) = self.0.take() {
            turns.0.lock().free += 1;
            turns.give();
        }
    }
}

impl QueryTurn<'_> {
    /// Ends the turn of a query that the store has answered.
    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for QueryTurn<'_> {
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

    use super::{ABANDONED, QueryTurns};
    use crate::protocol::fair_queue::Share;

    #[test]
    fn relay_20_the_next_query_is_that_of_the_client_that_used_the_least_time() {
        let cx = &mut Context::from_waker(Waker::noop());
        let turns = QueryTurns::new(1);
        let [busy, idle] = [Share::default(), Share::default()];
        let mut running = pin!(turns.next(&busy));
        let std::task::Poll::Ready(running) = running.as_mut().poll(cx) else {
            panic!("a place is free");
        };
        busy.charge(u64::MAX / 2);
        let mut again = pin!(turns.next(&busy));
        assert!(again.as_mut().poll(cx).is_pending());
        let mut gone = Box::pin(turns.next(&idle));
        let mut first = pin!(turns.next(&idle));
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
    fn relay_20_a_query_that_is_abandoned_counts_for_a_whole_turn() {
        let cx = &mut Context::from_waker(Waker::noop());
        let turns = QueryTurns::new(1);
        let share = Share::default();
        let _ = pin!(turns.next(&share)).poll(cx);
        assert!(u128::from(share.used()) >= ABANDONED.as_nanos());
        assert_eq!(turns.0.lock().free, 1);
    }
}
