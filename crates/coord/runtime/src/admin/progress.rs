//! Whether a queue makes progress. The dashboard's labels and `doctor` both use these checks, so they agree (CI-33).

use crate::{
    Activity, JobList, LiveWorker, Phase, Queue, Result, StepHistory, first_line, is_claim_expired,
    is_unserved,
};

/// The minutes of activity that [`is_failing`] needs.
pub const FAILING_WINDOW_MINUTES: i64 = 60;

/// A queue is failing if this share of its runs has failed in the last [`RECENT_MINUTES`].
const FAILING_PERCENT: i64 = 10;
const RECENT_MINUTES: i64 = 10;

/// The number of scheduled jobs, and of dead ones, in which [`recent_error`] looks.
const SAMPLED_JOBS: usize = 5;

/// True if many recent runs have failed. A queue with scheduled jobs also fails while none of the last hour's runs
/// has succeeded, because a long back-off leaves no recent runs. `activity` has each minute's age and figures.
pub fn is_failing(activity: &[(i64, Activity)], has_scheduled_jobs: bool) -> bool {
    let within = |minutes| {
        let mut total = Activity::default();
        for (_, added) in activity.iter().filter(|(age, _)| (0..minutes).contains(age)) {
            total.add(*added);
        }
        total
    };
    let recent = within(RECENT_MINUTES);
    let hour = within(FAILING_WINDOW_MINUTES);

    recent.failed > 0 && 100 * recent.failed >= FAILING_PERCENT * (recent.done + recent.failed)
        || has_scheduled_jobs && hour.failed > 0 && hour.done == 0
}

/// Returns the id and the error of a recent job that awaits a retry or is dead.
pub async fn recent_error(queue: &Queue) -> Result<Option<(i64, String)>> {
    for list in [Phase::Scheduled, Phase::Dead].map(JobList::In) {
        let scan = queue.engine.scan_jobs(queue.name.clone(), list).await?;
        for id in scan.after(list, 0).into_iter().rev().take(SAMPLED_JOBS) {
            let steps = StepHistory::group(queue.steps(id).await?);
            let error = match retried_step(&steps).and_then(StepHistory::current_failure) {
                Some(failure) => Some(failure.summary()),
                None => queue.get_job(id).await?.and_then(|job| job.last_error),
            };
            if let Some(error) = error {
                return Ok(Some((id, first_line(&error).to_owned())));
            }
        }
    }
    Ok(None)
}

/// Returns the step that has failed and has attempts left.
pub fn retried_step(steps: &[StepHistory]) -> Option<&StepHistory> {
    steps
        .iter()
        .find(|step| step.current_failure().is_some() && !step.is_exhausted())
}

/// Returns a job whose claim has expired, if no other worker serves its queue. The registry still lists a killed
/// worker for a while, so the claim's holder does not count.
pub async fn abandoned_job(queue: &Queue, workers: &[LiveWorker]) -> Result<Option<i64>> {
    let running = JobList::In(Phase::Running);
    let scan = queue.engine.scan_jobs(queue.name.clone(), running).await?;
    // The databases list the claim that expires first at the start.
    let Some(&id) = scan.ids.first() else {
        return Ok(None);
    };
    let details = queue.engine.job_details(queue.name.clone(), id).await?;
    let Some(details) = details.filter(|details| is_claim_expired(&details.job, details.facts.now)) else {
        return Ok(None);
    };

    let holder = details.job.worker.map(|name| name.to_string());
    let mut others = workers.to_vec();
    others.retain(|worker| worker.queues.iter().any(|name| name == queue.name()));
    // Names need not be unique, so only one entry is left out.
    if let Some(index) = others
        .iter()
        .position(|other| holder.as_ref() == Some(&other.name))
    {
        others.remove(index);
    }
    Ok(is_unserved(queue.name(), &others).then_some(id))
}
