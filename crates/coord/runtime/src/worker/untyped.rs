//! The methods of `Store` and `Queue` that run jobs with one untyped handler (CQ-07, CQ-18).

use esker_db_api::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    attempt::Attempt,
    deaths::Deaths,
    dispatcher::{Execution, dispatch},
    error::JobError,
    options::WorkOptions,
    outcomes::Observers,
    report::{RunOutcome, WorkReport},
    run::{RunContext, run},
};
use crate::{Admission, Exchange, JobHandle, LocalName, Queue, Result, Store, queues::queue::new_token};

impl Store {
    /// Works on several queues with one untyped handler, like [`Queue::work`].
    ///
    /// Prefer a [`Worker`](crate::Worker). Use this if the payloads are not JSON, the handler borrows or is not `Send`,
    /// or the names of the queues are known only at run time. The queues share the
    /// [slots](WorkOptions::concurrency) (CQ-18).
    ///
    /// A free slot gets the ready job with the highest priority in any of the queues. Queues with equally urgent jobs take turns, and
    /// none starves (CQ-19). The handler tells the jobs apart by their [queue](crate::Job::queue).
    ///
    /// ```
    /// # use esker_coord_runtime::{Attempt, CancellationToken, JobError, Result, Store, Task, WorkOptions};
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # struct SendMail;
    /// # impl Task for SendMail { const QUEUE: &'static str = "mails"; }
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # struct Resize;
    /// # impl Task for Resize { const QUEUE: &'static str = "pictures"; }
    /// # async fn send(_: SendMail) -> Result<(), JobError> { Ok(()) }
    /// # async fn resize(_: Resize) -> Result<(), JobError> { Ok(()) }
    /// # async fn work(store: Store, stop: CancellationToken) -> Result<()> {
    /// let handler = async |job: &Attempt| match job.queue.as_str() {
    ///     SendMail::QUEUE => send(job.task()?).await,
    ///     Resize::QUEUE => resize(job.task()?).await,
    ///     other => Err(JobError::fail(format!("no handler for {other}"))),
    /// };
    /// store.work(&[SendMail::QUEUE, Resize::QUEUE], WorkOptions::default(), handler, stop).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn work(
        &self,
        queues: &[impl AsRef<str>],
        options: WorkOptions,
        handler: impl AsyncFn(&Attempt) -> Result<(), JobError>,
        stop: CancellationToken,
    ) -> Result<WorkReport> {
        let mut served = Vec::new();
        for name in queues {
            // Unlike `queue`, `inspected_queue` also accepts the name of an outbox's queue.
            served.push((self.inspected_queue(name.as_ref())?, options.prefetch));
        }

        dispatch(served, options, Execution::default(), handler, stop).await
    }
}

impl Queue {
    /// Claims jobs from the queue and runs `handler` for each, until `stop` is cancelled (CQ-07).
    ///
    /// Prefer a [`Worker`](crate::Worker). Use this if the payloads are not JSON, or the handler borrows or is not
    /// `Send`. [`Store::work`] does the same for several queues.
    ///
    /// - Returning `Ok` acknowledges the job. After an error or a panic, the job is retried with the default
    ///   back-off, unless a [`JobError`] says otherwise.
    /// - When the job is cancelled, the handler is dropped immediately. A handler that needs to clean up can
    ///   request the [token](Attempt::cancellation).
    /// - The claim is renewed while the handler runs. If the claim is lost anyway because the store is
    ///   unresponsive, the handler is dropped before another worker can claim the job.
    /// - Once the worker is told to stop, running handlers have the [grace period](WorkOptions::grace) to finish.
    ///   The remaining jobs are released.
    /// - A failed attempt is logged as a warning. A dead job is logged as an error, also if it has expired.
    /// - If the database fails, the worker keeps retrying.
    /// - A last attempt that follows an expired claim runs alone, in case that job kills its process (CJ-21).
    /// - The worker deletes what the queue's [settings](Self::configure) no longer keep (CQ-17).
    ///
    /// All handlers run inside this one future. Spawn long computations and blocking work separately, or use a
    /// [`Worker`](crate::Worker). Otherwise they delay the renewal of every claim.
    /// To spawn the future itself, make the handler an `async move` closure.
    /// Dropping the future drops the handlers, and their claims expire.
    ///
    /// If the store is closed, returns [`Error::Closed`](crate::Error::Closed) once the running handlers have finished.
    ///
    /// ```
    /// # use esker_coord_runtime::{CancellationToken, JobError, Queue, Result, WorkOptions};
    /// # struct Mailer;
    /// # #[derive(serde::Deserialize)]
    /// # struct Welcome { to: String }
    /// # impl Mailer { async fn send(&self, _: &str) -> std::io::Result<()> { Ok(()) } }
    /// # async fn work(queue: Queue, mailer: Mailer, stop: CancellationToken) -> Result<()> {
    /// let handler = async move |job: &esker_coord_runtime::Attempt| {
    ///     // A payload that cannot be decoded makes the job dead.
    ///     let welcome: Welcome = job.payload_as()?;
    ///     if !welcome.to.contains('@') {
    ///         return Err(JobError::fail("no address"));
    ///     }
    ///     // A mail that cannot be sent is tried again.
    ///     mailer.send(&welcome.to).await?;
    ///     Ok(())
    /// };
    /// let report = queue.work(WorkOptions::default(), handler, stop).await?;
    /// println!("{} sent, {} to be tried again", report.acked, report.retried);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn work(
        &self,
        options: WorkOptions,
        handler: impl AsyncFn(&Attempt) -> Result<(), JobError>,
        stop: CancellationToken,
    ) -> Result<WorkReport> {
        dispatch(
            vec![(self.clone(), options.prefetch)],
            options,
            Execution::default(),
            handler,
            stop,
        )
        .await
    }

    /// Runs `handler` for each ready job, one at a time, until none are left. This includes ready jobs that a
    /// handler adds to this queue (CJ-17).
    ///
    /// This is for tests of a handler of [`work`](Self::work). To test a [`Worker`](crate::Worker), use its
    /// [`run_ready`](crate::Worker::run_ready).
    ///
    /// With a manual [`Clock`](crate::Clock), days of delays, retries and schedules pass instantly. Results are handled
    /// as in [`work`](Self::work), except that this call returns when a handler releases its job, because the job would
    /// be ready again.
    pub async fn work_ready(
        &self,
        handler: impl AsyncFn(&Attempt) -> Result<(), JobError>,
    ) -> Result<WorkReport> {
        work_ready_observed(self, &Observers::default(), handler).await
    }

    /// Claims a job and runs the handler. Returns `None` if there is no job to claim.
    pub(crate) async fn work_one(
        &self,
        worker: &str,
        observers: &Observers,
        handler: impl AsyncFnOnce(&Attempt) -> Result<(), JobError>,
    ) -> Result<Option<RunOutcome>> {
        let Some(handle) = Box::pin(self.claim_and_report_deaths(worker, observers)).await? else {
            return Ok(None);
        };

        // This run has no worker that could stop it.
        let never = CancellationToken::new();
        let options = WorkOptions::default();
        let context = RunContext {
            options: &options,
            observers,
            stopping: &never,
            grace_expired: &never,
            dispatched: None,
        };
        run(handle, handler, context).await.outcome.map(Some)
    }

    /// Like [`claim_one`](Self::claim_one), and reports the jobs that the claim marks as dead.
    async fn claim_and_report_deaths(
        &self,
        worker: &str,
        observers: &Observers,
    ) -> Result<Option<JobHandle>> {
        let worker = LocalName::new(worker)?;
        let exchange = Exchange::claim(self.name.clone(), worker.clone(), new_token(), 1, Admission::All);
        let asked = Instant::now();
        let mut reply = self
            .engine
            .exchange(exchange)
            .await?
            .claims
            .pop()
            .unwrap_or_default();

        // The report reads the dead jobs' payloads. Nothing renews the new claim yet, so a token that is already
        // cancelled keeps a failed read from being retried.
        let give_up = CancellationToken::new();
        give_up.cancel();
        let deaths = Deaths::new(self.engine.clone(), worker.clone(), observers.clone());
        deaths.add(reply.dead);
        deaths.report_all(&give_up).await;

        let handle = |claimed| JobHandle::new(self.engine.clone(), claimed, worker, asked);
        Ok(reply.jobs.pop().map(handle))
    }
}

/// Like [`Queue::work_ready`], and reports the outcomes to `observers`.
pub async fn work_ready_observed(
    queue: &Queue,
    observers: &Observers,
    handler: impl AsyncFn(&Attempt) -> Result<(), JobError>,
) -> Result<WorkReport> {
    let worker = WorkOptions::default().worker;
    let mut report = WorkReport::default();
    while let Some(outcome) = queue.work_one(&worker, observers, &handler).await? {
        report.count(outcome);
        if outcome == RunOutcome::Released {
            break;
        }
    }
    Ok(report)
}
