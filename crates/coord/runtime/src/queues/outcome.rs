//! How a job has ended, and its result (CJ-63).

use std::time::Duration;

use esker_db_api::sleep;
use serde_json::Value;

use crate::{
    AbsenceReason, ChangedTo, Engine, Error, ErrorRecord, FailedAttempt, JobDetails, JobList, Name, Payload,
    Phase, Queue, RESULT_STEP, Result, ResultWait, channels,
    wakes::wait::{Woken, WorkWaiter},
    worker::attempt::result_waits::with_current_job,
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

/// The queue and the id of a job whose handler waits for another job.
type Waiter<'q> = (&'q Name, i64);

/// Fails if a job cannot start before the end of the one that waits for it, or of an ancestor of that (CJ-66).
async fn refuse_circular_wait(
    engine: &dyn Engine,
    awaited: &JobDetails,
    (queue, id): Waiter<'_>,
) -> Result<()> {
    let JobDetails { job, facts } = awaited;
    let circular = |holds: String| {
        let reason = format!("it cannot start while the job that waits for it holds {holds}");
        Err(Error::no_result(job.id, reason))
    };

    if let Some(tenant) = &job.tenant
        && facts.tenant_holders.as_deref() == Some(&[id])
    {
        return circular(format!(
            "the only place of the tenant {tenant:?}; use `spawn` and `join`, which free the place while they wait"
        ));
    }

    let (Some(key), Some([holder])) = (&job.serial_key, facts.serial_holders.as_deref()) else {
        return Ok(());
    };
    let mut ancestor = Some((queue.clone(), id));
    while let Some((queue, id)) = ancestor {
        if id == *holder {
            return circular(format!(
                "the serial key {key:?}, itself or through an ancestor; give it another key, or do not wait for it"
            ));
        }
        let parent = engine
            .job_details(queue, id)
            .await?
            .and_then(|found| found.facts.parent);
        ancestor = parent.map(|parent| (Name::trusted(parent.queue), parent.id));
    }
    Ok(())
}

/// Returns how a job has ended, or `None` while it lives. Fails with [`Error::NoResult`] if the store does not know, or if the
/// job waits for the `waiter`.
pub async fn stored_outcome(
    queue: &Queue,
    id: i64,
    waiter: Option<Waiter<'_>>,
) -> Result<Option<StoredOutcome>> {
    if let Some(details) = queue.engine.job_details(queue.name.clone(), id).await? {
        match details.list() {
            JobList::In(Phase::Dead) => {
                return Ok(Some(StoredOutcome::Dead(
                    details.job.last_error.unwrap_or_default(),
                )));
            }
            JobList::Done => {}
            JobList::In(_) => {
                if let Some(waiter) = waiter {
                    refuse_circular_wait(&*queue.engine, &details, waiter).await?;
                }
                return Ok(None);
            }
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
    /// is too large to be kept, this returns [`Error::NoResult`]. So it does in a handler whose own job holds the serial key
    /// or the tenant's place that the awaited job needs (CJ-66).
    pub async fn outcome(&self, job: i64) -> Result<JobOutcome> {
        // If the caller is a job's handler, its worker must know that this slot waits.
        let _wait = ResultWait::begin_here(&self.name, job);
        let waiter = with_current_job(|waiter| (waiter.queue.clone(), waiter.id));
        let waiter = waiter.as_ref().map(|(queue, id)| (queue, *id));
        if let Some(outcome) = self.outcome_in_journal(job, waiter).await? {
            return Ok(outcome);
        }

        let mut pause = FIRST_PAUSE;
        loop {
            match stored_outcome(self, job, waiter).await? {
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
    async fn outcome_in_journal(&self, job: i64, waiter: Option<Waiter<'_>>) -> Result<Option<JobOutcome>> {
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
            if let Some(waiter) = waiter
                && let Some(details) = self.engine.job_details(self.name.clone(), job).await?
            {
                refuse_circular_wait(&*self.engine, &details, waiter).await?;
            }

            if waiting.wait(None).await == Woken::Closed {
                return Err(Error::Closed);
            }
        }
    }
}
