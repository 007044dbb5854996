//! What the commands and the dashboard find wrong with a store or a queue.

use crate::{
    DeadPage, HeldSnapshot, JobDetails, JobList, JobQuery, LaggingCounter, Phase, Queue, Reason, Result,
    RetryWarning, Step, Store, engine,
};

/// Returns the lagging counters of a store. With `repair`, it also moves them forward.
pub async fn check_counters(store: &Store, repair: bool) -> Result<Vec<LaggingCounter>> {
    // An engine that gives no access to its tables has nothing to check.
    match engine(store).tables() {
        Some(tables) => tables.check_counters(repair).await,
        None => Ok(Vec::new()),
    }
}

/// Returns the database's oldest snapshot, if that is old enough for a warning.
pub async fn old_snapshot(store: &Store) -> Result<Option<HeldSnapshot>> {
    Ok(store.engine.oldest_snapshot().await?.filter(HeldSnapshot::is_old))
}

/// Why a queue holds back jobs that are ready.
pub async fn queue_reasons(queue: &Queue) -> Result<Vec<Reason>> {
    let settings = queue.settings().await?;
    if settings.paused {
        return Ok(vec![Reason::new("paused", "The queue is paused.")]);
    }

    let mut reasons = Vec::new();
    if let Some(most) = settings.concurrency {
        let running = queue
            .engine
            .scan_jobs(queue.name.clone(), JobList::In(Phase::Running));
        if running.await?.ids.len() >= crate::clamp_limit(most) {
            let text = format!("The queue runs {most} at a time, and all places are taken.");
            reasons.push(Reason::new("concurrency", text));
        }
    }
    if let Some(rate) = settings.rate {
        let text = format!("The queue starts at most {} in {} s.", rate.jobs, rate.seconds);
        reasons.push(Reason::new("rate", text));
    }
    Ok(reasons)
}

/// Why a job waits. `of_queue` is the result of [`queue_reasons`].
pub async fn job_reasons(
    queue: &Queue,
    details: &JobDetails,
    steps: &[Step],
    of_queue: &[Reason],
) -> Result<Vec<Reason>> {
    let mut reasons = details.reasons(steps, of_queue);
    for reason in reasons.iter_mut().filter(|reason| reason.kind == "serial_key") {
        let ([holder], Some(key)) = (&reason.jobs[..], &details.job.serial_key) else {
            continue;
        };
        let dead = JobQuery::default().key(key).state(Phase::Dead).uncounted();
        let found = queue.engine.list_jobs(dead.after(holder + 1).limit(1)).await?;
        if let Some(dead) = found.jobs.first().filter(|dead| dead.id == *holder) {
            let whose = if dead.queue == details.job.queue {
                "the".to_owned()
            } else {
                format!("`{}`'s", dead.queue)
            };
            reason.text =
                format!("The serial key {key:?} is blocked until you redrive or delete {whose} dead job");
        }
    }
    Ok(reasons)
}

/// The reasons why a bulk redrive leaves jobs dead.
#[derive(Debug, Clone, Copy, Default)]
pub struct RedriveObstacles {
    /// Other jobs hold their unique keys.
    pub has_taken_keys: bool,
    /// Steps have run after their failed ones (CP-23).
    pub has_later_steps: bool,
}

/// Finds out why `blocked` jobs are still dead after a bulk redrive. It reads one page of dead jobs, and assumes both
/// reasons if those do not explain all.
pub async fn redrive_obstacles(queue: &Queue, blocked: u64) -> Result<RedriveObstacles> {
    let mut obstacles = RedriveObstacles::default();
    let mut explained = 0;
    for job in queue.dead_jobs(DeadPage::default()).await? {
        if RetryWarning::of_job(queue, job.id, None).await?.is_some() {
            obstacles.has_later_steps = true;
        } else if job.unique_key.is_some() {
            obstacles.has_taken_keys = true;
        } else {
            continue;
        }
        explained += 1;
    }

    if explained < blocked {
        obstacles.has_taken_keys = true;
        obstacles.has_later_steps = true;
    }
    Ok(obstacles)
}
