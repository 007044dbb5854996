//! Typed jobs: a type that names its queue, its options and its payload (CJ-10).

use std::{
    borrow::Borrow,
    marker::PhantomData,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use tokio_util::sync::CancellationToken;

use crate::{
    Attempt, Effects, Enqueued, JobError, Name, NewJob, Payload, Queue, QueueOptions, Result, Schedule,
    Store, WorkOptions, WorkReport,
    admin::declarations::{Earlier, declare_options},
    schedule_task,
    schedules::schedule::{taken_name, task_schedule},
};

/// A typed job. The value is the payload, encoded as JSON, and the type declares the queue and its options.
///
/// ```
/// # use esker_coord_runtime::{QueueOptions, Result, Store, Task, Worker};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct SendMail {
///     to: String,
/// }
///
/// impl Task for SendMail {
///     const QUEUE: &'static str = "mails";
///
///     fn options() -> QueueOptions {
///         QueueOptions { max_attempts: 10, ..QueueOptions::default() }
///     }
/// }
///
/// # async fn run(store: Store) -> Result<()> {
/// let mails = store.tasks::<SendMail>()?;
/// mails.enqueue(SendMail { to: "ada".into() }).await?;
///
/// let worker = Worker::new(&store).task(async |mail: SendMail, _| {
///     println!("to {}", mail.to);
///     Ok(())
/// });
/// worker.run().await?;
/// # Ok(())
/// # }
/// ```
pub trait Task: Serialize + DeserializeOwned {
    /// The name of the queue for these jobs. Each type needs its own.
    const QUEUE: &'static str;

    /// The options for new jobs (CQ-01).
    fn options() -> QueueOptions {
        QueueOptions::default()
    }

    /// The [timeout](Attempt::set_timeout) of each run of a handler. There is none by default.
    fn timeout() -> Option<Duration> {
        None
    }

    /// Return `true` to retry a job whose saved step cannot be decoded, which otherwise becomes dead at once. During a deploy, a
    /// worker of the new version can then take it. A payload that cannot be decoded is always retried.
    fn retry_undecodable() -> bool {
        false
    }

    /// Builds the job to enqueue. Override this to give all jobs of this type a priority or an expiry. To customise
    /// some jobs, see [`Tasks::using`].
    fn job(&self) -> Result<NewJob> {
        Payload::json(self).map(NewJob::new)
    }
}

/// A typed handle to the queue of a [`Task`]. Created by [`Store::tasks`]. Cloning is cheap.
pub struct Tasks<T> {
    pub(crate) queue: Queue,
    /// The functions of [`using`](Self::using), in order.
    options: Vec<SetOptions<T>>,
    task: PhantomData<fn(T) -> T>,
}

type SetOptions<T> = Arc<dyn Fn(NewJob, &T) -> NewJob + Send + Sync>;

impl Store {
    /// Returns a handle to the queue for jobs of type `T` (CJ-10). The queue need not exist yet.
    pub fn tasks<T: Task>(&self) -> Result<Tasks<T>> {
        Ok(Tasks {
            queue: self.queue(T::QUEUE, T::options())?,
            options: Vec::new(),
            task: PhantomData,
        })
    }
}

impl<T: Task> Tasks<T> {
    /// Returns a handle whose jobs get further options (CJ-42). `set_options` gets each job with the options that it has
    /// so far, and its task. It applies to single jobs, batches, transactions, children and schedules.
    ///
    /// ```
    /// # use esker_coord_runtime::{Repeat, Result, Task, Tasks};
    /// # use std::time::Duration;
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # struct SendMail { to: String }
    /// # impl Task for SendMail { const QUEUE: &'static str = "mails"; }
    /// # async fn run(mails: Tasks<SendMail>) -> Result<()> {
    /// let later = mails.using(|job, mail| job.delay(Duration::from_secs(60)).unique(&mail.to, Repeat::Skip));
    /// later.enqueue(SendMail { to: "ada".into() }).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn using(&self, set_options: impl Fn(NewJob, &T) -> NewJob + Send + Sync + 'static) -> Self {
        let mut tasks = self.clone();
        tasks.options.push(Arc::new(set_options));
        tasks
    }

    /// Enqueues a job and returns its id.
    pub async fn enqueue(&self, task: impl Borrow<T>) -> Result<i64> {
        let job = self.job_of(task)?;
        self.queue.enqueue(job).await
    }

    /// Enqueues a job, and says whether an existing job with the same key was found instead. See
    /// [`Queue::enqueue_or_find`].
    pub async fn enqueue_or_find(&self, task: impl Borrow<T>) -> Result<Enqueued> {
        let job = self.job_of(task)?;
        self.queue.enqueue_or_find(job).await
    }

    /// Enqueues a job for each task, all or none, and returns their ids in order.
    pub async fn enqueue_batch(&self, tasks: impl IntoIterator<Item = impl Borrow<T>>) -> Result<Vec<i64>> {
        let jobs = self.jobs_of(tasks)?;
        self.queue.enqueue_batch(jobs).await
    }

    /// Enqueues a job inside a transaction, and returns its id. The transaction must belong to the same store, or
    /// be one that the store has joined.
    pub async fn enqueue_in(&self, effects: &mut Effects<'_>, task: impl Borrow<T>) -> Result<i64> {
        let job = self.job_of(task)?;
        self.queue.enqueue_in(effects, job).await
    }

    /// Like [`enqueue_batch`](Self::enqueue_batch), inside a transaction as for [`enqueue_in`](Self::enqueue_in).
    pub async fn enqueue_batch_in(
        &self,
        effects: &mut Effects<'_>,
        tasks: impl IntoIterator<Item = impl Borrow<T>>,
    ) -> Result<Vec<i64>> {
        let jobs = self.jobs_of(tasks)?;
        self.queue.enqueue_batch_in(effects, jobs).await
    }

    /// Enqueues a job for each task as children of a running job, like [`Attempt::spawn`].
    pub async fn spawn(
        &self,
        parent: &Attempt,
        step: &str,
        tasks: impl IntoIterator<Item = impl Borrow<T>>,
    ) -> Result<(), JobError> {
        let jobs = self.jobs_of(tasks)?;
        parent.spawn(step, &self.queue, jobs).await
    }

    /// Creates or updates the named schedule, which enqueues this job at the times in `spec`. See [`Store::schedule`].
    /// Fails if another task has a schedule with this name (CD-09).
    ///
    /// Each job gets the [options](Task::options) that the task's workers have declared last (CD-12).
    pub async fn schedule(&self, name: &str, spec: &str, task: impl Borrow<T>) -> Result<Schedule> {
        let job = self.job_of(task)?;
        // The schedule may fire before the task's first worker starts.
        declare_options(&self.queue, Earlier::Keep).await?;
        schedule_task(&self.queue, name, spec, job).await
    }

    /// Like [`schedule`](Self::schedule), inside a transaction as for [`enqueue_in`](Self::enqueue_in) (CD-10). Returns the
    /// schedule's next time, in unix seconds.
    pub async fn schedule_in(
        &self,
        effects: &mut Effects<'_>,
        name: &str,
        spec: &str,
        task: impl Borrow<T>,
    ) -> Result<i64> {
        let schedule = task_schedule(&self.queue, name, spec, self.job_of(task)?)?;
        effects
            .engine()
            .schedule(schedule)
            .await?
            .ok_or_else(|| taken_name(name))
    }

    /// Cancels a job of this task inside a transaction. See [`Queue::cancel_in`].
    pub async fn cancel_in(&self, effects: &mut Effects<'_>, id: i64) -> Result<bool> {
        self.queue.cancel_in(effects, id).await
    }

    /// Claims jobs and runs `handler` for each until `stop` is cancelled, like [`Queue::work`].
    ///
    /// Prefer [`Worker::task`](crate::Worker::task). Use this if the handler borrows or is not `Send`.
    ///
    /// A job whose payload cannot be decoded fails its attempt, so that a worker with newer code can get the retry.
    pub async fn work(
        &self,
        options: WorkOptions,
        handler: impl AsyncFn(T, &Attempt) -> Result<(), JobError>,
        stop: CancellationToken,
    ) -> Result<WorkReport> {
        // This closure is repeated in `work_ready`, because a shared function that returned it would hide from the
        // compiler that its future is `Send`.
        let typed = async move |job: &Attempt| handler(job.task()?, job).await;
        // `work` outlasts a database that is down, and so must this.
        let declaring = declare_options(&self.queue, Earlier::Replace);
        if let Some(Err(error)) = stop.run_until_cancelled(declaring).await {
            tracing::warn!(error = error.report(), "could not store the task's options");
        }
        self.queue.work(options, typed, stop).await
    }

    /// Runs `handler` for each ready job, like [`Queue::work_ready`].
    ///
    /// This is for tests of a handler of [`work`](Self::work). To test a [`Worker`](crate::Worker), use its
    /// [`run_ready`](crate::Worker::run_ready).
    pub async fn work_ready(
        &self,
        handler: impl AsyncFn(T, &Attempt) -> Result<(), JobError>,
    ) -> Result<WorkReport> {
        let typed = async move |job: &Attempt| handler(job.task()?, job).await;
        self.queue.work_ready(typed).await
    }

    /// Returns the underlying queue, for everything else, such as settings and dead jobs.
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Builds the job for a task, and applies the functions of `using`. It consumes the task, so that the caller's
    /// future does not hold it across an await.
    fn job_of(&self, task: impl Borrow<T>) -> Result<NewJob> {
        let task = task.borrow();
        Ok(self
            .options
            .iter()
            .fold(task.job()?, |job, set_options| set_options(job, task)))
    }

    fn jobs_of(&self, tasks: impl IntoIterator<Item = impl Borrow<T>>) -> Result<Vec<NewJob>> {
        tasks.into_iter().map(|task| self.job_of(task)).collect()
    }
}

impl Attempt {
    /// Decodes the job as a [`Task`], for a handler of [several queues](Store::work). This also applies the type's
    /// [timeout](Task::timeout) and [`retry_undecodable`](Task::retry_undecodable).
    pub fn task<T: Task>(&self) -> Result<T, JobError> {
        if let Some(timeout) = T::timeout() {
            self.set_timeout(timeout);
        }
        self.retries_undecodable.store(T::retry_undecodable(), Relaxed);
        self.payload_as().map_err(|error| JobError::retry(error.report()))
    }
}

impl<T> AsRef<Name> for Tasks<T> {
    fn as_ref(&self) -> &Name {
        &self.queue.name
    }
}

impl<T> Clone for Tasks<T> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            options: self.options.clone(),
            task: PhantomData,
        }
    }
}
