//! A claimed job as its handler sees it.

use std::{
    ops::Deref,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::{Effects, Job, JobError, JobHandle, Result};

/// One attempt at running a job. It dereferences to the job, and provides the token that tells the handler to stop.
pub struct Attempt {
    pub(super) handle: JobHandle,
    /// Made when the handler asks for it.
    cancellation: OnceLock<CancellationToken>,
    /// True if the job ends with a transaction of the handler.
    pub(super) in_transaction: AtomicBool,
}

impl Attempt {
    pub(crate) fn new(handle: JobHandle) -> Self {
        Self {
            handle,
            cancellation: OnceLock::new(),
            in_transaction: AtomicBool::new(false),
        }
    }

    /// Returns a token that is cancelled as soon as the job is cancelled or its claim is lost (CJ-14).
    ///
    /// A handler that never calls this is dropped at that point. A handler that has called it gets time to clean
    /// up, and is dropped when its claim would have expired. The token is also cancelled when the handler returns
    /// or is dropped, so that any threads and tasks it started can stop too.
    ///
    /// ```
    /// # use esker_coord_api::{Attempt, JobError};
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
    /// # use esker_coord_api::{Attempt, JobError, Store};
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
    /// # use esker_coord_api::{Attempt, JobError};
    /// # async fn run_script(_: &str, _: [i64; 2]) -> std::io::Result<()> { Ok(()) }
    /// async fn bill(job: &Attempt) -> Result<(), JobError> {
    ///     Ok(run_script("bill.py", [job.id, job.leave_ack_to_sql()]).await?)
    /// }
    /// ```
    pub fn leave_ack_to_sql(&self) -> i64 {
        self.in_transaction.store(true, Relaxed);
        self.handle.token()
    }

    /// Appends a value to the queue's journal (CJ-15). Use it for progress, or for the job's result, which
    /// [`Queue::outcome`](crate::Queue::outcome) returns. If the queue has no journal, nothing is written.
    ///
    /// Returns `false` if the claim has ended, so report a result before the job is acknowledged.
    pub async fn report<T: Serialize + ?Sized>(&self, value: &T) -> Result<bool> {
        self.handle.report(value).await
    }

    /// Cancels the token, and returns whether the handler has asked for it.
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
