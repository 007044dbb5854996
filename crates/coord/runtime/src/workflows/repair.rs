//! What an operator does about a job that is stuck: redrive it from a step, run it now, or cancel it with its children.

use crate::{Error, Queue, Result, RetryWarning, StepReset};

impl Queue {
    /// Like [`redrive`](Self::redrive), but the job does this step again, and all that came after it (CP-10).
    ///
    /// Later signals are kept. If the step is a signal, the job waits for a new one. If it has children, the job joins the same
    /// children again. Returns [`Error::InvalidOption`] if the dead job has no such step.
    ///
    /// A redrive from the first step is not refused, unless that is a spawn (CP-23).
    pub async fn redrive_from(&self, id: i64, step: &str) -> Result<bool> {
        self.refuse_risky_redrive(id, Some(step)).await?;
        self.force_redrive(id, Some(step)).await
    }

    /// Like [`redrive`](Self::redrive) or [`redrive_from`](Self::redrive_from), even if steps have followed the failed one
    /// (CP-23). Make sure that none of them has undone the work that the job relies on.
    pub async fn force_redrive(&self, id: i64, from: Option<&str>) -> Result<bool> {
        let mut reset = StepReset::default();
        if let Some(step) = from {
            if !self.is_dead(id).await? {
                return Ok(false);
            }
            let steps = self.steps(id).await?;
            let first = steps.iter().find(|found| found.name == step).ok_or_else(|| {
                let reason = format!(
                    "job {id} has no step {step:?}; a step that failed runs again with a plain redrive"
                );
                Error::option("step", reason)
            })?;
            reset = StepReset::from(first, &steps);
        }
        self.engine.redrive(self.name.clone(), id, reset.forced()).await
    }

    pub(crate) async fn refuse_risky_redrive(&self, id: i64, from: Option<&str>) -> Result<()> {
        match RetryWarning::of_job(self, id, from).await? {
            Some(warning) if self.is_dead(id).await? => Err(Error::redrive_refused(id, warning.to_string())),
            _ => Ok(()),
        }
    }

    async fn is_dead(&self, id: i64) -> Result<bool> {
        Ok(self.get_job(id).await?.is_some_and(|job| job.died_at.is_some()))
    }

    /// Moves the start of a scheduled job up to now, and returns whether it did (CI-05).
    ///
    /// That ends a delay, a back-off or a [`sleep`](crate::Attempt::sleep). A job that waits for a signal or for children runs, and
    /// then waits again.
    pub async fn run_now(&self, id: i64) -> Result<bool> {
        self.engine.run_now(self.name.clone(), id).await
    }

    /// Like [`cancel`](Self::cancel), but returns the number of deleted jobs (CP-12). Dead descendants stay.
    pub async fn cancel_with_children(&self, id: i64) -> Result<u64> {
        self.engine.cancel_with_children(self.name.clone(), id).await
    }
}
