//! Warns of queues that are failing, or whose only worker has gone during a job (CI-33).

use esker_coord::{Inspection, Name, Result, Store};
use esker_coord_runtime::{
    FAILING_WINDOW_MINUTES, LiveWorker, abandoned_job, engine, is_failing, recent_error,
};

use super::{Finding, QUEUES, WORKERS};
use crate::output::printable;

/// Returns a warning for each failing queue, with one of its errors.
pub(super) async fn failing_queues(store: &Store, found: &Inspection) -> Result<Vec<Finding>> {
    let names = found
        .queues
        .iter()
        .map(|queue| Name::trusted(queue.name.as_str()));
    let activity = engine(store)
        .recent_activity(names.collect(), FAILING_WINDOW_MINUTES)
        .await?;

    let mut findings = Vec::new();
    for queue in &found.queues {
        let name = &queue.name;
        if activity
            .get(name)
            .is_some_and(|minutes| is_failing(minutes, queue.scheduled > 0))
        {
            findings.push(match recent_error(&store.inspected_queue(name)?).await? {
                Some((job, error)) => QUEUES
                    .warning(format!("`{name}` is failing; job {job}: {}", printable(&error)))
                    .remedy(format!("`esker queue show {name} {job}` has the details")),
                None => QUEUES
                    .warning(format!("many recent runs in `{name}` have failed"))
                    .remedy("the workers' logs have the errors"),
            });
        }
    }
    Ok(findings)
}

/// Returns a warning for each queue with an expired claim that no worker takes over.
pub(super) async fn lost_workers(
    store: &Store,
    found: &Inspection,
    live: &[LiveWorker],
) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for queue in found.queues.iter().filter(|queue| queue.running > 0) {
        let name = &queue.name;
        if let Some(job) = abandoned_job(&store.inspected_queue(name)?, live).await? {
            let text = format!("no known worker serves `{name}`, and the claim on job {job} has expired");
            findings.push(
                WORKERS
                    .warning(text)
                    .remedy("start a worker for it, which takes the job over"),
            );
        }
    }
    Ok(findings)
}
