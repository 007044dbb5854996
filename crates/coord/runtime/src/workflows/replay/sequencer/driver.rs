//! Polls a job's handler, and decides what follows whenever the handler is *idle*: pending, and not woken (CP-07).
//!
//! The driver gives the next permit, waits for the handler's [`OtherWork`], or ends the run so that the job sleeps. In this
//! process, other work shows as a clone of the handler's waker that no call holds.
//!
//! A call has *stalled* if the handler has stopped polling it, like a pinned future outside its `select!`. The driver finds
//! that out by waking the call. [The sequencer](super) has the calls and the invariants.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use esker_db_api::{Instant, sleep};
use futures_util::{FutureExt as _, task::AtomicWaker};
use tokio::sync::Semaphore;

use super::{CallState, Calls, PermitRequest, Sequencer};
use crate::{
    BoxFuture, Name,
    workflows::replay::{
        catch_up::{OtherWork, ReplayProgress},
        probes::Departure,
    },
};

/// How long the driver delays a sleep, or a permit that would skip a value of an earlier run, for other work.
const OTHER_WORK_TIMEOUT: Duration = Duration::from_secs(1);

/// How often waiting calls check the store for their values while the job stays awake.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of polls of a handler after which the driver yields to other futures.
const POLLS_IN_A_ROW: usize = 64;

/// The waker of a handler. Its clones show whether the handler awaits anything besides its calls.
#[derive(Default)]
struct HandlerWaker {
    /// The waker of the task that runs the driver. It is empty while the driver polls the handler.
    task: AtomicWaker,
    /// True if the handler was woken since the start of its latest poll, so that it is not idle.
    is_woken: AtomicBool,
}

impl Wake for HandlerWaker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, SeqCst);
        self.task.wake();
    }
}

/// What the driver does about an idle handler.
enum DriverDecision {
    /// Polls the handler again at once, because a call was woken.
    PollAgain,
    /// Waits for a wake, with an optional timeout.
    Wait(Option<Duration>),
    /// Keeps the job awake, and lets the waiting calls check for their values periodically.
    StayAwake,
    /// Ends the run.
    Suspend(Suspension),
}

/// The reason to drop a handler that has not returned.
pub(crate) enum Suspension {
    /// The job sleeps until one of these steps has a value.
    Sleep {
        steps: Vec<Name>,
        /// True if the handler also awaits a future that is not a call, which is dropped with it.
        drops_other_work: bool,
    },
    /// The job goes back to its queue, because this worker's code may lack a patch that the job has used (CP-22).
    Depart(Departure),
}

impl DriverDecision {
    /// Pauses for a branch that may be on its way to a saved step, unless `progress` refuses that.
    ///
    /// It may refuse if the step follows a patch that this worker's code seems to lack. All such jobs would wait in vain
    /// and fill the worker's slots. So only one run waits, the probe, and the others give their jobs back.
    fn wait_or_depart(pause: Duration, progress: &mut ReplayProgress) -> Self {
        match progress.ask_to_wait() {
            Some(departure) => Self::Suspend(Suspension::Depart(departure)),
            None => Self::Wait(Some(pause)),
        }
    }
}

/// The latest test whether a call has stalled.
#[derive(Clone, Copy, PartialEq)]
struct StallTest {
    call_id: u64,
    /// `Calls::changes` at that time.
    changes: u64,
}

/// The wait that `OTHER_WORK_TIMEOUT` limits. It starts anew when the calls change.
#[derive(Clone, Copy)]
struct OtherWorkWait {
    /// `Calls::changes` at its start.
    changes: u64,
    since: Instant,
}

/// Polls a handler, and gives its calls their permits.
pub(crate) struct Driver<'s> {
    sequencer: &'s Sequencer,
    /// Made at the first call, so that a handler without steps pays nothing.
    waker: Option<Arc<HandlerWaker>>,
    stall_test: Option<StallTest>,
    other_work_wait: Option<OtherWorkWait>,
    /// How long the job stays awake for a step that has begun its work and then stalled.
    longest_stall: Duration,
    /// The time at which such a step first kept the job awake. Each permit resets it.
    stalled_since: Option<Instant>,
    /// The timer of `DriverDecision::Wait`.
    wait_timer: Option<BoxFuture<'static, ()>>,
    /// The timer of `DriverDecision::StayAwake`.
    recheck_timer: Option<BoxFuture<'static, ()>>,
}

impl<'s> Driver<'s> {
    pub(crate) fn new(sequencer: &'s Sequencer, longest_stall: Duration) -> Self {
        Self {
            sequencer,
            waker: None,
            stall_test: None,
            other_work_wait: None,
            longest_stall,
            stalled_since: None,
            wait_timer: None,
            recheck_timer: None,
        }
    }

    /// Resolves to the handler's result, or to the reason why it must be dropped.
    pub(crate) fn poll<F: Future>(
        &mut self,
        mut handler: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<F::Output, Suspension>> {
        // Until its first call, the handler is polled like any future.
        if !self.sequencer.has_made_call.load(SeqCst) {
            let polled = handler.as_mut().poll(cx);
            if polled.is_ready() || !self.sequencer.has_made_call.load(SeqCst) {
                return polled.map(Ok);
            }
        }

        let handler_waker = Arc::clone(self.waker.get_or_insert_default());
        self.sequencer.calls().task_waker = Some(cx.waker().clone());
        let waker = Waker::from(Arc::clone(&handler_waker));
        for _ in 0..POLLS_IN_A_ROW {
            // A wake during this poll need not wake the task, because the loop checks `is_woken`.
            handler_waker.task.take();
            handler_waker.is_woken.store(false, SeqCst);
            self.sequencer.calls().handler_polls += 1;
            if let Poll::Ready(result) = handler.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(Ok(result));
            }
            if !has_budget() {
                break;
            }

            // A pending future keeps a clone of the waker, so clones that no call holds reveal other work. Three
            // references are the driver's own: `self.waker`, `handler_waker` and `waker`.
            let clones = Arc::strong_count(&handler_waker) - 3;
            if handler_waker.is_woken.load(SeqCst) {
                continue;
            }

            let polls_again = match self.decide(&waker, clones) {
                DriverDecision::PollAgain => true,
                DriverDecision::Suspend(suspension) => return Poll::Ready(Err(suspension)),
                DriverDecision::Wait(timeout) => self.restart_wait_timer(timeout, cx),
                DriverDecision::StayAwake => self.recheck_if_due(cx),
            };
            handler_waker.task.register(cx.waker());
            if !polls_again && !handler_waker.is_woken.load(SeqCst) {
                return Poll::Pending;
            }
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Decides what follows when the handler is idle. `clones` is the number of futures that hold its `waker`.
    fn decide(&mut self, waker: &Waker, clones: usize) -> DriverDecision {
        let sequencer = self.sequencer;
        let mut guard = sequencer.calls();
        let calls = &mut *guard;

        let next = calls.next_request();
        if next.is_none() && calls.awaited_steps().next().is_none() {
            return DriverDecision::Wait(None);
        }
        if let Some(id) = calls.blocking_call(next) {
            return self.test_for_stall(calls, id);
        }

        let other_work = sequencer.other_work(clones > calls.count_holders(waker));
        match next {
            Some(request) => self.give_or_delay_permit(calls, request, other_work),
            None => self.sleep_or_delay(calls, other_work),
        }
    }

    /// Gives the next permit, unless a branch with other work may be on its way to a call that came first in an earlier run.
    fn give_or_delay_permit(
        &mut self,
        calls: &mut Calls,
        request: PermitRequest,
        other_work: OtherWork,
    ) -> DriverDecision {
        // Passing a saved step that the handler has not asked for looks like changed code, so this wait may take a minute.
        if let Some(pause) = calls.progress.continue_wait(request.rank, other_work) {
            return DriverDecision::wait_or_depart(pause, &mut calls.progress);
        }
        if calls.unreplayed_values.would_be_skipped_by(request.rank)
            && other_work.may_make_call()
            && !calls.has_running_work()
            && let Some(decision) = self.wait_briefly_for_other_work(calls)
        {
            return decision;
        }

        self.stalled_since = None;
        calls.give_permit(request, other_work);
        DriverDecision::PollAgain
    }

    /// Decides about a job whose calls all wait for values.
    fn sleep_or_delay(&mut self, calls: &mut Calls, other_work: OtherWork) -> DriverDecision {
        let drops_other_work = other_work.is_dropped_by_sleep();
        if drops_other_work && let Some(decision) = self.wait_briefly_for_other_work(calls) {
            return decision;
        }
        if self.sequencer.stays_awake.load(SeqCst) || self.waits_for_stalled_work(calls) {
            return DriverDecision::StayAwake;
        }

        DriverDecision::Suspend(Suspension::Sleep {
            steps: calls.awaited_steps().cloned().collect(),
            drops_other_work,
        })
    }

    /// Returns `None` once `OTHER_WORK_TIMEOUT` is over.
    fn wait_briefly_for_other_work(&mut self, calls: &mut Calls) -> Option<DriverDecision> {
        let Some(pause) = self.continue_other_work_wait(calls.changes) else {
            // No later call waits for the values that the handler has not asked for.
            calls.unreplayed_values.forget_all();
            return None;
        };
        Some(DriverDecision::wait_or_depart(pause, &mut calls.progress))
    }

    /// Tests whether the call that holds up a decision has stalled. If it has passed that test and nothing has changed
    /// since, the handler still polls it, and the driver waits for it.
    fn test_for_stall(&mut self, calls: &mut Calls, id: u64) -> DriverDecision {
        let test = StallTest {
            call_id: id,
            changes: calls.changes,
        };
        if self.stall_test.replace(test) == Some(test) {
            return if calls.awaited_steps().next().is_some() {
                DriverDecision::StayAwake
            } else {
                DriverDecision::Wait(None)
            };
        }

        // If the handler still polls the call after this wake, that poll clears the flag. Otherwise the call stops holding
        // up the others.
        calls.entries.entry(id).and_modify(|entry| {
            entry.is_stalled = true;
            entry.wake();
        });
        DriverDecision::PollAgain
    }

    /// Begins or continues the wait for other work, and returns its next pause. Returns `None` if the calls have not
    /// changed for `OTHER_WORK_TIMEOUT`.
    ///
    /// Dropping a clone of the waker wakes nobody, so the driver polls. Each pause is as long as the wait so far, which
    /// doubles the pauses.
    fn continue_other_work_wait(&mut self, changes: u64) -> Option<Duration> {
        let ongoing = self.other_work_wait.filter(|wait| wait.changes == changes);
        let since = ongoing.map_or_else(Instant::now, |wait| wait.since);
        self.other_work_wait = Some(OtherWorkWait { changes, since });

        let waited = since.elapsed();
        let left = OTHER_WORK_TIMEOUT.checked_sub(waited)?;
        Some(waited.min(left).max(Duration::from_millis(1)))
    }

    /// Sleeping would discard the work that a stalled step has begun, so that step gets `longest_stall` to resume.
    fn waits_for_stalled_work(&mut self, calls: &Calls) -> bool {
        let is_half_done = calls
            .entries
            .values()
            .any(|entry| entry.has_begun && entry.is_stalled);
        is_half_done && self.stalled_since.get_or_insert_with(Instant::now).elapsed() < self.longest_stall
    }

    /// Replaces the timer of the previous wait, and returns whether the new one has fired already.
    fn restart_wait_timer(&mut self, timeout: Option<Duration>, cx: &mut Context<'_>) -> bool {
        self.wait_timer = timeout.map(|timeout| sleep(timeout).boxed());
        self.wait_timer
            .as_mut()
            .is_some_and(|timer| timer.poll_unpin(cx).is_ready())
    }

    /// Wakes the waiting calls if their next check is due, and returns whether it was.
    fn recheck_if_due(&mut self, cx: &mut Context<'_>) -> bool {
        let timer = self
            .recheck_timer
            .get_or_insert_with(|| sleep(RECHECK_INTERVAL).boxed());
        if timer.poll_unpin(cx).is_pending() {
            return false;
        }

        self.recheck_timer = None;
        for entry in self.sequencer.calls().entries.values_mut() {
            if matches!(entry.state, CallState::AwaitsValue(_)) {
                entry.state = CallState::RunsBookkeeping;
                entry.wake();
            }
        }
        true
    }
}

/// Returns `false` if the task has spent tokio's cooperative budget. `select!` then skips branches that are
/// ready, so the handler only seems idle.
///
/// Acquiring a free semaphore is pending only in that case, which makes it a test of the budget.
fn has_budget() -> bool {
    Semaphore::new(1).acquire().now_or_never().is_some()
}
