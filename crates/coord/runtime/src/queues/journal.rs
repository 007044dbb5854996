//! Follows a job through its queue's journal, and reports its progress (CJ-15).

use serde::Serialize;
use serde_json::Value;

use crate::{
    ChangedTo, Error, JobChange, JobHandle, Name, Queue, Result, Stream, channels,
    wakes::wait::{Woken, WorkWaiter},
    worker::attempt::result_waits::ResultWait,
};

/// The result of a job, from [`Queue::outcome`].
#[derive(Debug, Clone, PartialEq)]
pub enum JobOutcome {
    /// The job is done. The value is the last one that its handler [reported](crate::Attempt::report).
    Done(Option<Value>),
    /// The job was cancelled, or replaced by another job.
    Cancelled,
    /// The job is dead, with this error.
    Dead(String),
}

impl Queue {
    /// Turns the queue's journal on or off for jobs that are enqueued from now on (CJ-15).
    ///
    /// Every change to a journaled job is appended to a stream in the same commit. The stream grows until you
    /// [trim](Stream::trim_to) it, or give it a [retention](crate::SettingsChange::keep_journal). Call
    /// this at application startup; if the setting is unchanged, it costs one read.
    pub async fn keep_journal(&self, keep: bool) -> Result<()> {
        self.engine.keep_journal(self.name.clone(), keep).await
    }

    /// Returns the journal stream. Its event payloads decode to [`JobChange`].
    ///
    /// ```
    /// # use esker_coord_runtime::{JobChange, Queue, Result};
    /// # async fn follow(queue: Queue) -> Result<()> {
    /// let mut changes = queue.journal().subscribe("dashboard").await?;
    /// while let Some(event) = changes.recv().await {
    ///     let change: JobChange = event?.payload_as()?;
    ///     println!("job {} is {:?}", change.job, change.state);
    ///     changes.save_offset().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn journal(&self) -> Stream {
        Stream::new(self.engine.clone(), Name::journal(&self.name))
    }

    /// Returns a job's changes, oldest first. The result is empty if the journal was off when the job was enqueued,
    /// or if the changes were trimmed.
    pub async fn history(&self, job: i64) -> Result<Vec<JobChange>> {
        let mut changes = Vec::new();
        let mut after = 0;
        loop {
            let page = self.engine.job_changes(self.name.clone(), job, after).await?;
            let Some(last) = page.last() else {
                return Ok(changes);
            };

            after = last.offset;
            for event in &page {
                changes.push(event.payload_as()?);
            }
        }
    }

    /// Waits for a job to finish in any process, and returns its result (CJ-15). Returns immediately if the job has
    /// already finished.
    ///
    /// Returns [`Error::InvalidOption`] if the job is not in the journal: see [`keep_journal`](Self::keep_journal).
    pub async fn outcome(&self, job: i64) -> Result<JobOutcome> {
        // A wake is a hint to read the journal again. Listen before the first read, so that the job cannot end
        // unnoticed in between.
        let wakes = self.engine.listen(channels::ended(job)).await?;
        let mut waiting = WorkWaiter::new(self.engine.clone(), wakes);
        // If the caller is a job's handler, record its wait, so that its worker can warn when all handlers wait for
        // jobs that cannot start.
        let _wait = ResultWait::begin_here(&self.name, job);

        loop {
            let mut history = self.history(job).await?;
            if history.is_empty() {
                history = self.trimmed_history(job).await?;
            }
            let Some(last) = history.last() else {
                let reason = format!("the queue {:?} has no journal of job {job}", self.name());
                return Err(Error::option(
                    "job",
                    reason + ": call `keep_journal(true)` before the job is enqueued",
                ));
            };

            match last.state {
                ChangedTo::Done => {
                    let report = history.iter().rev().find_map(|change| change.report.clone());
                    return Ok(JobOutcome::Done(report));
                }
                ChangedTo::Cancelled => return Ok(JobOutcome::Cancelled),
                ChangedTo::Dead => return Ok(JobOutcome::Dead(last.error.clone().unwrap_or_default())),
                ChangedTo::Pending | ChangedTo::Processing => {}
            }

            if waiting.wait(None).await == Woken::Closed {
                return Err(Error::Closed);
            }
        }
    }

    /// Builds a history of one change from the job's current state, for a job whose changes were trimmed from
    /// the journal.
    async fn trimmed_history(&self, job: i64) -> Result<Vec<JobChange>> {
        let details = self.engine.job_details(self.name.clone(), job).await?;
        if let Some(found) = details.filter(|details| details.facts.in_journal) {
            // `outcome` only needs to know whether the job has ended, so a running job counts as pending.
            let state = if found.job.died_at.is_some() {
                ChangedTo::Dead
            } else {
                ChangedTo::Pending
            };
            return Ok(vec![JobChange {
                job,
                state,
                attempts: found.job.attempts,
                worker: None,
                error: found.job.last_error,
                report: None,
            }]);
        }

        // The job may have ended since the caller's read, which adds a change to the journal.
        self.history(job).await
    }
}

impl JobHandle {
    /// Appends a value, such as progress or the job's result, to the queue's journal. Returns `false` if the claim
    /// is no longer valid. Even without a journal, the value is kept as the job's progress, and its parent job gets it.
    pub async fn report<T: Serialize + ?Sized>(&self, value: &T) -> Result<bool> {
        let value = serde_json::to_string(value).map_err(|error| Error::Codec(error.into()))?;
        self.engine.report(self.queue(), self.claim.clone(), value).await
    }
}
