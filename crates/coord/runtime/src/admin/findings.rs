//! What the commands and the dashboard find wrong with a store or a queue.

use crate::{HeldSnapshot, JobList, LaggingCounter, Phase, Queue, Reason, Result, Store, engine};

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
    Ok(store.0.oldest_snapshot().await?.filter(HeldSnapshot::is_old))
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
