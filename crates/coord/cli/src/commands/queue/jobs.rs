//! `esker queue jobs` and `dead`: lists of jobs.
//!
//! A *pending* job is `scheduled` until its start time, and then `ready`. A job ends as *done*, or as *dead* if it has
//! failed permanently.

use esker_coord::{Clock, Job, JobPage, JobState, Phase, Store};
use esker_coord_runtime::{JobList, engine_of};
use esker_support::text::elide;
use serde_json::{Value, json};

use super::ensure_queue_exists;
use crate::{
    output::{self, printable},
    payloads, table,
};

/// A page of a queue's jobs.
#[derive(Debug, clap::Args)]
pub(super) struct PageArgs {
    /// The queue
    queue: String,
    /// Show only jobs after this id
    #[arg(long, value_name = "ID", default_value_t = 0)]
    after: i64,
    /// Maximum number of jobs
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: i64,
}

/// Parses the value of `--state`.
pub(super) fn list_named(name: &str) -> Result<JobList, &'static str> {
    JobList::named(name).ok_or(match name {
        "pending" => "a pending job is either `ready` or `scheduled`; use one of those",
        "processing" => "use `running` for the jobs that JSON calls `processing`",
        _ => "use ready, scheduled, running, dead or done",
    })
}

/// Lists the newest done jobs. `--after` continues with older ones.
async fn list_done(store: &Store, args: PageArgs, json: bool) -> anyhow::Result<()> {
    let queue = store.inspected_queue(&args.queue)?;
    let (engine, name) = engine_of(&queue);

    // The scan has only ids, up to a limit. `is_cut` is set if there may be more.
    let scan = engine.scan_jobs(name.clone(), JobList::Done).await?;
    let ids = scan.after(JobList::Done, args.after);
    let limit = usize::try_from(args.limit).unwrap_or(0);

    let mut all = Vec::new();
    let mut rows = table::new(["id", "done", "attempts"]);
    for id in ids.iter().take(limit) {
        // The job may have been deleted since the scan.
        let Some(details) = engine.job_details(name.clone(), *id).await? else {
            continue;
        };
        let attempts = format!("{}/{}", details.job.attempts, details.job.options.max_attempts);
        rows.add_row([
            id.to_string(),
            table::time(details.facts.done_at.unwrap_or(0)),
            attempts,
        ]);
        all.extend(json.then(|| super::show::details_to_json(&details)));
    }

    if scan.ids.is_empty() {
        ensure_queue_exists(store, &args.queue).await?;
        if queue.settings().await?.keep_done_s.is_none() {
            eprintln!(
                "the queue keeps only done jobs with a result or steps; see `esker queue configure --keep-done`"
            );
        }
    } else if scan.is_cut && limit >= ids.len() {
        eprintln!(
            "only the newest {} done jobs are listed",
            table::number(scan.ids.len() as u64)
        );
    }

    output::result(json, format_args!("{:#}", json!(all)), rows.trim_fmt())?;
    Ok(())
}

/// Lists the jobs in the `wanted` state, or with `None` all that are pending or running. It reads them page by page,
/// because their payloads can be large.
pub(super) async fn list(
    store: &Store,
    args: PageArgs,
    wanted: Option<JobList>,
    json: bool,
) -> anyhow::Result<()> {
    let phase = match wanted {
        Some(JobList::In(phase)) => Some(phase),
        Some(_) => return list_done(store, args, json).await,
        None => None,
    };

    let queue = store.inspected_queue(&args.queue)?;
    let mut page = JobPage::default()
        .phase(phase)
        .after(args.after)
        .limit(args.limit);

    let is_dead = phase == Some(Phase::Dead);
    let headings: &[&str] = if is_dead {
        &["id", "died", "attempts", "error"]
    } else {
        &["id", "state", "run at", "attempts", "error"]
    };
    let mut rows = table::new(headings);
    table::left(&mut rows, [headings.len() - 1]);

    let now = Clock::system().now();
    let mut listed = 0;
    loop {
        let jobs = queue.jobs(page).await?;
        let Some(last) = jobs.last() else { break };
        page.after = last.id;
        // `limit` is the number of jobs still to list. At 0, the next page is empty.
        page.limit -= i64::try_from(jobs.len())?;

        for job in &jobs {
            if json {
                // Each job is printed at once, so the brackets and commas of the array are written by hand.
                let before = if listed == 0 { '[' } else { ',' };
                output::line(format_args!("{before}{:#}", to_json(job)))?;
            } else {
                let cells = [
                    Some(job.id.to_string()),
                    (!is_dead).then(|| phase.unwrap_or(Phase::of(job, now)).as_str().to_owned()),
                    Some(table::time(job.died_at.unwrap_or(job.run_at))),
                    Some(format!("{}/{}", job.attempts, job.options.max_attempts)),
                    Some(shortened(job.last_error.as_deref().unwrap_or(""))),
                ];
                rows.add_row(cells.into_iter().flatten());
            }
            listed += 1;
        }
    }

    // An empty list may be due to a mistyped name, which is an error.
    if listed == 0 {
        ensure_queue_exists(store, &args.queue).await?;
    }
    match (json, listed) {
        (false, _) => output::line(rows.trim_fmt())?,
        (true, 0) => output::line("[]")?,
        (true, _) => output::line(']')?,
    }
    Ok(())
}

/// Shortens an error for a row of a list. It keeps both ends, because a program's output often ends with the cause.
fn shortened(error: &str) -> String {
    const HALF: usize = 60;
    printable(&elide(error, 2 * HALF, HALF, HALF))
}

/// The name of the job's state in JSON.
pub(super) fn state(job: &Job) -> &'static str {
    match job.state {
        JobState::Pending => "pending",
        JobState::Processing => "processing",
        JobState::Dead => "dead",
    }
}

pub(super) fn to_json(job: &Job) -> Value {
    json!({
        "id": job.id,
        "queue": job.queue.as_str(),
        "state": state(job),
        "payload": payloads::json(&job.payload),
        "priority": job.priority,
        "run_at": job.run_at,
        "attempts": job.attempts,
        "max_attempts": job.options.max_attempts,
        "visibility_timeout_s": job.options.visibility_timeout_s,
        "backoff_base_s": job.options.backoff_base_s,
        "dead_letter_retention_s": job.options.dead_letter_retention_s,
        "worker": job.worker.as_ref().map(ToString::to_string),
        "claimed_at": job.claimed_at,
        "claim_expires_at": job.claim_expires_at,
        "created_at": job.created_at,
        "expires_at": job.expires_at,
        "boundary": job.boundary,
        "last_error": job.last_error,
        "died_at": job.died_at,
    })
}
