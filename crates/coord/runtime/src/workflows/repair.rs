//! What an operator does about a job that is stuck: redrive it from a step, run it now, or cancel it with its children.

use crate::{Error, Queue, Result, StepReset};

impl Queue {
    /// Like [`redrive`](Self::redrive), but the job does this step again, and all that came after it (CP-10).
    ///
    /// Later signals are kept. If the step is a signal, the job waits for a new one. If it has children, the job joins the same
    /// children again. Returns [`Error::InvalidOption`] if the dead job has no such step.
    pub async fn redrive_from(&self, id: i64, step: &str) -> Result<bool> {
        if self.get_job(id).await?.is_none_or(|job| job.died_at.is_none()) {
            return Ok(false);
        }

        let steps = self.steps(id).await?;
        let first = steps.iter().find(|found| found.name == step).ok_or_else(|| {
            let reason =
                format!("job {id} has no step {step:?}; a step that failed runs again with a plain redrive");
            Error::option("step", reason)
        })?;
        let reset = StepReset::from(first, &steps);
        self.engine.redrive(self.name.clone(), id, reset).await
    }

    /// Moves the start of a scheduled job up to now, and returns whether it did (CI-05).
    ///
    /// That ends a delay, a back-off or a [`sleep`](crate::Attempt::sleep). A job that waits for a signal or for children runs, and
    /// then waits again.
    pub async fn run_now(&self, id: i64) -> Result<bool> {
        self.engine.run_now(self.name.clone(), id).await
    }

    /// [Cancels](Self::cancel) a job, its children and their children in one transaction, and returns their number (CP-12).
    /// Dead ones among them stay.
    pub async fn cancel_with_children(&self, id: i64) -> Result<u64> {
        self.engine.cancel_with_children(self.name.clone(), id).await
    }
}
