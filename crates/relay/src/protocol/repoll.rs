//! Lets the parts of one task hand work to each other without a context switch.
//!
//! Tokio treats a task that wakes itself as one that yields, and wakes another thread to share the work. A
//! connection would cause that twice for each query: from reading to the query, and from there to writing.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::AcqRel},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::task::AtomicWaker;

/// The most polls in a row before other tasks run. A future's own yield looks like any other wake, so it needs this
/// limit.
const POLLS: usize = 4;

/// The future is not being polled, so a wake must go to the task.
const WAITING: u8 = 0;
/// The future is being polled, and has not been woken since that poll began.
const POLLING: u8 = 1;
/// The future was woken, and needs another poll.
const WOKEN: u8 = 2;

/// The waker that the future gets. It passes a wake on to the real task only between polls.
#[derive(Default)]
struct Wakes {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        if self.state.swap(WOKEN, AcqRel) == WAITING {
            self.task.wake();
        }
    }
}

/// Runs a future, and polls it again at once if it was woken during a poll.
pub(crate) fn repoll<F: Future>(mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
    let wakes = Arc::new(Wakes::default());
    let own = Waker::from(Arc::clone(&wakes));
    poll_fn(move |cx| {
        wakes.task.register(cx.waker());
        for _ in 0..POLLS {
            wakes.state.swap(POLLING, AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&own));

            // If the state is still `POLLING`, no wake came during the poll.
            if polled.is_ready() || wakes.state.swap(WAITING, AcqRel) == POLLING {
                return polled;
            }
        }

        // The future still has work, so yield to other tasks and come back.
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::atomic::Ordering::Acquire};

    use super::*;

    /// Polls a future that wakes itself so many times. Returns its polls, and whether the task was woken.
    fn run(own_wakes: usize) -> (usize, bool) {
        let (task, mut polls) = (Arc::new(Wakes::default()), 0);
        let future = poll_fn(|cx| {
            polls += 1;
            if polls <= own_wakes {
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        });
        let waker = Waker::from(Arc::clone(&task));
        assert!(
            pin!(repoll(pin!(future)))
                .poll(&mut Context::from_waker(&waker))
                .is_pending()
        );
        (polls, task.state.load(Acquire) == WOKEN)
    }

    #[test]
    fn relay_20_a_connection_keeps_its_thread_for_one_query_but_not_for_ever() {
        assert_eq!(run(2), (3, false));
        assert_eq!(run(usize::MAX), (POLLS, true));
    }
}
