//! The waker with which a call's body is polled.
//!
//! The sequencer counts the clones of a handler's waker to see its other work. A database thread or a timer may keep
//! a waker for a while after its call has ended, so a call hands out this one instead, and holds the only clone.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Wake, Waker},
};

/// Passes each wake on to the future that has last polled the call.
#[derive(Debug, Default)]
pub(super) struct CallWaker(Mutex<Option<Waker>>);

impl CallWaker {
    pub(super) fn register(&self, caller: &Waker) {
        *self.caller() = Some(caller.clone());
    }

    /// Later wakes do nothing.
    pub(super) fn disconnect(&self) {
        *self.caller() = None;
    }

    pub(super) fn holds(&self, waker: &Waker) -> bool {
        let caller = self.caller();
        caller
            .as_ref()
            .is_some_and(|caller| caller.data() == waker.data())
    }

    fn caller(&self) -> MutexGuard<'_, Option<Waker>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // This wakes under the lock, because even a brief clone would look like other work.
        self.caller().iter().for_each(Waker::wake_by_ref);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        future::poll_fn,
        pin::pin,
        task::{Context, Poll},
        time::Duration,
    };

    use super::*;
    use crate::{
        Name,
        workflows::replay::sequencer::{Driver, Rank, Sequencer},
    };

    #[test]
    fn cp_17_a_waker_that_is_kept_after_its_call_is_no_other_work() {
        for is_kept_by_call in [true, false] {
            let (sequencer, kept) = (Sequencer::default(), Cell::new(None));
            let keep_waker = poll_fn(|cx| {
                kept.set(Some(cx.waker().clone()));
                Poll::Ready(())
            });
            let handler = pin!(async {
                let call = sequencer.enter();
                call.run(call.wait_for_permit(Rank::Load)).await;
                if is_kept_by_call {
                    call.run(keep_waker).await;
                } else {
                    keep_waker.await;
                }
                call.run(call.wait_for(Name::trusted("signal"))).await;
            });

            let mut driver = Driver::new(&sequencer, Duration::ZERO);
            let polled = driver.poll(handler, &mut Context::from_waker(Waker::noop()));
            assert_eq!(matches!(polled, Poll::Ready(Err(_))), is_kept_by_call);
        }
    }
}
