//! The steps of a job, as its handler uses them (CP-*).

use std::{future::pending, sync::PoisonError};

use serde::{Serialize, de::DeserializeOwned};

use super::{Attempt, JobError};
use crate::{
    CheckedJob, Effects, Error, Joined, Name, NewJob, Payload, Queue, StepAction, StepCall, StepReply,
    Transaction, steps::encode,
};

impl Attempt {
    /// Runs `work` and saves its result, unless an earlier run of the job has saved one under this name (CP-01).
    ///
    /// Each run starts the handler from the top, and saved steps return at once. `work` runs again if it fails, or if the process dies
    /// before its result is saved. For writes to your own database that must happen once, use [`save_in`](Self::save_in). A result has
    /// at most 1 MiB of JSON. In a loop, number the names.
    ///
    /// ```
    /// # use esker_coord_api::{Attempt, JobError};
    /// # async fn charge(_: i64) -> std::io::Result<String> { Ok(String::new()) }
    /// async fn order(job: &Attempt) -> Result<(), JobError> {
    ///     let receipt = job.step("charge", async || Ok(charge(job.id).await?)).await?;
    ///     // The job holds no worker while it waits.
    ///     if job.wait::<bool>("approval", 86_400).await? == Some(true) {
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
        let used = self.use_name(name)?;
        let value = match self.call(name, StepAction::Read).await? {
            StepReply::Value(value) => value,
            StepReply::Missing if self.stopping.is_cancelled() => return Err(JobError::release()),
            StepReply::Missing => {
                let value = encode(&work().await?).map_err(lasting)?;
                match self
                    .call(name, StepAction::Save(self.handle.claim.clone(), value.clone()))
                    .await?
                {
                    StepReply::Stored(_) => value,
                    StepReply::Value(earlier) => earlier,
                    _ => return Err(other_use(name)),
                }
            }
            _ => return Err(other_use(name)),
        };
        used.keep();
        Ok(value.decode()?)
    }

    /// Returns the value that is saved under a name, if there is one.
    pub async fn saved<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JobError> {
        match self.call(name, StepAction::Read).await? {
            StepReply::Value(value) => decode(&value),
            _ => Ok(None),
        }
    }

    /// Saves a step inside the handler's transaction, which therefore commits at most once for this job (CP-02). Call it right before
    /// the commit. It fails if the step is saved already or the claim was lost; roll the transaction back then.
    ///
    /// ```
    /// # use esker_coord_api::{Attempt, JobError, Store};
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
        let save = StepAction::Save(self.handle.claim.clone(), encode(value).map_err(lasting)?);
        match held(effects.engine().step(self.step_call(name, save)?).await?)? {
            StepReply::Stored(_) => Ok(()),
            _ => Err(JobError::retry(format!("the step {name:?} was saved already"))),
        }
    }

    /// Continues after so many seconds, counted from the first call (CP-03). Until then the handler is dropped, and the job holds no
    /// worker and uses no attempt. Later it runs again from the top.
    pub async fn sleep(&self, name: &str, seconds: i64) -> Result<(), JobError> {
        self.awaited(name, seconds).await.map(drop)
    }

    /// Returns the value of the [signal](Queue::signal) with this name, or `None` if none has come within so many seconds of the
    /// first call (CP-04). Meanwhile the job [sleeps](Self::sleep).
    pub async fn wait<T: DeserializeOwned>(&self, name: &str, seconds: i64) -> Result<Option<T>, JobError> {
        decode(&self.awaited(name, seconds).await?)
    }

    /// Enqueues jobs as children of this one, unless an earlier run has done so under this name (CP-05). [`join`](Self::join) waits
    /// for them. They can be in any queue, but have neither a unique key nor this job's serial key.
    pub async fn spawn(
        &self,
        name: &str,
        queue: &Queue,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<(), JobError> {
        let (used, jobs) = (self.use_name(name)?, children(queue, jobs)?);
        if self.call(name, StepAction::Read).await? == StepReply::Missing {
            let mut transaction = Transaction::new(self.handle.engine.begin().await?);
            self.spawn_checked(&mut transaction, name, queue, jobs).await?;
            transaction.commit().await?;
        }
        used.keep();
        Ok(())
    }

    /// Like [`spawn`](Self::spawn), inside the handler's transaction.
    pub async fn spawn_in(
        &self,
        effects: &mut Effects<'_>,
        name: &str,
        queue: &Queue,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<(), JobError> {
        let jobs = children(queue, jobs)?;
        self.spawn_checked(effects, name, queue, jobs).await
    }

    async fn spawn_checked(
        &self,
        effects: &mut Effects<'_>,
        name: &str,
        queue: &Queue,
        jobs: Vec<CheckedJob>,
    ) -> Result<(), JobError> {
        let spawn = self.step_call(name, StepAction::Spawn(self.handle.claim.clone()))?;
        let StepReply::Stored(own_key) = held(effects.engine().step(spawn).await?)? else {
            return Ok(());
        };
        if own_key.is_some()
            && queue.name == self.queue
            && jobs.iter().any(|job| job.keys.serial_key == own_key)
        {
            return Err(JobError::fail(
                "a child must not have its parent's serial key, because each would wait for the other",
            ));
        }
        if !jobs.is_empty() {
            let ids = effects.engine().enqueue(queue.name.clone(), jobs).await?;
            effects
                .engine()
                .step(self.step_call(name, StepAction::Adopt(ids))?)
                .await?;
        }
        Ok(())
    }

    /// Returns how the children with this name have ended, once each is done, dead or cancelled (CP-05). Meanwhile the job
    /// [sleeps](Self::sleep).
    pub async fn join(&self, name: &str) -> Result<Joined, JobError> {
        let value = match self.call(name, StepAction::Read).await? {
            StepReply::Value(value) => value,
            StepReply::Open => self.value_or_sleep(name, i64::MAX).await?,
            _ => {
                return Err(JobError::fail(format!(
                    "no children were spawned under the name {name:?}"
                )));
            }
        };
        Ok(value.decode()?)
    }

    async fn awaited(&self, name: &str, seconds: i64) -> Result<Payload, JobError> {
        let used = self.use_name(name)?;
        let value = match self.call(name, StepAction::Read).await? {
            StepReply::Value(value) => value,
            _ => self.value_or_sleep(name, seconds).await?,
        };
        used.keep();
        Ok(value)
    }

    /// Returns the value of a step, or lets the worker drop the handler.
    async fn value_or_sleep(&self, name: &str, seconds: i64) -> Result<Payload, JobError> {
        if let StepReply::Value(value) = self
            .call(name, StepAction::Wait(self.handle.claim.clone(), seconds))
            .await?
        {
            return Ok(value);
        }
        self.fall_asleep(self.step_call(name, StepAction::Sleep(self.handle.claim.clone()))?);
        pending().await
    }

    async fn call(&self, name: &str, action: StepAction) -> Result<StepReply, JobError> {
        held(self.handle.engine.step(self.step_call(name, action)?).await?)
    }

    fn step_call(&self, name: &str, action: StepAction) -> Result<StepCall, JobError> {
        Ok(StepCall::new(
            self.queue.clone(),
            self.id,
            Name::new(name).map_err(lasting)?,
            action,
        ))
    }

    /// A second step with one name would silently get the result of the first.
    fn use_name<'a>(&'a self, name: &'a str) -> Result<Used<'a>, JobError> {
        if self
            .names
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(name.to_owned())
        {
            return Ok(Used(self, Some(name)));
        }
        Err(JobError::fail(format!(
            "two steps have the name {name:?}; in a loop, number them"
        )))
    }
}

/// The name of a running step. It is free again if the step fails, so that the handler can try once more.
struct Used<'a>(&'a Attempt, Option<&'a str>);

impl Used<'_> {
    fn keep(mut self) {
        self.1 = None;
    }
}

impl Drop for Used<'_> {
    fn drop(&mut self) {
        if let Some(name) = self.1 {
            self.0
                .names
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .remove(name);
        }
    }
}

fn children(
    queue: &Queue,
    jobs: impl IntoIterator<Item = impl Into<NewJob>>,
) -> Result<Vec<CheckedJob>, JobError> {
    let jobs = CheckedJob::batch(jobs, queue.options()).map_err(lasting)?;
    if jobs.iter().any(|job| job.keys.unique_key.is_some()) {
        return Err(JobError::fail(
            "a child must not have a unique key, because another job could take its place",
        ));
    }
    Ok(jobs)
}

fn decode<T: DeserializeOwned>(value: &Payload) -> Result<Option<T>, JobError> {
    Ok((!value.as_bytes().is_empty())
        .then(|| value.decode())
        .transpose()?)
}

fn held(reply: StepReply) -> Result<StepReply, JobError> {
    match reply {
        StepReply::Refused => Err(JobError::retry("the claim was lost before the step was saved")),
        reply => Ok(reply),
    }
}

/// An error that another attempt would have too.
#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn lasting(error: Error) -> JobError {
    JobError::fail(error.report())
}

fn other_use(name: &str) -> JobError {
    JobError::fail(format!("the name {name:?} belongs to a wait or to children"))
}
