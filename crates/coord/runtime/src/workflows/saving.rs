//! The methods with which a handler saves and reads the results of its steps. In a workflow, they go through the
//! step's attempts (`typed_run.rs`).

use std::sync::atomic::Ordering::Relaxed;

use serde::{Serialize, de::DeserializeOwned};

use super::{calls::lasting, run_state::TypedRun};
use crate::{
    Effects, StepAction, StepReply, encode,
    worker::{attempt::Attempt, error::JobError},
};

impl Attempt {
    /// Runs `work` and saves its result, unless an earlier run of the job has saved one under this name (CP-01).
    ///
    /// Each run starts the handler from the top, and saved steps return at once. `work` runs again if it fails, or if the process dies
    /// before its result is saved. For writes to your own database that must happen once, use [`save_in`](Self::save_in). A result has
    /// at most 1 MiB of JSON. In a loop, number the names.
    ///
    /// Steps, sleeps and waits can be combined with `join!` and `select!`, and each run takes the same branch (CP-07).
    ///
    /// In a [workflow](crate::Worker::workflow), this is that workflow's [step](crate::WorkflowContext::step): it is retried, and its
    /// final error is saved.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use esker_coord_runtime::{Attempt, JobError};
    /// # async fn charge(_: i64) -> std::io::Result<String> { Ok(String::new()) }
    /// async fn order(job: &Attempt) -> Result<(), JobError> {
    ///     let receipt = job.step("charge", async || Ok(charge(job.id).await?)).await?;
    ///     // The job holds no worker while it waits.
    ///     if job.wait::<bool>("approval", Duration::from_hours(24)).await? == Some(true) {
    ///         println!("{receipt} is approved");
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn step<T, F>(&self, name: &str, work: impl FnOnce() -> F) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        if let Some(workflow) = TypedRun::of(self) {
            return Ok(Box::pin(workflow.step_once(self, name, work)).await?);
        }

        self.count_call();
        self.run_step(name, work).await
    }

    /// Returns the value that is saved under a name, if there is one. That includes a signal with this name (CP-14).
    /// The failed attempts of a workflow's step do not count.
    pub async fn saved<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JobError> {
        if TypedRun::of(self).is_some() {
            return Box::pin(TypedRun::saved(self, name)).await;
        }
        self.saved_as_stored(name).await
    }

    /// Saves a step inside the handler's transaction, which therefore commits at most once for this job (CP-02). Call it right before
    /// the commit. It fails if the step is saved already or the claim was lost; roll the transaction back then.
    ///
    /// In a workflow, the name of the running step saves that step's current attempt.
    ///
    /// ```
    /// # use esker_coord_runtime::{Attempt, JobError, Store};
    /// async fn book(job: &Attempt, store: &Store) -> Result<(), JobError> {
    ///     if job.saved::<i64>("book").await?.is_none() {
    ///         let mut transaction = store.begin().await?;
    ///         let offset = transaction.publish("bookings", job.payload.clone()).await?;
    ///         job.save_in(&mut transaction, "book", &offset).await?;
    ///         transaction.commit().await?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn save_in<T: Serialize + ?Sized>(
        &self,
        effects: &mut Effects<'_>,
        name: &str,
        value: &T,
    ) -> Result<(), JobError> {
        // A workflow saves each try of a step under its own name.
        let stored_name = TypedRun::of(self).and_then(|workflow| workflow.stored_name(name));
        let (call, name) = self.begin_call(stored_name.as_deref().unwrap_or(name))?;
        let save = StepAction::Save(self.handle.claim.clone(), encode(value).map_err(lasting)?);
        match call.run(self.write_in(effects, &name, save)).await? {
            StepReply::Stored(_) => {
                // The transaction locks the job from here on, so the run's other writes must time out rather than
                // deadlock.
                self.has_saved_in.store(true, Relaxed);
                Ok(())
            }
            _ => Err(JobError::retry(format!(
                "the step {:?} was saved already",
                name.as_str()
            ))),
        }
    }
}
