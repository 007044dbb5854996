//! How a job has ended, and its result (CJ-63).

use std::time::Duration;

use esker_db_api::sleep;
use serde_json::Value;

use crate::{
    AbsenceReason, ChangedTo, Error, ErrorRecord, FailedAttempt, JobList, Payload, Phase, Queue, RESULT_STEP,
    Result, ResultWait, channels,
    wakes::wait::{Woken, WorkWaiter},
    workflows::reading::read_all,
};

/// The first and the longest pause between two looks at a job that is not in a journal.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// The result of a job, from [`Queue::outcome`].
#[derive(Debug, Clone, PartialEq)]
pub enum JobOutcome {
    /// The job is done, with its handler's value unless that was `()`. In a journal, the last
    /// [report](crate::Attempt::report) stands in for a missing value.
    Done(Option<Value>),
    /// The job was cancelled, or replaced by another job.
    Cancelled,
    /// The job is dead, with this error.
    Dead(String),
}

/// A [`JobOutcome`] whose result is not parsed, so that its numbers keep all their digits.
pub enum StoredOutcome {
    /// The job is done, with this result if it has one.
    Done(Option<Payload>),
    /// The job was cancelled or replaced.
    Cancelled,
    /// The job is dead, with this error.
    Dead(String),
}

/// Returns how a job has ended, or `None` while it lives. Fails with [`Error::NoResult`] if the store does not know.
pub async fn stored_outcome(queue: &Queue, id: i64) -> Result<Option<StoredOutcome>> {
    if let Some(details) = queue.engine.job_details(queue.name.clone(), id).await? {
        match details.list() {
            JobList::In(Phase::Dead) => {
                return Ok(Some(StoredOutcome::Dead(
                    details.job.last_error.unwrap_or_default(),
                )));
            }
            JobList::Done => {}
            JobList::In(_) => return Ok(None),
        }
        // The job may have been deleted since.
        if let Some(steps) = read_all(&*queue.engine, &queue.name, id).await? {
            let result = steps.into_iter().find(|step| step.name == RESULT_STEP);
            let result = result.and_then(|step| step.value);
            return match result
                .as_ref()
                .and_then(|json| FailedAttempt::decode(json.as_bytes()))
            {
                Some(failed) => Err(Error::no_result(id, ErrorRecord::decode(&failed.error).message)),
                None => Ok(Some(StoredOutcome::Done(result))),
            };
        }
    }

    match queue.engine.absence(id).await? {
        AbsenceReason::Done => Ok(Some(StoredOutcome::Done(None))),
        AbsenceReason::Cancelled => Ok(Some(StoredOutcome::Cancelled)),
        AbsenceReason::Unknown => {
            let name = queue.name();
            let reason =
                format!("it is not committed, is not in the queue {name:?}, or has ended too long ago");
            Err(Error::no_result(id, reason))
        }
    }
}

impl Queue {
    /// Waits for a job to end in any process, and returns its result (CJ-63). Returns immediately if the job has ended.
    ///
    /// Results are kept for a day, or for the queue's [`keep_done`](crate::SettingsChange::keep_done). After that, and if a result
    /// is too large to be kept, this returns [`Error::NoResult`].
    pub async fn outcome(&self, job: i64) -> Result<JobOutcome> {
        // If the caller is a job's handler, its worker must know that this slot waits.
        let _wait = ResultWait::begin_here(&self.name, job);
        if let Some(outcome) = self.outcome_in_journal(job).await? {
            return Ok(outcome);
        }

        let mut pause = FIRST_PAUSE;
        loop {
            match stored_outcome(self, job).await? {
                Some(StoredOutcome::Done(result)) => {
                    return Ok(JobOutcome::Done(
                        result.as_ref().map(Payload::decode).transpose()?,
                    ));
                }
                Some(StoredOutcome::Cancelled) => return Ok(JobOutcome::Cancelled),
                Some(StoredOutcome::Dead(error)) => return Ok(JobOutcome::Dead(error)),
                None => sleep(pause).await,
            }
            pause = LONGEST_PAUSE.min(pause * 3 / 2);
        }
    }

    /// Follows a job through the journal, whose wake tells of its end (CJ-15). Returns `None` if the job is not in it.
    async fn outcome_in_journal(&self, job: i64) -> Result<Option<JobOutcome>> {
        // Listen before the first read, so that the job cannot end unnoticed in between.
        let wakes = self.engine.listen(channels::ended(job)).await?;
        let mut waiting = WorkWaiter::new(self.engine.clone(), wakes);

        loop {
            let history = self.history(job).await?;
            let Some(last) = history.last() else {
                return Ok(None);
            };
            match last.state {
                ChangedTo::Done => {
                    let report = history.iter().rev().find_map(|change| change.report.clone());
                    // A result that could not be kept has no report, but its job is kept with the reason.
                    let is_kept = async || self.engine.job_details(self.name.clone(), job).await;
                    if report.is_none() && is_kept().await?.is_some() {
                        return Ok(None);
                    }
                    return Ok(Some(JobOutcome::Done(report)));
                }
                ChangedTo::Cancelled => return Ok(Some(JobOutcome::Cancelled)),
                ChangedTo::Dead => return Ok(Some(JobOutcome::Dead(last.error.clone().unwrap_or_default()))),
                ChangedTo::Pending | ChangedTo::Processing => {}
            }

            if waiting.wait(None).await == Woken::Closed {
                return Err(Error::Closed);
            }
        }
    }
}
