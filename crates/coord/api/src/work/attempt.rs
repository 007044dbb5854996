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

/// An attempt at a job: the job, which this dereferences to, and the token by which its handler learns that it should stop.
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

    /// The token that is cancelled at once when the job is cancelled or its claim is lost (CJ-14).
    ///
    /// A handler that never calls this is dropped at that moment. One that has called it can clean up. It is dropped when its
    /// claim would have expired. The token is also cancelled when the handler ends or is dropped, so that threads and tasks
    /// which it has started can follow.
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

    /// Acknowledges the job in a transaction of the handler (CJ-11). The handler's rows and events, the jobs that follow and the
    /// end of this one then commit together, so the job has its effects exactly once.
    ///
    /// Call it right before the commit, and return `Ok` after it. If the transaction is not committed, the job is tried again.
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

    /// Leaves the acknowledgement to another program or a stored procedure, and returns the [token](JobHandle::token) for its
    /// `ack_job` in SQL (CJ-04).
    ///
    /// Return `Ok` if that transaction was committed, and an error otherwise. A job that was not acknowledged is tried again either way.
    ///
    /// From this call on, the worker cannot tell a cancellation from the acknowledgement. The handler goes on, and its result decides whether the
    /// [`WorkReport`](crate::WorkReport) counts the job as done or lost. `ack_job` refuses a cancelled job.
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

    /// Adds a value to the journal of the job's queue (CJ-15): progress, or the job's result, which
    /// [`Queue::outcome`](crate::Queue::outcome) returns. Without a journal, nothing is written.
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
