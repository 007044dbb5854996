//! A call's side of [the sequencer](super): it sets its own state, and waits until the driver lets it continue.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use super::{CallState, Sequencer};
use crate::{
    Name,
    workflows::replay::{call_waker::CallWaker, rank::Rank},
};

/// If a call is polled this often within one poll of its handler, the handler is blocking on it with its own
/// executor. The driver cannot run then, so the call continues without a permit.
const POLLS_WHEN_BLOCKING: u32 = 100;

/// One call of a step, a wait or the like.
pub(crate) struct Call<'s> {
    pub(super) sequencer: &'s Sequencer,
    pub(super) id: u64,
    pub(super) waker: Arc<CallWaker>,
}

impl Call<'_> {
    /// Runs the body of the call. The body is boxed, because each level of nested steps would otherwise
    /// multiply the size of the handler's future.
    pub(crate) fn run<T>(&self, body: impl Future<Output = T>) -> impl Future<Output = T> {
        let mut body = Box::pin(body);
        let waker = Waker::from(Arc::clone(&self.waker));
        poll_fn(move |cx| {
            let _current = self.become_current(cx.waker());
            body.as_mut().poll(&mut Context::from_waker(&waker))
        })
    }

    /// True if the work of a step has made this call.
    pub(crate) fn is_nested(&self) -> bool {
        let calls = self.sequencer.calls();
        calls
            .entries
            .get(&self.id)
            .is_some_and(|entry| entry.parent.is_some())
    }

    /// Records that the handler still polls this call, for a call that is not polled through `run`.
    pub(crate) fn note_poll(&self, waker: &Waker) {
        drop(self.become_current(waker));
    }

    /// Runs the work of a step.
    pub(crate) async fn run_work<T>(&self, work: impl Future<Output = T>) -> T {
        self.set_state(CallState::RunsWork);
        self.sequencer
            .calls()
            .entries
            .entry(self.id)
            .and_modify(|entry| entry.has_begun = true);
        let result = work.await;
        self.set_state(CallState::RunsBookkeeping);
        result
    }

    /// Waits until all calls with a lower rank have had their permits.
    pub(crate) async fn wait_for_permit(&self, rank: Rank) {
        self.park(CallState::WantsPermit {
            rank,
            waits_for_running_work: false,
        })
        .await;
    }

    /// Like [`wait_for_permit`](Self::wait_for_permit), but also waits until no other step is running.
    pub(crate) async fn wait_to_fail(&self, rank: Rank) {
        self.park(CallState::WantsPermit {
            rank,
            waits_for_running_work: true,
        })
        .await;
    }

    /// Lets the job sleep until this step has a value. Returns only if the job stays awake, so that the
    /// caller can check for the value again.
    pub(crate) async fn wait_for(&self, step: Name) {
        self.park(CallState::AwaitsValue(step)).await;
    }

    /// Enters `state`, and waits until the driver resumes the call.
    async fn park(&self, state: CallState) {
        let needs_permit = matches!(state, CallState::WantsPermit { .. });
        let parked_in = self.set_state(state);
        // The polls of this call within the handler's poll number `parked_in`.
        let mut polls = 0;

        poll_fn(|cx| {
            let calls = self.sequencer.calls();
            let is_resumed = calls
                .entries
                .get(&self.id)
                .is_none_or(|entry| entry.state == CallState::RunsBookkeeping);
            if is_resumed || polls == POLLS_WHEN_BLOCKING {
                return Poll::Ready(());
            }

            // The handler may block on this call with its own executor, which polls again only after a wake. So the
            // call wakes itself until the handler returns to the driver, or until `POLLS_WHEN_BLOCKING` is reached.
            if needs_permit && calls.handler_polls == parked_in {
                polls += 1;
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
        self.set_state(CallState::RunsBookkeeping);
    }

    /// Sets the call's state, and returns the number of the handler's current poll.
    fn set_state(&self, state: CallState) -> u64 {
        let mut calls = self.sequencer.calls();
        calls.changes += 1;
        calls
            .entries
            .entry(self.id)
            .and_modify(|entry| entry.state = state);
        calls.handler_polls
    }

    /// Begins a poll of this call: stores the caller's waker, and clears `is_stalled`. Until the guard is
    /// dropped, new calls count as nested in this one.
    fn become_current(&self, waker: &Waker) -> CurrentCallGuard<'_> {
        self.waker.register(waker);
        let mut calls = self.sequencer.calls();
        calls
            .entries
            .entry(self.id)
            .and_modify(|entry| entry.is_stalled = false);
        CurrentCallGuard {
            sequencer: self.sequencer,
            outer: calls.polled_call.replace(self.id),
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.waker.disconnect();
        let mut calls = self.sequencer.calls();
        calls.changes += 1;
        calls.entries.remove(&self.id);
    }
}

/// Restores the current call, also after a panic.
struct CurrentCallGuard<'s> {
    sequencer: &'s Sequencer,
    outer: Option<u64>,
}

impl Drop for CurrentCallGuard<'_> {
    fn drop(&mut self) {
        self.sequencer.calls().polled_call = self.outer;
    }
}
