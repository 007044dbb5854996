//! The handle of a queue (CQ-*).

use std::sync::Arc;

use esker_db_api::{Instant, random};

use crate::{
    Admission, CheckedJob, Claim, Effects, Engine, Exchange, Job, JobHandle, LocalName, Name, NewJob,
    QueueOptions, Result, StepReset, WakeReceiver, channels, clamp_limit,
};

/// A handle to a queue, with the options for new jobs. Cloning is cheap.
#[derive(Clone)]
pub struct Queue {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) name: Name,
    options: QueueOptions,
    /// True if this handle's workers run a suspect alone. False if handlers cannot kill the worker's process (CJ-21).
    pub(crate) isolates_suspects: bool,
}

impl Queue {
    pub(crate) fn new(engine: Arc<dyn Engine>, name: Name, options: QueueOptions) -> Result<Self> {
        options.check()?;
        Ok(Self {
            engine,
            name,
            options,
            isolates_suspects: true,
        })
    }

    /// The queue's name.
    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    /// The options for new jobs.
    pub fn options(&self) -> QueueOptions {
        self.options
    }

    /// Enqueues a job and returns its id. A bare payload becomes a job with the default options.
    pub async fn enqueue(&self, job: impl Into<NewJob>) -> Result<i64> {
        let ids = self.enqueue_batch([job]).await?;
        Ok(ids[0])
    }

    /// Enqueues several jobs in one transaction and returns their ids, in order (CQ-09).
    pub async fn enqueue_batch(&self, jobs: impl IntoIterator<Item = impl Into<NewJob>>) -> Result<Vec<i64>> {
        let jobs = CheckedJob::batch(jobs, self.options)?;
        if jobs.is_empty() {
            return Ok(Vec::new());
        }

        self.engine.enqueue(self.name.clone(), jobs).await
    }

    /// Enqueues a job with this queue's options inside a transaction, and returns its id. The transaction must
    /// belong to the same store, or be one that the store has [joined](crate::Store::join_foreign).
    ///
    /// [`Effects::enqueue`] does the same given only the queue's name, and uses the default queue options (CT-04).
    pub async fn enqueue_in(&self, effects: &mut Effects<'_>, job: impl Into<NewJob>) -> Result<i64> {
        let ids = self.enqueue_batch_in(effects, [job]).await?;
        Ok(ids[0])
    }

    /// Enqueues several jobs with this queue's options inside a transaction of the same store, and returns their
    /// ids, in order.
    pub async fn enqueue_batch_in(
        &self,
        effects: &mut Effects<'_>,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<Vec<i64>> {
        effects.store(&self.name, self.options, jobs).await
    }

    /// Claims the next job, or returns `None` if no job is ready (CQ-02).
    ///
    /// Prefer a [`Worker`](crate::Worker). Use this in a test, or if your own loop must decide when to claim. You then
    /// renew and end the claim yourself, through the [`JobHandle`].
    pub async fn claim_one(&self, worker: &str) -> Result<Option<JobHandle>> {
        Ok(self.claim_batch(worker, 1).await?.pop())
    }

    /// Claims up to `n` jobs. Returns fewer if fewer are ready (CQ-02) or their payloads are large (CX-05), and
    /// none if `n` is zero or negative.
    ///
    /// Prefer a [`Worker`](crate::Worker). Use this to handle several jobs together, such as in one request to another
    /// system. You then renew and end each claim yourself, through its [`JobHandle`].
    pub async fn claim_batch(&self, worker: &str, n: i64) -> Result<Vec<JobHandle>> {
        let worker = LocalName::new(worker)?;
        let n = clamp_limit(n);
        if n == 0 {
            return Ok(Vec::new());
        }

        let asked = Instant::now();
        let exchange = Exchange::claim(self.name.clone(), worker.clone(), new_token(), n, Admission::All);
        let claimed = self.engine.exchange(exchange).await?.into_claim().jobs;

        let handle = |claimed| JobHandle::new(self.engine.clone(), claimed, worker.clone(), asked);
        Ok(claimed.into_iter().map(handle).collect())
    }

    /// Acknowledges several jobs from this queue in one transaction, and returns the number of claims that were
    /// still valid (CQ-06).
    pub async fn ack_batch<'h>(&self, handles: impl IntoIterator<Item = &'h JobHandle>) -> Result<usize> {
        let claims: Vec<Claim> = handles
            .into_iter()
            .filter(|handle| handle.job().queue == self.name)
            .map(|handle| handle.claim.clone())
            .collect();
        if claims.is_empty() {
            return Ok(0);
        }

        let acked = self.engine.ack(self.name.clone(), claims).await?;
        Ok(acked.into_iter().filter(|acked| *acked).count())
    }

    /// Deletes a job that is not dead, even if a worker has claimed it, and its live descendants. Returns whether it has
    /// deleted any (CQ-06, CP-12). The worker's next call for such a job returns `false`.
    pub async fn cancel(&self, id: i64) -> Result<bool> {
        Ok(self.cancel_with_children(id).await? > 0)
    }

    /// Like [`cancel`](Self::cancel), inside a transaction of this store or one that it has joined (CT-07).
    pub async fn cancel_in(&self, effects: &mut Effects<'_>, id: i64) -> Result<bool> {
        Ok(effects.engine().cancel(self.name.clone(), id).await? > 0)
    }

    /// Like [`cancel`](Self::cancel), but the job's children go on.
    pub async fn cancel_without_children(&self, id: i64) -> Result<bool> {
        self.engine.cancel(self.name.clone(), id).await
    }

    /// Looks up a live or dead job in this queue (CQ-05).
    pub async fn get_job(&self, id: i64) -> Result<Option<Job>> {
        self.engine.get_job(self.name.clone(), id).await
    }

    /// Marks all expired jobs as dead, and deletes dead jobs that are past their retention period. Returns the
    /// number of jobs marked as dead (CQ-06).
    ///
    /// The store never sweeps automatically. A claim only marks the expired jobs that it encounters.
    ///
    /// This is one transaction. For many jobs, use [`sweep_in_slices`](Self::sweep_in_slices).
    pub async fn sweep_expired(&self) -> Result<u64> {
        self.engine.sweep_expired(self.name.clone()).await
    }

    /// Returns the time at which the next job can be claimed, in unix seconds. This is now or earlier if a job is
    /// already claimable, and `None` if there is nothing to wait for (CQ-07).
    pub async fn next_ready_at(&self) -> Result<Option<i64>> {
        Ok(self
            .engine
            .next_ready(self.name.clone())
            .await?
            .map(|time| time.at))
    }

    /// Returns a receiver that wakes when jobs are enqueued.
    pub async fn listen(&self) -> Result<WakeReceiver> {
        self.engine.listen(channels::queue(&self.name)).await
    }

    /// Immediately wakes the queue's workers that use this store or a clone of it (CJ-03).
    ///
    /// Calling this is optional. After committing a joined transaction, it avoids a delay where the store has to
    /// poll: behind a transaction pooler, or on SQLite without file change notifications.
    pub fn wake(&self) {
        self.engine.wake_here(&channels::queue(&self.name));
    }

    /// Makes a dead job pending again, and returns whether it did (CI-02). Its attempts are reset, it can be claimed
    /// immediately, and it never expires. It stays dead while another job has its unique key.
    ///
    /// Fails with [`Error::RedriveRefused`](crate::Error::RedriveRefused) if steps, such as a refund, have followed the failed one.
    pub async fn redrive(&self, id: i64) -> Result<bool> {
        let reset = StepReset::default();
        if self.engine.redrive(self.name.clone(), id, reset).await? {
            return Ok(true);
        }
        self.refuse_risky_redrive(id, None).await.map(|()| false)
    }

    /// [Redrives](Self::redrive) all dead jobs and returns how many are pending again (CI-02). Those that need
    /// [force](Self::force_redrive) stay dead.
    ///
    /// This is one transaction. For many jobs, use [`redrive_in_slices`](Self::redrive_in_slices).
    pub async fn redrive_all(&self) -> Result<u64> {
        self.engine.redrive_all(self.name.clone()).await
    }

    /// Deletes all dead jobs and returns how many there were (CI-02).
    ///
    /// This is one transaction. For many jobs, use [`purge_in_slices`](Self::purge_in_slices).
    pub async fn purge_dead(&self) -> Result<u64> {
        self.engine.purge_dead(self.name.clone()).await
    }

    /// Deletes one dead job, and returns whether the queue had it (CI-02). That frees its serial key.
    pub async fn delete_dead(&self, id: i64) -> Result<bool> {
        self.engine.delete_dead(self.name.clone(), id).await
    }
}

/// A random token, so that no two claims share one and nobody can guess it.
pub(crate) fn new_token() -> i64 {
    random(|rng| rng.i64(1..))
}

/// Returns the engine behind a queue, and the name that it has there.
pub fn engine_of(queue: &Queue) -> (&dyn Engine, crate::Name) {
    (&*queue.engine, queue.name.clone())
}

/// Lets the workers of this handle run suspects like any other job (CJ-21). This is for workers that start a process
/// for each job, where a crash cannot harm other jobs.
pub fn without_isolation(mut queue: Queue) -> Queue {
    queue.isolates_suspects = false;
    queue
}
