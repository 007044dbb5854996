//! A claimed job as its handler sees it. The handler and the worker that supervises it (`run.rs`) share this state.
//!
//! The handler gets the public methods here, and those for steps in `workflows`. They record what it has asked for: a
//! timeout, a token, or an acknowledgement in its transaction. The worker polls the handler meanwhile, and reads those
//! records to decide when the run ends (`attempt/interruption.rs`) and what to store (`run/verdict.rs`).
//! `attempt/requests.rs` has the run's requests to the store.

pub(crate) mod facts;
pub(super) mod interruption;
mod requests;
pub(crate) mod result_waits;

use std::{
    ops::Deref,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use esker_db_api::Instant;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::{
    facts::{FailureObserver, OutcomeFacts},
    interruption::InterruptionState,
    result_waits::ResultWaits,
};
use super::{error::JobError, executors::ExecutorSlot, served_queue::ServedQueue};
use crate::{
    Crash, Effects, Job, JobHandle, Name, Result, StepAction, StepCall,
    locks::lease::Lease,
    workflows::replay::{Replay, probes::Probes, sequencer::Sequencer},
};

/// A handler's value as JSON, or the reason why it could not be encoded.
pub(super) type EncodedResult = Result<Box<RawValue>, String>;

/// The tokio task of a handler that the worker has spawned.
pub(super) type HandlerTask = JoinHandle<Result<(), JobError>>;

/// One attempt at running a job. It dereferences to the job, and provides the token that tells the handler to stop.
pub struct Attempt {
    pub(crate) handle: JobHandle,
    /// Tracks how long the claim stays valid, by this process's clock.
    pub(super) lease: Lease,
    /// The token that tells the handler to stop. It exists only if the handler has asked for it.
    cancellation: OnceLock<CancellationToken>,
    pub(crate) transaction: HandlerTransaction,
    /// The worker's own token, which is cancelled when the worker is told to stop.
    pub(crate) stopping: CancellationToken,
    /// The child of `stopping` that the handler gets, so that a handler cannot stop the worker.
    stopping_child: OnceLock<CancellationToken>,
    /// What this run knows about the job's saved steps.
    pub(crate) replay: Mutex<Replay>,
    pub(crate) sequencer: Sequencer,
    /// True if a step that cannot be decoded retries the job instead of making it dead.
    pub(crate) retries_undecodable: AtomicBool,
    pub(super) interruption: InterruptionState,
    /// A listener for this run's failure. If it is set, it is told instead of the worker's own listener. It is dropped
    /// after the outcome is stored.
    pub(super) observer: OnceLock<Arc<dyn FailureObserver>>,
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
    pub(crate) isolation: IsolationState,
    /// The value that the handler has returned. It is kept until the middleware around the handler has succeeded.
    pub(super) result: Mutex<Option<EncodedResult>>,
    /// The handler's task after it was aborted, so that the worker can wait until it has really ended.
    pub(super) aborted_task: Mutex<Option<HandlerTask>>,
    /// A workflow compares two readings to learn whether the handler went on after a step's error.
    pub(crate) call_count: AtomicU64,
}

/// What the handler's own transaction does to the job. The worker cannot see whether that transaction commits.
#[derive(Default)]
pub(crate) struct HandlerTransaction {
    /// True if a transaction of the handler, or of another program, acknowledges the job instead of the worker.
    pub(crate) acks_job: AtomicBool,
    /// True if a cancellation must stop the handler although another program acknowledges the job (CJ-23). When the
    /// claim ends, the worker then asks the store whether the job was cancelled or acknowledged.
    pub(super) stays_cancellable: AtomicBool,
    /// True once it has saved a step, which locks the job until the transaction ends.
    pub(crate) has_locked_job: AtomicBool,
}

/// The state of a run that follows a crash, and so should run alone (CJ-21). Other runs keep the defaults.
#[derive(Default)]
pub(crate) struct IsolationState {
    /// The crash because of which this run is isolated.
    pub(crate) previous_crash: OnceLock<Crash>,
    /// True if the isolation has succeeded, so that another crash would be this job's fault.
    pub(crate) runs_alone: AtomicBool,
    /// True while the job waits to be isolated. Its stored count of attempts is lowered by one meanwhile, so that a
    /// crash during the wait does not use up its last attempt.
    pub(super) is_attempt_uncounted: AtomicBool,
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
            transaction: HandlerTransaction::default(),
            stopping,
            stopping_child: OnceLock::new(),
            replay: Mutex::default(),
            sequencer: Sequencer::default(),
            retries_undecodable: AtomicBool::new(false),
            interruption: InterruptionState::default(),
            observer: OnceLock::new(),
            facts: OutcomeFacts::default(),
            this: this.clone(),
            served_queue,
            slot: OnceLock::new(),
            result_waits: OnceLock::new(),
            isolation: IsolationState::default(),
            result: Mutex::default(),
            aborted_task: Mutex::default(),
            call_count: AtomicU64::new(0),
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
        self.set_timeout_at(timeout_at);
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
        self.transaction.acks_job.store(true, Relaxed);
        Ok(())
    }

    /// Returns the [token](JobHandle::token) of the claim, with which another program saves steps in SQL (CP-02).
    pub fn token(&self) -> i64 {
        // The program that gets the token may save steps without this run knowing.
        self.replay().is_token_shared = true;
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
        self.transaction.acks_job.store(true, Relaxed);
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

    pub(crate) fn probes(&self) -> Option<Arc<Probes>> {
        self.served_queue.as_ref().map(|queue| Arc::clone(&queue.probes))
    }

    /// The error for a step that cannot be decoded (CJ-10).
    pub(crate) fn undecodable(&self, text: String) -> JobError {
        if self.retries_undecodable.load(Relaxed) {
            JobError::retry(text)
        } else {
            JobError::fail(text)
        }
    }

    pub(crate) fn step_call(&self, name: &Name, action: StepAction) -> StepCall {
        StepCall::new(self.queue.clone(), self.id, name.clone(), action)
    }

    pub(crate) fn replay(&self) -> MutexGuard<'_, Replay> {
        self.replay.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Cancels the handler's `cancellation` token, and returns whether the handler has asked for that token.
    pub(super) fn cancel_token(&self) -> bool {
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
