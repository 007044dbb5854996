//! Decides which steps a redrive from a step undoes (CP-10).
//!
//! A redriven handler starts from the top, and gets the saved values without repeating their work. So a redrive from a step must
//! delete that step and the later ones. "Later" is measured in the orders that [`Step`] explains. Steps that an earlier release of
//! Esker has saved have no orders, and are called *old*.

use super::{
    replay_notes::COMPENSATION_NOTE,
    step_attempts::AttemptNote,
    steps::{Step, Timer},
};

/// What a redrive from a step does to a job's steps (CP-10).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StepReset {
    /// The steps to delete. Their children become ordinary jobs.
    pub forget: Vec<String>,
    /// The steps to keep, but to mark as not yet seen by the handler, as
    /// [`StepAction::Reopen`](crate::StepAction::Reopen) does.
    pub reopen: Vec<String>,
}

impl StepReset {
    /// Returns the reset that undoes the step `first`, and all that the handler did after it got that step's outcome.
    /// `steps` are all steps of the job.
    pub fn from(first: &Step, steps: &[Step]) -> Self {
        // Everything after this order is undone. It is `None` if `first` has no outcome, or is too old to have orders.
        let pivot = outcome_order(first, steps);

        // A signal that the handler has not asked for has no `begin_order` either, but is not old.
        let is_old = |step: &Step| step.begin_order.is_none() && step.signal_order.is_none();
        // True if `order`, which is one of the two orders of `step`, comes after the outcome of `first`.
        let is_later = |step: &Step, order: Option<i64>| match (pivot, order) {
            (Some(pivot), Some(order)) => order > pivot,
            // Every order comes after an old step. Nothing comes after a step that has no outcome yet.
            (None, Some(_)) => is_old(first),
            // Two old steps are compared by time.
            (_, None) => is_old(first) && is_old(step) && step.created_at > first.created_at,
        };

        let mut reset = Self::default();
        for step in steps {
            let has_children = step.children.is_some();
            // A timeout is deleted so that it starts again, unless the handler saw it expire before the pivot.
            let is_outdated_timeout = step.timer == Some(Timer::Timeout)
                && step
                    .answer_order
                    .is_none_or(|order| pivot.is_some_and(|pivot| order >= pivot));

            let list = if step.name == first.name {
                // The children are kept, and the handler joins them again.
                if has_children {
                    &mut reset.reopen
                } else {
                    &mut reset.forget
                }
            } else if is_outdated_timeout {
                &mut reset.forget
            } else if is_later(step, step.begin_order) {
                // A signal is kept, because its sender would not send it again.
                if step.is_signal() {
                    &mut reset.reopen
                } else {
                    &mut reset.forget
                }
            } else if has_children && is_later(step, step.answer_order) {
                // The children were spawned before the pivot, so only their join is undone.
                &mut reset.reopen
            } else {
                continue;
            };
            list.push(step.name.clone());
        }

        reset.forget_notes(steps);
        reset
    }

    /// Lets the redrive revive a job that has compensated for its failure (CP-23).
    #[must_use]
    pub fn forced(mut self) -> Self {
        self.forget.push(COMPENSATION_NOTE.to_owned());
        self
    }

    /// Returns `true` after [`forced`](Self::forced).
    pub fn is_forced(&self) -> bool {
        self.forget.iter().any(|name| name == COMPENSATION_NOTE)
    }

    /// Adds the outdated notes to `forget`, so that a step that runs again does not find notes about its deleted
    /// attempts.
    fn forget_notes(&mut self, steps: &[Step]) {
        for step in steps {
            let outdated = match AttemptNote::decode(step) {
                // `Fatal` says that the attempt's error has ended the job. The redrive itself adds a `Redriven` note
                // for each `Fatal` one. If the `Fatal` note is deleted, that new note must be deleted too.
                Some((AttemptNote::Fatal, attempt)) if self.forget.contains(&step.name) => {
                    AttemptNote::Redriven.name(attempt)
                }
                // The first four record that an attempt's work began and whether it crashed its process. `Awaited`
                // records that the handler was slow to ask for a saved step. All five describe earlier runs of the
                // handler, so they are always deleted.
                Some((
                    AttemptNote::Alone(_)
                    | AttemptNote::Survived(_)
                    | AttemptNote::OwnProcess(_)
                    | AttemptNote::Crashed
                    | AttemptNote::Awaited(_),
                    _,
                )) => step.name.clone(),
                // These notes let the handler skip a saved step, because the step has lost a race or belongs to a
                // finished code change. They are deleted only together with that step.
                Some((AttemptNote::Lost | AttemptNote::Retired, attempt))
                    if self.forget.iter().any(|name| name == attempt) =>
                {
                    step.name.clone()
                }
                _ => continue,
            };
            if !self.forget.contains(&outdated) {
                self.forget.push(outdated);
            }
        }
    }
}

/// Returns the order at which the handler got a step's outcome: its value, or else the expiry of its timeout. Returns
/// `None` if the step has no outcome, or is old.
fn outcome_order(step: &Step, steps: &[Step]) -> Option<i64> {
    if step.answer_order.is_some() {
        return step.answer_order;
    }

    // If the handler waits for one name repeatedly, the steps are called `name`, `name#2` and so on, but all their
    // timeouts are named after `name`.
    let base_name = step
        .name
        .rsplit_once('#')
        .filter(|(_, number)| number.parse::<u64>().is_ok())
        .map_or(&*step.name, |(base, _)| base);
    let timeouts = steps
        .iter()
        .filter(|timeout| timeout.is_timeout_of(base_name) || timeout.is_timeout_of(&step.name));
    let timed_out = timeouts.filter_map(|timeout| timeout.answer_order).max();

    // A value that was saved but never returned to the handler counts from the beginning of its step.
    timed_out.or(step.begin_order.filter(|_| step.value.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cp_10_steps_without_an_order_are_later_only_by_their_time() {
        let step = |name: &str, created_at, order| Step {
            name: name.to_owned(),
            created_at,
            value: Some("1".into()),
            begin_order: order,
            answer_order: order,
            ..Step::default()
        };
        let steps = [
            step("earlier", 4, None),
            step("first", 5, None),
            step("same second", 5, None),
            step("later", 6, None),
            step("new", 3, Some(1)),
        ];
        assert_eq!(
            StepReset::from(&steps[1], &steps).forget,
            ["first", "later", "new"]
        );
        assert_eq!(StepReset::from(&steps[4], &steps).forget, ["new"]);
    }
}
