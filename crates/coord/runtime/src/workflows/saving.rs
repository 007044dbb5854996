//! The methods with which a handler saves and reads the results of its steps.

use std::sync::atomic::Ordering::Relaxed;

use serde::{Serialize, de::DeserializeOwned};

use super::{calls::permanent_error, retries::StepPolicy};
use crate::{
    Effects, StepAction, StepReply, encode,
    worker::{attempt::Attempt, error::JobError},
};

impl Attempt {
    /// Runs `work` and saves its result, unless an earlier run of the job has saved one under this name (CP-01).
    ///
    /// Each run starts the handler from the top, and saved steps return at once. If `work` fails, the step is retried with the job's
    /// attempts and back-off. Its final error is saved, and makes the job dead if the handler returns it (WORK-13).
    ///
    /// `work` also runs again if the process dies before its result is saved. For writes to your own database that must happen once,
    /// use [`save_in`](Self::save_in). A result has at most 1 MiB of JSON. In a loop, number the names.
    ///
    /// Steps, sleeps and waits can be combined with `join!` and `select!`, and each run takes the same branch (CP-07). They cannot be
    /// nested. [`WorkflowContext::step`](crate::WorkflowContext::step) is the same step, with options and a typed error.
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
        // A second attempt in the same run starts the handler from the top, which supplies a new closure.
        let mut unused = Some(work);
        let attempt = move || {
            let work = unused.take();
            async move { work.ok_or_else(JobError::replay)?().await }
        };
        Ok(Box::pin(self.typed_step(name, StepPolicy::default(), attempt)).await?)
    }

    /// Returns the value that is saved under a name, if there is one. That includes a signal with this name (CP-14).
    /// The failed attempts of a step do not count.
    pub async fn saved<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JobError> {
        let value = Box::pin(self.saved_result(name)).await?;
        value.map(|value| self.decode_step(name, &value)).transpose()
    }

    /// Saves a step inside the handler's transaction, which therefore commits at most once for this job (CP-02). Call it right before
    /// the commit. It fails if the step is saved already or the claim was lost; roll the transaction back then.
    ///
    /// The name of the running step saves that step's current attempt.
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
        let stored_name = self.replay().run.stored_names.get(name).cloned();
        let (call, name) = self.begin_call(stored_name.as_deref().unwrap_or(name))?;
        let save = StepAction::Save(self.handle.claim.clone(), encode(value).map_err(permanent_error)?);
        match call.run(self.write_in(effects, &name, save)).await? {
            StepReply::Stored(_) => {
                // The transaction locks the job from here on, so the run's other writes must time out rather than
                // deadlock.
                self.transaction.has_locked_job.store(true, Relaxed);
                Ok(())
            }
            _ => Err(JobError::retry(format!(
                "the step {:?} was saved already",
                name.as_str()
            ))),
        }
    }
}
