//! Finds out whether a relay reconciles (NIP-77), without making a client's user wait (SYNC-15).
//!
//! A relay that ignores the first `NEG-OPEN` cannot be told from a slow one. Once the answer is *overdue*, the catch-up
//! goes on by pages. If the answer still comes, that work is repeated by reconciliation, which skips the stored events,
//! and finds those that pages cannot reach. If no answer comes within `FIRST_ANSWER_TIMEOUT`, the catch-up keeps to
//! pages.
//!
//! The verdict is in `RelayLimits::reconciliation`.

use std::{mem, time::Duration};

use tokio::time::Instant;

use super::{
    CatchUp, Purpose, Task, reconciliation::FIRST_ANSWER_TIMEOUT, recovery::RECONCILIATION_ATTEMPTS,
    relay_limits::Support,
};
use crate::{client::sets, mode::Mode, state::State};

/// The time after which the answer is overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);

/// The wait for an overdue answer, and the work to repeat if it still comes.
#[derive(Default)]
pub(super) struct SupportTest {
    /// True once the relay has answered late. Its later answers never count as overdue.
    is_slow: bool,
    /// The time at which an overdue answer on this connection is given up.
    deadline: Option<Instant>,
    /// The number of overdue answers since the last verdict. There can be several, because each lost connection
    /// needs a new `NEG-OPEN`.
    attempts: u32,
    /// The tasks that have finished since the first overdue answer, in their order.
    finished: Vec<Task>,
    /// The number of possible gaps before the first overdue answer. Later ones are dropped if the tasks are
    /// repeated.
    earlier_gaps: usize,
}

impl SupportTest {
    /// The state after a verdict, which only remembers whether the relay is slow.
    pub(super) fn renewed(&self) -> Self {
        Self {
            is_slow: self.is_slow,
            ..Self::default()
        }
    }

    /// Returns `true` while a late answer may still arrive on this connection.
    pub(super) fn is_overdue(&self) -> bool {
        self.deadline.is_some()
    }

    /// Remembers a finished task for repeating, if an answer was overdue.
    pub(super) fn note_finished(&mut self, task: Task) {
        if self.attempts > 0 && !self.repeats(&task) {
            self.finished.push(task);
        }
    }

    /// Returns `true` if repeating the finished tasks also does this one.
    fn repeats(&self, task: &Task) -> bool {
        // Only a task that transfers events can be covered by another. A task that fetches deletion requests must keep
        // its place, after the events that those requests delete.
        self.finished.iter().any(|finished| {
            [finished.purpose, task.purpose] == [Purpose::Events; 2]
                && finished.direction == task.direction
                && sets::contains(&finished.filter, &task.filter)
        })
    }
}

impl CatchUp {
    /// The time after which the answer to a message of a reconciliation is overdue. Only a client's first one has such
    /// a limit, because only there a user waits.
    pub(super) fn overdue_after(&self, mode: &Mode) -> Duration {
        let is_test = self.limits.reconciliation == Support::Unknown && !self.support_test.is_slow;
        if is_test && mode.is_client() {
            OVERDUE_AFTER
        } else {
            Duration::MAX
        }
    }

    /// The time at which an overdue answer is given up. The main loop must wake then, or it would accept a later one.
    pub(crate) fn late_answer_deadline(&self) -> Option<Instant> {
        self.support_test.deadline
    }
}

impl State {
    /// Stops waiting for the first answer of the reconciliation `id`, but keeps watching for it.
    pub(super) fn leave_unanswered(&mut self, id: &str) {
        self.peer.watch_overdue(id);

        let test = &mut self.catch_up.support_test;
        if test.attempts == 0 {
            test.earlier_gaps = self.catch_up.possible_gaps.len();
        }
        test.attempts += 1;
        // `OVERDUE_AFTER` of the relay's time to answer has passed already.
        test.deadline = Some(Instant::now() + FIRST_ANSWER_TIMEOUT.saturating_sub(OVERDUE_AFTER));
    }

    /// Switches to reconciliation if an overdue answer has come, or settles on pages if its time is up. Returns
    /// `true` if finished tasks are back on the stack.
    pub(crate) fn conclude_support_test(&mut self) -> bool {
        let has_late_answer = self.peer.take_late_answer();
        let test = &mut self.catch_up.support_test;
        let support = &mut self.catch_up.limits.reconciliation;
        if test.attempts == 0 {
            return false;
        }

        // The relay does reconcile: it has answered the overdue `NEG-OPEN`, or a later one.
        if has_late_answer || *support == Support::Supported {
            test.is_slow = true;
            self.repeat_finished_tasks();
            return true;
        }

        let is_lost = self.peer.session.is_none();
        let has_expired = test.deadline.is_some_and(|deadline| deadline <= Instant::now());
        // A relay that loses the connection after several `NEG-OPEN`s in a row counts as ignoring them.
        if has_expired || is_lost && test.attempts >= RECONCILIATION_ATTEMPTS {
            tracing::warn!("the relay ignores reconciliation (NIP-77), so its events are read page by page");
            *support = Support::Unsupported;
        }

        // With the verdict for pages, no task will be repeated. Without a verdict, a lost connection ends only this
        // attempt, and the finished tasks are kept for the next one.
        if *support == Support::Unsupported {
            *test = test.renewed();
        } else if is_lost {
            test.deadline = None;
        }
        false
    }

    /// Puts the tasks that were done by pages back on the stack, in place of the tasks that they contain.
    fn repeat_finished_tasks(&mut self) {
        // Drop the progress of the current task, so that the stack can change.
        self.restart_task();
        let catch_up = &mut self.catch_up;
        let renewed = catch_up.support_test.renewed();
        let test = mem::replace(&mut catch_up.support_test, renewed);

        catch_up.possible_gaps.truncate(test.earlier_gaps);
        catch_up.tasks.retain(|task| !test.repeats(task));
        // The last task of the stack runs first, so reversing keeps the original order.
        catch_up.tasks.extend(test.finished.into_iter().rev());
    }
}
