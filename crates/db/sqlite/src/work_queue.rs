//! A bounded first-in, first-out queue from async callers to worker threads.

use std::{
    collections::VecDeque,
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::sync::Semaphore;

/// Callers wait for capacity asynchronously, threads block until there is an item. A closed queue accepts no
/// more items, but threads still get those that it has.
pub(crate) struct WorkQueue<T> {
    state: Mutex<QueueState<T>>,
    /// Signalled when an item arrives, when the queue closes, and by `recheck`.
    ready: Condvar,
    /// One permit for each item that still fits.
    free_slots: Semaphore,
}

struct QueueState<T> {
    items: VecDeque<T>,
    /// An upper bound of the threads that sleep and were not woken. A thread adds one before each sleep, and only a
    /// push subtracts one, so a timeout leaves the count too high, which is harmless. A push wakes a thread only if
    /// this is not zero, which saves a system call.
    asleep: usize,
    closed: bool,
}

/// The queue is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Closed;

/// The result of [`WorkQueue::pop_within`].
pub(crate) enum Popped<T> {
    Item(T),
    TimedOut,
    Closed,
}

impl<T> WorkQueue<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        let state = QueueState {
            items: VecDeque::new(),
            asleep: 0,
            closed: false,
        };
        Self {
            state: Mutex::new(state),
            ready: Condvar::new(),
            free_slots: Semaphore::new(capacity),
        }
    }

    /// Adds `item` as soon as there is capacity. If the future is dropped before that, nothing is added.
    pub(crate) async fn push(&self, item: T) -> Result<(), Closed> {
        let slot = self.free_slots.acquire().await.map_err(|_| Closed)?;
        let wake = {
            let mut state = self.lock();
            if state.closed {
                return Err(Closed);
            }
            state.items.push_back(item);
            let wake = state.asleep > 0;
            state.asleep = state.asleep.saturating_sub(1);
            wake
        };

        // The thread that takes the item returns the permit.
        slot.forget();
        if wake {
            self.ready.notify_one();
        }
        Ok(())
    }

    /// Waits for the next item. `None` when the queue is closed and empty.
    pub(crate) fn pop(&self) -> Option<T> {
        self.pop_while(|| true)
    }

    /// Waits until the queue has an item or is closed, for at most `wait`.
    pub(crate) fn wait(&self, wait: Duration) {
        drop(self.lock_when_ready(wait));
    }

    fn lock_when_ready(&self, wait: Duration) -> MutexGuard<'_, QueueState<T>> {
        let sleeps = |state: &mut QueueState<T>| {
            let sleeps = state.items.is_empty() && !state.closed;
            state.asleep += usize::from(sleeps);
            sleeps
        };
        let waited = self.ready.wait_timeout_while(self.lock(), wait, sleeps);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Waits for the next item, for at most `wait`.
    pub(crate) fn pop_within(&self, wait: Duration) -> Popped<T> {
        self.pop_from(self.lock_when_ready(wait))
    }

    /// Takes the next item without waiting.
    pub(crate) fn pop_now(&self) -> Popped<T> {
        self.pop_from(self.lock())
    }

    fn pop_from(&self, mut state: MutexGuard<'_, QueueState<T>>) -> Popped<T> {
        match state.items.pop_front() {
            Some(item) => {
                drop(state);
                self.free_slots.add_permits(1);
                Popped::Item(item)
            }
            None if state.closed => Popped::Closed,
            None => Popped::TimedOut,
        }
    }

    /// Waits for the next item for as long as `waiting` returns `true`. Returns `None` if the queue is empty, and
    /// either it is closed or `waiting` returns `false`. Call `recheck` whenever the result of `waiting` may have
    /// changed.
    pub(crate) fn pop_while(&self, waiting: impl Fn() -> bool) -> Option<T> {
        let mut state = self.lock();
        loop {
            if let Some(item) = state.items.pop_front() {
                drop(state);
                self.free_slots.add_permits(1);
                return Some(item);
            }

            if state.closed || !waiting() {
                return None;
            }
            state.asleep += 1;
            state = self.ready.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Lets the threads in [`pop_while`](Self::pop_while) check their condition again.
    pub(crate) fn recheck(&self) {
        // The lock keeps this from falling between a thread's check and its sleep, where the notification
        // would be lost.
        let _state = self.lock();
        self.ready.notify_all();
    }

    /// Moves up to `most` items to the end of `into`, in order and without waiting.
    pub(crate) fn take_waiting(&self, into: &mut VecDeque<T>, most: usize) {
        let taken = {
            let mut state = self.lock();
            let taken = state.items.len().min(most);
            into.extend(state.items.drain(..taken));
            taken
        };
        if taken > 0 {
            self.free_slots.add_permits(taken);
        }
    }

    /// Closes the queue. Callers that wait for capacity are refused, and threads that wait for an item are
    /// woken.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.free_slots.close();
        self.ready.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().items.len()
    }

    /// No code panics while it holds this lock, so the value behind a poisoned one is valid.
    fn lock(&self) -> MutexGuard<'_, QueueState<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn foundation_a_queue_keeps_its_order_and_refuses_items_after_its_close() {
        let queue = WorkQueue::new(3);
        for n in 0..3 {
            queue.push(n).await.unwrap();
        }
        queue.close();
        assert_eq!(queue.push(3).await, Err(Closed));
        assert_eq!(
            (queue.pop(), queue.pop(), queue.pop(), queue.pop()),
            (Some(0), Some(1), Some(2), None)
        );
    }

    #[tokio::test]
    async fn foundation_a_push_into_a_full_queue_waits() {
        let queue = WorkQueue::new(1);
        queue.push(0).await.unwrap();
        let mut second = Box::pin(queue.push(1));
        assert!(futures_poll(second.as_mut()).is_pending());
        assert_eq!(queue.pop(), Some(0));
        assert!(futures_poll(second.as_mut()).is_ready());
        let mut third = Box::pin(queue.push(2));
        assert!(futures_poll(third.as_mut()).is_pending());
        queue.close();
        assert_eq!(third.await, Err(Closed));
        assert_eq!(queue.pop(), Some(1));
        assert_eq!(queue.pop(), None);
    }

    #[tokio::test]
    async fn foundation_a_wait_for_an_item_ends_at_its_time() {
        let queue = WorkQueue::new(1);
        assert!(matches!(
            queue.pop_within(Duration::from_millis(1)),
            Popped::TimedOut
        ));
        queue.push(7).await.unwrap();
        assert!(matches!(
            queue.pop_within(Duration::from_mins(1)),
            Popped::Item(7)
        ));
        queue.close();
        assert!(matches!(queue.pop_within(Duration::from_mins(1)), Popped::Closed));
    }

    #[test]
    fn foundation_a_wait_for_an_item_ends_with_its_condition() {
        let queue = WorkQueue::<()>::new(1);
        let busy = std::sync::atomic::AtomicBool::new(true);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| queue.pop_while(|| busy.load(std::sync::atomic::Ordering::SeqCst)));
            busy.store(false, std::sync::atomic::Ordering::SeqCst);
            queue.recheck();
            assert_eq!(waiting.join().unwrap(), None);
        });
    }

    fn futures_poll<F: Future>(future: std::pin::Pin<&mut F>) -> std::task::Poll<F::Output> {
        future.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()))
    }
}
