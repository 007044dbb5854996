//! The actions on one job. Each says what it has done, or why it has changed nothing (CI-30, CI-31).

use esker_coord_runtime::{Queue, parse_signal};

use crate::{
    notice::Notice,
    page::{Problem, Query},
};

pub(crate) async fn act(queue: &Queue, id: i64, action: &str, form: &Query) -> Result<Notice, Problem> {
    let step = form.get("step").unwrap_or_default();
    let seen = form.number("seen")?;
    let (is_done, done, reason) = match action {
        "retry_or_ask" | "retry" | "retry_from" => return retry(queue, id, action, step, seen).await,
        "signal" => return signal(queue, id, step, form.get("value").unwrap_or_default()).await,
        "cancel" => (queue.cancel(id).await?, "Cancelled", "has ended already"),
        "cancel_without_children" => (
            queue.cancel_without_children(id).await?,
            "Cancelled",
            "has ended already",
        ),
        "delete" => (
            queue.delete_dead(id).await?,
            "Deleted",
            "was deleted or retried already",
        ),
        "run_now" => {
            let job = queue.get_job(id).await?;
            let is_same_wait = job.is_some_and(|job| seen.is_none_or(|seen| seen == job.run_at));
            (
                is_same_wait && queue.run_now(id).await?,
                "Ended the wait of",
                "has ended that wait already",
            )
        }
        _ => return Err(Problem::bad(format!("There is no action {action:?}."))),
    };

    Ok(if is_done {
        Notice::done(format!("{done} job {id}."))
    } else {
        Notice::unchanged(&format!("job {id} {reason}"))
    })
}

/// Redrives a job, unless it has died again since the time `seen`. Only `retry_or_ask` has not followed a question, and
/// so must not force the redrive.
async fn retry(
    queue: &Queue,
    id: i64,
    action: &str,
    step: &str,
    seen: Option<i64>,
) -> Result<Notice, Problem> {
    let died_at = async || Ok::<_, Problem>(queue.get_job(id).await?.and_then(|job| job.died_at));
    if seen
        .zip(died_at().await?)
        .is_some_and(|(seen, died_at)| seen != died_at)
    {
        return Ok(Notice::unchanged(&format!(
            "job {id} was retried already, and has died again"
        )));
    }

    let is_retried = match action {
        "retry_or_ask" => queue.redrive(id).await?,
        "retry_from" => queue.force_redrive(id, Some(step)).await?,
        _ => queue.force_redrive(id, None).await?,
    };
    Ok(if is_retried {
        Notice::done(format!("Retried job {id}."))
    } else if died_at().await?.is_some() {
        Notice::unchanged(&format!(
            "job {id} stays dead, because another job has its unique key"
        ))
    } else {
        Notice::unchanged(&format!("job {id} was retried or deleted already"))
    })
}

/// Sends a signal, which a dead job keeps for its redrive.
async fn signal(queue: &Queue, id: i64, step: &str, value: &str) -> Result<Notice, Problem> {
    let value = parse_signal(value)
        .map_err(|_| Problem::bad("The value must be JSON. A text needs quotes, as in \"yes\"."))?;
    if queue.signal(id, step, &value).await? {
        return Ok(Notice::done(format!("Sent the signal {step:?} to job {id}.")));
    }

    let Some(job) = queue.get_job(id).await? else {
        return Ok(Notice::unchanged(&format!("job {id} has ended already")));
    };
    let steps = queue.steps(id).await?;
    let saved = steps
        .iter()
        .find(|found| found.name == step)
        .map(|found| &found.value);
    Ok(match saved {
        // A wait that has timed out has an empty value.
        Some(Some(saved)) if !saved.as_bytes().is_empty() => {
            Notice::unchanged(&format!("job {id} has the signal {step:?} already"))
        }
        // A dead job takes a value only through `send`.
        Some(None) if job.died_at.is_some() && queue.send(id, step, &value).await? => Notice::done(format!(
            "Job {id} is dead, and gets the signal {step:?} when you retry it."
        )),
        _ => Notice::unchanged(&format!("job {id} no longer waits for the signal {step:?}")),
    })
}
