//! Finds out whether a relay reconciles (NIP-77), without making a client's user wait (SYNC-15).
//!
//! A relay that ignores the first `NEG-OPEN`, the *probe*, cannot be told from a slow one. Once the answer is
//! overdue, the catch-up goes on by pages. If the answer still comes, that work is repeated by reconciliation,
//! which skips the stored events, and finds those that pages cannot reach. If no answer comes within
//! `FIRST_ANSWER_TIMEOUT`, the probe *expires*, and the catch-up keeps to pages.
//!
//! The verdict is in `RelayLimits::reconciles`.

use std::{mem, time::Duration};

use tokio::time::Instant;

use super::{
    CatchUp, Purpose, Task, reconciliation::FIRST_ANSWER_TIMEOUT, recovery::RECONCILIATION_ATTEMPTS,
};
use crate::{
    Failure,
    client::sets,
    mode::Mode,
    refusal::{RefusalCause, RelayRefusal},
    state::State,
};

/// The time after which the answer is overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);

/// The state of an overdue probe, and the work to repeat if its answer still comes.
#[derive(Default)]
pub(super) struct Probe {
    /// True once the relay has answered late. Its later answers never count as overdue.
    is_slow: bool,
    /// The time at which an overdue answer on this connection is given up.
    deadline: Option<Instant>,
    /// The number of overdue probes since the last verdict. There can be several, because a probe cannot be answered
    /// once its connection is lost.
    attempts: u32,
    /// The tasks that have finished since the first overdue probe, in their order.
    finished: Vec<Task>,
    /// The number of possible gaps before the first overdue probe. Later ones are dropped if the tasks are
    /// repeated.
    earlier_gaps: usize,
}

impl Probe {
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

    /// Remembers a finished task for repeating, if a probe was overdue.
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
    /// The time after which the answer to a message of a reconciliation is overdue. Only a client's probe has such a
    /// limit, because only there a user waits.
    pub(super) fn overdue_after(&self, mode: &Mode) -> Duration {
        let is_probe = self.limits.reconciles.is_none() && !self.probe.is_slow;
        if is_probe && mode.is_client() {
            OVERDUE_AFTER
        } else {
            Duration::MAX
        }
    }

    /// The time at which an overdue probe expires. The main loop must wake then, or it would accept a later answer.
    pub(crate) fn probe_deadline(&self) -> Option<Instant> {
        self.probe.deadline
    }
}

impl State {
    /// Stops waiting for the answer to the probe with the subscription id `id`, but keeps watching for it. Returns a
    /// transient failure, which ends the current step of the catch-up.
    pub(super) fn leave_unanswered(&mut self, id: &str) -> Failure {
        self.peer.watch_overdue(id);

        let probe = &mut self.catch_up.probe;
        if probe.attempts == 0 {
            probe.earlier_gaps = self.catch_up.possible_gaps.len();
        }
        probe.attempts += 1;
        // `OVERDUE_AFTER` of the relay's time to answer has passed already.
        probe.deadline = Some(Instant::now() + FIRST_ANSWER_TIMEOUT.saturating_sub(OVERDUE_AFTER));
        Failure::Refused(RelayRefusal::own(
            RefusalCause::Transient,
            "it has not answered yet",
        ))
    }

    /// Switches to reconciliation if an overdue probe was answered, or settles on pages if it has expired. Returns
    /// `true` if finished tasks are back on the stack.
    pub(crate) fn follow_probe(&mut self) -> bool {
        let has_late_answer = self.peer.take_late_answer();
        let probe = &mut self.catch_up.probe;
        let reconciles = &mut self.catch_up.limits.reconciles;
        if probe.attempts == 0 {
            return false;
        }

        // The relay does reconcile: it has answered the overdue probe, or a later one.
        if has_late_answer || *reconciles == Some(true) {
            probe.is_slow = true;
            self.repeat_finished_tasks();
            return true;
        }

        let is_lost = self.peer.session.is_none();
        let has_expired = probe.deadline.is_some_and(|deadline| deadline <= Instant::now());
        // A relay that loses the connection after several probes in a row counts as ignoring them.
        if has_expired || is_lost && probe.attempts >= RECONCILIATION_ATTEMPTS {
            tracing::warn!("the relay ignores reconciliation (NIP-77), so its events are read page by page");
            *reconciles = Some(false);
        }

        // With the verdict for pages, no task will be repeated. Without a verdict, a lost connection ends only this
        // probe, and the finished tasks are kept for the next one.
        if *reconciles == Some(false) {
            *probe = probe.renewed();
        } else if is_lost {
            probe.deadline = None;
        }
        false
    }

    /// Puts the tasks that were done by pages back on the stack, in place of the tasks that they contain.
    fn repeat_finished_tasks(&mut self) {
        // Drop the progress of the current task, so that the stack can change.
        self.restart_task();
        let catch_up = &mut self.catch_up;
        let renewed = catch_up.probe.renewed();
        let probe = mem::replace(&mut catch_up.probe, renewed);

        catch_up.possible_gaps.truncate(probe.earlier_gaps);
        catch_up.tasks.retain(|task| !probe.repeats(task));
        // The last task of the stack runs first, so reversing keeps the original order.
        catch_up.tasks.extend(probe.finished.into_iter().rev());
    }
}
