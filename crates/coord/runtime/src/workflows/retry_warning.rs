//! The warning before a redrive retries a step whose failure the workflow has already reacted to (CI-16).
//!
//! A redrive retries the step whose error ended the job. If the workflow had already compensated for that error, such
//! as with a refund, the redrive does not undo the compensation. So the command line and the dashboard name the steps
//! that finished after the failure.

use std::fmt;

use crate::{COMPENSATION_NOTE, Queue, RESULT_STEP, Result, Step, StepHistory, decode_patch};

/// The most later steps that a warning names.
const MAX_NAMED_STEPS: usize = 5;

/// Steps have finished after the failure that a redrive retries. One of them may be a refund.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryWarning {
    failed_step: String,
    later_steps: Vec<String>,
}

impl RetryWarning {
    /// Returns the warning for a dead job with these steps, if it needs one. `from` is the step from which the job is
    /// to run again, if the operator has chosen one.
    pub fn of_steps(steps: &[Step], from: Option<&str>) -> Option<Self> {
        let is_compensated = steps.iter().any(|step| step.name == COMPENSATION_NOTE);
        let histories = StepHistory::group(steps.to_vec());

        // A job that starts over relies on nothing that a compensation could have undone.
        let work = histories.iter().filter_map(|step| step.outcome.as_ref());
        let first_work = work
            .filter(|step| is_work(step))
            .map(|step| step.begin_order)
            .min();
        let start = histories.iter().find(|step| from == Some(step.name.as_str()));
        let is_repeated = |start: &StepHistory| start.first().children.is_none();
        if start.is_some_and(|start| is_repeated(start) && Some(start.first().begin_order) <= first_work) {
            return None;
        }

        Self::about(&histories, |step| {
            is_compensated && step.is_retried_by_redrive() || from == Some(step.name.as_str())
        })
    }

    /// Returns the warning for a retry of the steps that `is_retried` selects.
    pub(super) fn about(steps: &[StepHistory], is_retried: impl Fn(&StepHistory) -> bool) -> Option<Self> {
        let retried = steps.iter().filter(|step| is_retried(step));

        // A failure `is_final` if the step had no attempt left, so that the workflow got the error. Each redrive can
        // add such a failure, but the compensation ran only after the first. So the first one counts.
        let failures = retried.filter_map(|step| {
            let failure = step.failures.iter().find(|failure| failure.is_final)?;
            Some((failure.step.begin_order, &step.name))
        });
        let (failed_at, failed_step) = failures.min()?;

        let mut later: Vec<_> = steps
            .iter()
            .filter_map(|step| {
                let work = step.outcome.as_ref().filter(|outcome| is_work(outcome))?;
                Some((work.begin_order, &step.name))
            })
            .filter(|(order, name)| *order > failed_at && *name != failed_step)
            .collect();
        later.sort_unstable();

        (!later.is_empty()).then(|| Self {
            failed_step: failed_step.clone(),
            later_steps: later.into_iter().map(|(_, name)| name.clone()).collect(),
        })
    }

    /// Reads the steps of a dead job, and returns its warning.
    pub async fn of_job(queue: &Queue, id: i64, from: Option<&str>) -> Result<Option<Self>> {
        Ok(Self::of_steps(&queue.steps(id).await?, from))
    }
}

impl fmt::Display for RetryWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.later_steps.iter().take(MAX_NAMED_STEPS);
        let names: Vec<_> = shown.map(|name| format!("{name:?}")).collect();
        let noun = if names.len() == 1 { "step" } else { "steps" };

        write!(f, "The {noun} {}", names.join(", "))?;
        if let more @ 1.. = self.later_steps.len() - names.len() {
            write!(f, " and {more} more")?;
        }
        write!(f, " finished after {:?} had failed.", self.failed_step)
    }
}

/// Returns `true` for a step that has run the application's code or spawned child jobs. Sleeps, waits and signals
/// change nothing outside the job.
fn is_work(step: &Step) -> bool {
    let is_result = step.value.is_some() && step.deadline.is_none() && !step.is_signal();
    // The job's own result and a patch's note are only bookkeeping.
    step.children.is_some() || is_result && step.name != RESULT_STEP && decode_patch(step).is_none()
}
