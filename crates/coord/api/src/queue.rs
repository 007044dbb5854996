//! Queues and the handles of claimed jobs (CQ-*).

use std::{sync::Arc, time::Instant};

use serde::de::DeserializeOwned;

use crate::{
    CheckedJob, Claim, Claimed, Effects, Engine, Job, LocalName, Name, NewJob, NextTime, QueueOptions,
    Result, WakeReceiver,
    backoff::backoff,
    channels,
    options::{clamp_limit, positive},
};

/// A queue of a store, with the options for new jobs. Clones are cheap.
#[derive(Clone)]
pub struct Queue {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) name: Name,
    options: QueueOptions,
}

/// A page of dead jobs (CI-02). The default is the first 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadPage {
    /// Only jobs with greater ids. 0 starts at the beginning.
    pub after: i64,
    /// The most jobs to return. Without a positive limit there are none. There are fewer if their payloads are large
    /// (CX-05), so only an empty page is the end.
    pub limit: i64,
}

impl Default for DeadPage {
    fn default() -> Self {
        Self { after: 0, limit: 100 }
    }
}

impl Queue {
    pub(crate) fn new(engine: Arc<dyn Engine>, name: Name, options: QueueOptions) -> Result<Self> {
        options.check()?;
        Ok(Self {
            engine,
            name,
            options,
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

    /// Stores a job and returns its id. A payload alone is a job with the default options.
    pub async fn enqueue(&self, job: impl Into<NewJob>) -> Result<i64> {
        let ids = self.enqueue_batch([job]).await?;
        Ok(ids[0])
    }

    /// Stores many jobs in one transaction and returns their ids, in order (CQ-09).
    pub async fn enqueue_batch(&self, jobs: impl IntoIterator<Item = impl Into<NewJob>>) -> Result<Vec<i64>> {
        let jobs = CheckedJob::batch(jobs, self.options)?;
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        self.engine.enqueue(self.name.clone(), jobs).await
    }

    /// Stores a job in a transaction of the same store, or in one that it has [joined](crate::Store::join_foreign), with this queue's
    /// options, and returns its id.
    ///
    /// [`Effects::enqueue`] does the same by the queue's name, with the default queue options (CT-04).
    pub async fn enqueue_in(&self, effects: &mut Effects<'_>, job: impl Into<NewJob>) -> Result<i64> {
        let ids = self.enqueue_batch_in(effects, [job]).await?;
        Ok(ids[0])
    }

    /// Stores many jobs in a transaction of the same store, with this queue's options, and returns their ids, in order.
    pub async fn enqueue_batch_in(
        &self,
        effects: &mut Effects<'_>,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<Vec<i64>> {
        effects.store(&self.name, self.options, jobs).await
    }

    /// Claims the next job, if there is one to claim (CQ-02).
    pub async fn claim_one(&self, worker: &str) -> Result<Option<JobHandle>> {
        Ok(self.claim_batch(worker, 1).await?.pop())
    }

    /// Claims the next `n` jobs, or fewer if there are fewer to claim (CQ-02) or their payloads are large (CX-05). Without a
    /// positive `n` there are none.
    pub async fn claim_batch(&self, worker: &str, n: i64) -> Result<Vec<JobHandle>> {
        let worker = LocalName::new(worker)?;
        let n = clamp_limit(n);
        if n == 0 {
            return Ok(Vec::new());
        }
        // A random token, so that no two claims share one and nobody can guess it.
        let token = fastrand::i64(1..);
        let asked = Instant::now();
        let claimed = self
            .engine
            .claim(self.name.clone(), worker.clone(), token, n)
            .await?;
        let handle = |Claimed { job, token }| JobHandle {
            engine: self.engine.clone(),
            asked,
            claim: Claim {
                id: job.id,
                worker: worker.clone(),
                token,
            },
            job,
        };
        Ok(claimed.into_iter().map(handle).collect())
    }

    /// Acknowledges many jobs of this queue in one transaction, and returns the number of claims that were still
    /// valid (CQ-06).
    pub async fn ack_batch<'h>(&self, handles: impl IntoIterator<Item = &'h JobHandle>) -> Result<usize> {
        let claims: Vec<Claim> = handles
            .into_iter()
            .filter(|handle| handle.job.queue == self.name)
            .map(|handle| handle.claim.clone())
            .collect();
        if claims.is_empty() {
            return Ok(0);
        }
        let acked = self.engine.ack(self.name.clone(), claims).await?;
        Ok(acked.into_iter().filter(|acked| *acked).count())
    }

    /// Deletes a job that is not dead, even while a worker has claimed it, and returns whether the job was there
    /// (CQ-06). The worker's next call for this job returns `false`.
    pub async fn cancel(&self, id: i64) -> Result<bool> {
        self.engine.cancel(self.name.clone(), id).await
    }

    /// A job of this queue, dead or not (CQ-05).
    pub async fn get_job(&self, id: i64) -> Result<Option<Job>> {
        self.engine.get_job(self.name.clone(), id).await
    }

    /// Moves all expired jobs to dead and deletes dead jobs whose retention has ended. Returns how many jobs it moved
    /// (CQ-06).
    ///
    /// The store never does this by itself. A claim only moves the expired jobs that it meets.
    pub async fn sweep_expired(&self) -> Result<u64> {
        self.engine.sweep_expired(self.name.clone()).await
    }

    /// The time of the next claimable job, in unix seconds: now or earlier if there is one already, `None` if there
    /// is nothing to wait for (CQ-07).
    pub async fn next_ready_at(&self) -> Result<Option<i64>> {
        Ok(self.next_ready().await?.map(|time| time.at))
    }

    /// Makes a receiver that wakes when jobs are enqueued.
    pub async fn listen(&self) -> Result<WakeReceiver> {
        self.engine.listen(channels::queue(&self.name)).await
    }

    /// Wakes the queue's workers that use this store or a clone of it, at once (CJ-03).
    ///
    /// Workers also wake without it. Call it after the commit of a joined transaction to save them a wait where the store must poll:
    /// behind a transaction pooler, or on SQLite without notifications about files.
    pub fn wake(&self) {
        self.engine.wake_here(&channels::queue(&self.name));
    }

    /// Dead jobs, ordered by id (CI-02).
    pub async fn dead_jobs(&self, page: DeadPage) -> Result<Vec<Job>> {
        if page.limit <= 0 {
            return Ok(Vec::new());
        }
        self.engine.dead_jobs(self.name.clone(), page).await
    }

    /// Makes a dead job pending again, and returns whether the job was there (CI-02). The job has all its attempts
    /// again, can be claimed at once and never expires.
    pub async fn redrive(&self, id: i64) -> Result<bool> {
        self.engine.redrive(self.name.clone(), id).await
    }

    /// Redrives all dead jobs and returns their number (CI-02).
    pub async fn redrive_all(&self) -> Result<u64> {
        self.engine.redrive_all(self.name.clone()).await
    }

    /// Deletes all dead jobs and returns their number (CI-02).
    pub async fn purge_dead(&self) -> Result<u64> {
        self.engine.purge_dead(self.name.clone()).await
    }

    pub(crate) async fn next_ready(&self) -> Result<Option<NextTime>> {
        self.engine.next_ready(self.name.clone()).await
    }
}

/// A claimed job.
///
/// Each call does its work only while the claim is valid: until the deadline passes, or the job is cancelled. After
/// that it changes nothing and returns `false` (CQ-03).
pub struct JobHandle {
    pub(crate) engine: Arc<dyn Engine>,
    job: Job,
    pub(crate) claim: Claim,
    /// The moment before the claim was requested, by this process's clock.
    pub(crate) asked: Instant,
}

impl JobHandle {
    /// The job, as it was right after the claim.
    pub fn job(&self) -> &Job {
        &self.job
    }

    /// Decodes the payload's JSON. A payload that cannot be decoded does not end the claim: [`fail`](Self::fail) the
    /// job (CQ-10).
    pub fn payload_as<T: DeserializeOwned>(&self) -> Result<T> {
        self.job.payload_as()
    }

    /// Reports the job as done, which deletes it.
    pub async fn ack(&self) -> Result<bool> {
        let acked = self.engine.ack(self.queue(), vec![self.claim.clone()]).await?;
        Ok(acked.first() == Some(&true))
    }

    /// Reports the job as done in a transaction (CJ-01): the job ends if the transaction commits.
    ///
    /// Returns `false` if the claim is not valid any more. Then undo the transaction: another worker may do the job again.
    pub async fn ack_in(&self, effects: &mut Effects<'_>) -> Result<bool> {
        let acked = effects
            .engine()
            .ack(self.queue(), vec![self.claim.clone()])
            .await?;
        Ok(acked.first() == Some(&true))
    }

    /// The number with which another program or a stored procedure acknowledges the job: `ack_job` in SQL takes it with the job's id
    /// (CJ-04). Each claim of the job has another.
    pub fn token(&self) -> i64 {
        self.claim.token
    }

    /// Reports that the job failed and may be tried again after `delay` seconds, or after the usual back-off (CQ-04).
    /// If no attempt is left, the job becomes dead.
    ///
    /// The error is stored with the job. For an [`Error`](crate::Error), pass its [`report`](crate::Error::report),
    /// which includes the cause.
    pub async fn retry(&self, error: Option<&str>, delay: Option<i64>) -> Result<bool> {
        let delay = delay.unwrap_or_else(|| backoff(self.job.attempts, self.job.options.backoff_base_s));
        let error = error.map(str::to_owned);
        self.engine
            .retry(self.queue(), self.claim.clone(), error, delay)
            .await
    }

    /// Reports that the job can never succeed: it becomes dead. For an [`Error`](crate::Error), pass its
    /// [`report`](crate::Error::report), which includes the cause.
    pub async fn fail(&self, error: Option<&str>) -> Result<bool> {
        let error = error.map(str::to_owned);
        self.engine.fail(self.queue(), self.claim.clone(), error).await
    }

    /// Gives the job back. It is pending again, and the attempt does not count.
    pub async fn release(&self) -> Result<bool> {
        self.engine.release(self.queue(), self.claim.clone()).await
    }

    /// Moves the deadline to `extend` seconds from now. `extend` must be positive.
    pub async fn heartbeat(&self, extend: i64) -> Result<bool> {
        positive("extend", extend)?;
        self.engine
            .heartbeat(self.queue(), self.claim.clone(), extend)
            .await
    }

    pub(crate) fn queue(&self) -> Name {
        self.job.queue.clone()
    }
}
