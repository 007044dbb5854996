//! A claimed job as its handler sees it. The handler and the worker that supervises it (`run.rs`) share this state.
//!
//! - A *claim* is the worker's exclusive, temporary hold on the job. It expires after the job's *visibility timeout*
//!   unless it is renewed. Its *claim token* is a number with which another program, such as a script that the handler
//!   starts, can save steps or acknowledge the job in SQL. The other tokens here are `CancellationToken`s.
//! - A *run* is one call of the handler, and has one `Attempt`. To *acknowledge* a job is to record it as done.
//! - A *step* is a named part of a job whose result is saved. A later run *replays* the job: it starts the handler from
//!   the beginning, and saved steps return their results without running.
//! - A job whose handler only waits is *suspended*, or *sleeps*: the worker drops the handler, and the job is claimed
//!   again when one of its waits has ended.
//! - A last attempt that follows a crash is *isolated*: it runs alone, in case this job has caused the crash.
//! - A *dispatcher* is the part of a worker that claims jobs, and gives each handler one of its limited *slots*.
//! - A *patch* is a named change of a workflow's code, which a job records when it passes that point. A worker with
//!   older code cannot replay such a job, and hands it back to the queue.
//!
//! The worker polls the handler through `drive`, and waits for `interrupted` at the same time. `set_timeout`,
//! `fall_asleep` and `abort` only record a reason to end the handler. `interrupted` reports that reason, and the
//! worker acts on it.

pub(crate) mod facts;
pub(crate) mod result_waits;

use std::{
    future::pending,
    ops::Deref,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use esker_db_api::{Backoff, Instant, Outcome, sleep};
use futures_util::future::{Either, select};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::{sync::Notify, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use self::{
    facts::{FailureObserver, OutcomeFacts},
    result_waits::ResultWaits,
};
use super::{error::JobError, executors::ExecutorSlot, served_queue::ServedQueue};
use crate::{
    Crash, Effects, Error, Job, JobExtras, JobHandle, Name, QueueSettings, Result, StepAction, StepCall,
    locks::lease::Lease,
    workflows::replay::{Replay, probes::Probes, sequencer::Sequencer},
};

/// The timeout for a request to the store that may be blocked by the handler's own open transaction.
const OWN_LOCK_WAIT: Duration = Duration::from_secs(10);

/// The error message after `OWN_LOCK_WAIT` has passed.
const OWN_LOCK: &str = "the job is locked by the transaction that has saved its step or acknowledged it; commit that before the job's next call";

/// A handler's value as JSON, or the reason why it could not be encoded.
pub(super) type EncodedResult = Result<Box<RawValue>, String>;

/// The tokio task of a handler that the worker has spawned.
pub(super) type HandlerTask = JoinHandle<Result<(), JobError>>;

/// One attempt at running a job. It dereferences to the job, and provides the token that tells the handler to stop.
pub struct Attempt {
    /// The job and its claim.
    pub(crate) handle: JobHandle,
    /// Tracks how long the claim stays valid, by this process's clock.
    pub(super) lease: Lease,
    /// The token that tells the handler to stop. It exists only if the handler has asked for it.
    cancellation: OnceLock<CancellationToken>,
    /// True if a transaction of the handler, or of another program, acknowledges the job instead of the worker.
    pub(crate) in_transaction: AtomicBool,
    /// True if a cancellation must stop the handler although another program acknowledges the job (CJ-23). When the
    /// claim ends, the worker then asks the store whether the job was cancelled or acknowledged.
    pub(super) stays_cancellable: AtomicBool,
    /// True once a transaction of the handler has saved a step, which locks the job until that transaction ends.
    pub(crate) has_saved_in: AtomicBool,
    /// The worker's own token, which is cancelled when the worker is told to stop.
    pub(crate) stopping: CancellationToken,
    /// The child of `stopping` that the handler gets, so that a handler cannot stop the worker.
    stopping_child: OnceLock<CancellationToken>,
    /// What this run knows about the job's saved steps.
    pub(crate) replay: Mutex<Replay>,
    /// Decides in which order the handler's concurrent steps continue, and when the job is suspended.
    pub(crate) sequencer: Sequencer,
    /// True if a step that cannot be decoded retries the job instead of making it dead.
    pub(crate) retries_undecodable: AtomicBool,
    /// When the handler times out, if it has a timeout.
    timeout_at: Mutex<Option<Instant>>,
    /// The request to the store that puts the job to sleep. It is set when the job is suspended.
    pub(super) sleep: OnceLock<Box<StepCall>>,
    /// An error that ends the run without reaching the handler.
    abort_error: Mutex<Option<JobError>>,
    /// Wakes `interrupted` after a change to `timeout_at`, `sleep` or `abort_error`.
    changed: Notify,
    /// True once the timeout has interrupted the handler.
    pub(super) has_timed_out: AtomicBool,
    /// A listener for this run's failure. If it is set, it is told instead of the worker's own listener. It is dropped
    /// after the outcome is stored.
    pub(super) observer: OnceLock<Arc<dyn FailureObserver>>,
    /// The timings and the failure that are reported to the metrics and the error hooks.
    pub(crate) facts: OutcomeFacts,
    /// The `Arc` that owns this attempt, for `shared`.
    this: Weak<Self>,
    /// The job's queue, if a dispatcher has claimed it.
    served_queue: Option<Arc<ServedQueue>>,
    /// The handler's slot. A job that is isolated in a process of its own has none.
    pub(super) slot: OnceLock<Weak<ExecutorSlot>>,
    /// The dispatcher's record of handlers that wait for other jobs' results, with which it ends a deadlock. It
    /// is set once the job has a slot.
    pub(super) result_waits: OnceLock<Arc<ResultWaits>>,
    /// The crash because of which this attempt is isolated (CJ-21).
    pub(crate) previous_crash: OnceLock<Crash>,
    /// True if the isolation has succeeded, so that another such crash would be this job's fault.
    pub(crate) runs_alone: AtomicBool,
    /// True while the job waits to be isolated. Its stored count of attempts is lowered by one meanwhile, so that a
    /// crash during the wait does not use up its last attempt.
    pub(super) is_deferred: AtomicBool,
    /// The value that the handler has returned. It is kept until the middleware around the handler has succeeded.
    pub(super) result: Mutex<Option<EncodedResult>>,
    /// The handler's task after it was aborted, so that the worker can wait until it has really ended.
    pub(super) aborted_task: Mutex<Option<HandlerTask>>,
    /// The number of steps, waits and the like that the handler has asked for. A workflow compares two readings to
    /// learn whether the handler went on after a step's error.
    pub(crate) calls: AtomicU64,
}

/// The reason to end a handler whose claim is valid.
pub(super) enum Interruption {
    /// The handler has exceeded its timeout.
    Timeout,
    /// The job is suspended. The worker sends this request to the store.
    Sleep(Box<StepCall>),
    /// The run ends with this error.
    Abort(JobError),
}

impl Attempt {
    pub(super) fn new(
        handle: JobHandle,
        lease: Lease,
        stopping: CancellationToken,
        served_queue: Option<Arc<ServedQueue>>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            handle,
            lease,
            cancellation: OnceLock::new(),
            in_transaction: AtomicBool::new(false),
            stays_cancellable: AtomicBool::new(false),
            has_saved_in: AtomicBool::new(false),
            stopping,
            stopping_child: OnceLock::new(),
            replay: Mutex::default(),
            sequencer: Sequencer::default(),
            retries_undecodable: AtomicBool::new(false),
            timeout_at: Mutex::default(),
            sleep: OnceLock::new(),
            abort_error: Mutex::default(),
            changed: Notify::new(),
            has_timed_out: AtomicBool::new(false),
            observer: OnceLock::new(),
            facts: OutcomeFacts::default(),
            this: this.clone(),
            served_queue,
            slot: OnceLock::new(),
            result_waits: OnceLock::new(),
            previous_crash: OnceLock::new(),
            runs_alone: AtomicBool::new(false),
            is_deferred: AtomicBool::new(false),
            result: Mutex::default(),
            aborted_task: Mutex::default(),
            calls: AtomicU64::new(0),
        })
    }

    /// Returns a reference that another task can own.
    pub(crate) fn shared(&self) -> Arc<Self> {
        self.this
            .upgrade()
            .expect("an attempt exists only inside its `Arc`")
    }

    /// Ends the handler after this time from now, and retries the job with the error `timed out` (CJ-19). A later call replaces the
    /// timeout. By default, only the delivery of an outbox has one (CO-04).
    ///
    /// A handler that has asked for the [`cancellation`](Self::cancellation) gets the worker's
    /// [grace period](crate::WorkOptions::grace) to clean up.
    pub fn set_timeout(&self, timeout: Duration) {
        let timeout_at = Instant::now().checked_add(timeout);
        *self.timeout_at.lock().unwrap_or_else(PoisonError::into_inner) = timeout_at;
        // The sequencer keeps its own copy of the deadline. `catch_up` only gives access to its state.
        self.sequencer.catch_up(|state| state.timeout_at = timeout_at);
        self.changed.notify_one();
    }

    /// Returns a token that is cancelled when the worker is told to stop (CJ-20). The handler then has the
    /// [grace period](crate::WorkOptions::grace) to finish, or to save its progress and [release](JobError::release) the job.
    pub fn stopping(&self) -> &CancellationToken {
        self.stopping_child.get_or_init(|| self.stopping.child_token())
    }

    /// Returns a token that is cancelled as soon as the job is cancelled, its claim is lost or it times out (CJ-14).
    ///
    /// A handler that never calls this is dropped at that point. A handler that has called it gets time to clean
    /// up, and is dropped when its claim would have expired. The token is also cancelled when the handler returns
    /// or is dropped, so that any threads and tasks it started can stop too.
    ///
    /// ```
    /// # use esker_coord_runtime::{Attempt, JobError};
    /// # struct Renderer;
    /// # impl Renderer { async fn finished(&self) {} async fn abort(&self) {} }
    /// async fn render(job: &Attempt, renderer: &Renderer) -> Result<(), JobError> {
    ///     tokio::select! {
    ///         () = renderer.finished() => {}
    ///         () = job.cancellation().cancelled() => renderer.abort().await,
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn cancellation(&self) -> &CancellationToken {
        self.cancellation.get_or_init(CancellationToken::new)
    }

    /// Acknowledges the job inside the handler's transaction (CJ-11). The handler's rows, events and follow-up jobs
    /// then commit together with the acknowledgement, so the job takes effect exactly once.
    ///
    /// Call this right before committing, and return `Ok` afterwards. If the transaction does not commit, the job
    /// is retried.
    ///
    /// ```
    /// # use esker_coord_runtime::{Attempt, JobError, Store};
    /// async fn bill(job: &Attempt, store: &Store) -> Result<(), JobError> {
    ///     let mut transaction = store.begin().await?;
    ///     transaction.publish("bills", job.payload.clone()).await?;
    ///     job.ack_in(&mut transaction).await?;
    ///     transaction.commit().await?;
    ///     Ok(())
    /// }
    /// ```
    pub async fn ack_in(&self, effects: &mut Effects<'_>) -> Result<(), JobError> {
        if !self.handle.ack_in(effects).await? {
            return Err(JobError::retry(
                "the claim was lost before the transaction was committed",
            ));
        }
        self.in_transaction.store(true, Relaxed);
        Ok(())
    }

    /// Returns the [token](JobHandle::token) of the claim, with which another program saves steps in SQL (CP-02).
    pub fn token(&self) -> i64 {
        // The program that gets the token may save steps without this run knowing. `is_shared` makes each later step
        // check the store for a saved value.
        self.replay().is_shared = true;
        self.handle.token()
    }

    /// Delegates the acknowledgement to another program or a stored procedure, and returns the
    /// [token](JobHandle::token) to pass to `ack_job` in SQL (CJ-04).
    ///
    /// Return `Ok` if that program's transaction committed, and an error otherwise. Either way, a job that was not
    /// acknowledged is retried.
    ///
    /// After this call, the worker cannot distinguish a cancellation from the acknowledgement. The handler keeps
    /// running, and its result decides whether the [`WorkReport`](crate::WorkReport) counts the job as done or
    /// lost. `ack_job` rejects a cancelled job.
    ///
    /// ```
    /// # use esker_coord_runtime::{Attempt, JobError};
    /// # async fn run_script(_: &str, _: [i64; 2]) -> std::io::Result<()> { Ok(()) }
    /// async fn bill(job: &Attempt) -> Result<(), JobError> {
    ///     Ok(run_script("bill.py", [job.id, job.leave_ack_to_sql()]).await?)
    /// }
    /// ```
    pub fn leave_ack_to_sql(&self) -> i64 {
        self.in_transaction.store(true, Relaxed);
        self.token()
    }

    /// Appends a value to the queue's journal (CJ-15). Use it for progress, or for the job's result, which
    /// [`Queue::outcome`](crate::Queue::outcome) returns. If the queue has no journal, nothing is appended. A parent
    /// gets the last value as the [result](Self::children) of its child, with or without a journal.
    /// The dashboard and `esker queue show` always show the last value as the job's progress (CJ-26).
    ///
    /// Returns `false` if the claim has ended, so report a result before the job is acknowledged.
    pub async fn report<T: Serialize + ?Sized>(&self, value: &T) -> Result<bool> {
        self.unless_locked(self.handle.report(value)).await
    }

    /// Awaits a request that writes the job's row. If the handler's own open transaction may have locked that row, the
    /// request times out instead of deadlocking (CP-02).
    pub(crate) async fn unless_locked<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        if !self.has_saved_in.load(Relaxed) && !self.in_transaction.load(Relaxed) {
            return call.await;
        }

        match select(pin!(call), Box::pin(sleep(OWN_LOCK_WAIT))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(Error::database(OWN_LOCK, Outcome::Unknown)),
        }
    }

    /// Repeats a request to the store after transient errors, for at most the job's visibility timeout (CP-13). If the
    /// claim is lost earlier, the worker drops the handler.
    pub(crate) async fn retrying<T, F>(&self, call: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let began = Instant::now();
        let limit = Duration::from_secs(self.options.visibility_timeout_s.unsigned_abs());
        let mut backoff = Backoff::default();

        loop {
            let answer = call();
            // The extra `Ok` separates two errors. `?` returns the timeout of `unless_locked`, which a retry would meet
            // again. The `match` sees the request's own result.
            let error = match self.unless_locked(async { Ok(answer.await) }).await? {
                Err(error) if error.is_transient() && began.elapsed() < limit => error,
                result => return result,
            };

            // The failed request may have committed. The flag tells a repeated save of a step that a value which it
            // finds in the store may be its own.
            self.replay().has_retried = true;
            tracing::warn!(
                queue = %self.queue,
                job = self.id,
                error = error.report(),
                "could not read or save the state of a job; retrying"
            );
            backoff.wait().await;
        }
    }

    /// Returns the current settings of the job's queue. Its dispatcher usually knows them.
    pub(super) async fn queue_settings(&self) -> Result<QueueSettings> {
        if let Some(settings) = self
            .served_queue
            .as_ref()
            .and_then(|queue| queue.current_settings())
        {
            return Ok(settings);
        }

        let controls = Box::pin(self.retrying(|| self.handle.engine.controls())).await?;
        Ok(controls.of_queue(self.queue.as_str()))
    }

    /// Returns the worker's record of which patches its code has reached or missed (CP-22). A *probe* is the one run
    /// that waits to find that out for the others.
    pub(crate) fn probes(&self) -> Option<Arc<Probes>> {
        self.served_queue.as_ref().map(|queue| Arc::clone(&queue.probes))
    }

    /// Returns the job's current count of attempts. `self.attempts` is the count when the job was claimed. A step that
    /// this run has saved (`has_progressed`) may have reset it, so the count is then read from the store (CP-11).
    pub(crate) async fn counted_attempts(&self) -> i64 {
        if self.attempts == 1 || !self.replay().has_progressed {
            return self.attempts;
        }

        let read = || self.handle.engine.get_job(self.handle.queue(), self.id);
        let stored = Box::pin(self.retrying(read)).await;
        stored.ok().flatten().map_or(self.attempts, |job| job.attempts)
    }

    /// Makes each step that is saved from now on reset the job's count of attempts (CP-11).
    pub(crate) async fn count_attempts_per_step(&self) -> Result<()> {
        let handle = &self.handle;
        let options = JobExtras {
            attempts_per_step: true,
            ..JobExtras::default()
        };
        let write = || {
            handle
                .engine
                .add_options(handle.queue(), handle.claim.clone(), options.clone())
        };
        Box::pin(self.retrying(write)).await
    }

    /// After the claim has ended, returns whether the cause may be an acknowledgement by the handler's transaction or
    /// by another program, rather than a cancellation or an expiry.
    pub(super) async fn may_be_acknowledged(&self) -> Result<bool> {
        if !self.stays_cancellable.load(Relaxed) {
            return Ok(self.in_transaction.load(Relaxed));
        }

        let engine = &self.handle.engine;
        // Acknowledging and cancelling both delete the job. A job whose claim has expired is still stored, even if it
        // has become dead.
        let is_gone = engine.get_job(self.handle.queue(), self.id).await?.is_none();
        Ok(is_gone && !engine.was_cancelled(self.handle.claim.clone()).await?)
    }

    /// The error for a step that cannot be decoded (CJ-10).
    pub(crate) fn undecodable(&self, text: String) -> JobError {
        if self.retries_undecodable.load(Relaxed) {
            JobError::retry(text)
        } else {
            JobError::fail(text)
        }
    }

    /// Builds a request about a step of this job.
    pub(crate) fn step_call(&self, name: &Name, action: StepAction) -> StepCall {
        StepCall::new(self.queue.clone(), self.id, name.clone(), action)
    }

    pub(crate) fn replay(&self) -> MutexGuard<'_, Replay> {
        self.replay.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the worker to drop the handler, and to let the job sleep until one of `steps` has a result.
    /// `drops_other_work` is true if the handler still has work in progress outside of steps.
    pub(crate) fn fall_asleep(&self, mut steps: Vec<Name>, drops_other_work: bool) {
        let last = steps.pop().expect("the job waits for something");
        if drops_other_work {
            tracing::warn!(
                queue = %self.queue,
                job = self.id,
                step = last.as_str(),
                "a job was suspended beside work outside of steps, which was dropped; wrap that work in a step"
            );
        }

        // A request names one step, and lists the other awaited steps separately.
        let mut call = self.step_call(&last, StepAction::Sleep(self.handle.claim.clone()));
        call.also_awaited = steps;

        self.sleep.get_or_init(|| Box::new(call));
        self.changed.notify_one();
    }

    /// Asks the worker to drop the handler, and to store this error.
    pub(crate) fn abort(&self, error: JobError) {
        *self.abort_error.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
        self.changed.notify_one();
    }

    /// Resolves when the handler must end.
    pub(super) async fn interrupted(&self) -> Interruption {
        loop {
            let abort_error = self
                .abort_error
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take();
            if let Some(error) = abort_error {
                return Interruption::Abort(error);
            }
            if let Some(call) = self.sleep.get() {
                return Interruption::Sleep(call.clone());
            }

            let at = *self.timeout_at.lock().unwrap_or_else(PoisonError::into_inner);
            let left = at.map(|at| at.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                self.has_timed_out.store(true, Relaxed);
                return Interruption::Timeout;
            }

            let timeout = async {
                match left {
                    Some(left) => sleep(left).await,
                    None => pending().await,
                }
            };
            select(pin!(self.changed.notified()), pin!(timeout)).await;
        }
    }

    /// Cancels the handler's `cancellation` token, and returns whether the handler has asked for that token.
    pub(super) fn cancel(&self) -> bool {
        let token = self.cancellation.get();
        token.map(CancellationToken::cancel).is_some()
    }
}

impl Deref for Attempt {
    type Target = Job;

    fn deref(&self) -> &Job {
        self.handle.job()
    }
}
