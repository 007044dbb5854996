//! The waker with which the body of a call, such as a step or a sleep of a job's handler, is polled.
//!
//! Before a job sleeps, the sequencer must know whether the handler awaits [other work](super::catch_up::OtherWork).
//! Each pending future keeps a clone of the handler's waker, so the sequencer counts the clones that no call holds. But
//! a database thread or a timer may keep a waker after its call has ended, which would look like other work. So a call
//! gives its body a `CallWaker`, which holds the call's only clone of the handler's waker.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Wake, Waker},
};

/// Passes each wake on to the future that has last polled the call.
#[derive(Debug, Default)]
pub(super) struct CallWaker(Mutex<Option<Waker>>);

impl CallWaker {
    /// Sets the waker to which wakes are forwarded.
    pub(super) fn register(&self, caller: &Waker) {
        *self.caller() = Some(caller.clone());
    }

    /// Drops the caller's waker when the call ends. Later wakes do nothing.
    pub(super) fn disconnect(&self) {
        *self.caller() = None;
    }

    /// Returns `true` if the registered waker is a clone of `waker`.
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
        workflows::replay::{
            rank::Rank,
            sequencer::{Driver, Sequencer},
        },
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
