//! Shows jobs: one, or a list.

use esker_coord::{Clock, Job, JobPage, JobState, Phase, Step, Store};
use serde_json::{Value, json};

use super::ensure_queue_exists;
use crate::{
    output::{self, printable},
    payloads, table,
};

/// A page of a queue's jobs.
#[derive(Debug, clap::Args)]
pub(super) struct Page {
    /// The queue
    queue: String,
    /// Show only jobs after this id
    #[arg(long, value_name = "ID", default_value_t = 0)]
    after: i64,
    /// Maximum number of jobs
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: i64,
}

pub(super) fn phase(name: &str) -> Result<Phase, &'static str> {
    Phase::named(name).ok_or("use ready, scheduled, running or dead")
}

/// Lists jobs page by page, because their payloads can be large.
pub(super) async fn list(store: &Store, args: Page, phase: Option<Phase>, json: bool) -> anyhow::Result<()> {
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
    let (mut listed, now) = (0, Clock::system().now());
    loop {
        let jobs = queue.jobs(page).await?;
        let Some(last) = jobs.last() else { break };
        page.after = last.id;
        page.limit -= i64::try_from(jobs.len())?;
        for job in &jobs {
            if json {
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

/// An error for a row of a list. A program's error says most at its end, and `queue show` has all of it.
fn shortened(error: &str) -> String {
    const HALF: usize = 60;
    let letters: Vec<char> = error.chars().collect();
    if letters.len() <= 2 * HALF {
        return printable(error);
    }
    let kept = letters[..HALF]
        .iter()
        .chain(&['…'])
        .chain(&letters[letters.len() - HALF..]);
    printable(&kept.collect::<String>())
}

pub(super) fn show(job: &Job, steps: &[Step], json: bool) -> anyhow::Result<()> {
    if json {
        let mut all = to_json(job);
        all["steps"] = steps.iter().map(step_to_json).collect();
        output::line(format_args!("{all:#}"))?;
        return Ok(());
    }
    let time = |time: Option<i64>| time.map(table::time);
    let lines = [
        ("id", Some(job.id.to_string())),
        ("queue", Some(job.queue.to_string())),
        ("state", Some(state(job).to_owned())),
        ("priority", Some(job.priority.to_string())),
        (
            "attempts",
            Some(format!("{} of {}", job.attempts, job.options.max_attempts)),
        ),
        ("created", time(Some(job.created_at))),
        ("run at", time(Some(job.run_at))),
        ("boundary", time(job.boundary)),
        ("expires", time(job.expires_at)),
        ("worker", job.worker.as_ref().map(ToString::to_string)),
        ("claimed", time(job.claimed_at)),
        ("claimed until", time(job.claim_expires_at)),
        ("last error", job.last_error.clone()),
        ("died", time(job.died_at)),
        ("payload", Some(payloads::text(&job.payload))),
    ];
    for (name, value) in lines {
        let Some(value) = value else { continue };
        let parts = if name == "last error" { usize::MAX } else { 1 };
        for (number, line) in value.splitn(parts, '\n').enumerate() {
            let name = if number == 0 { name } else { "" };
            output::line(format_args!("{name:<14}{}", printable(line)))?;
        }
    }
    for step in steps {
        let detail = match (&step.value, step.deadline) {
            _ if step.children.is_some() => String::new(),
            (Some(value), _) => payloads::text(value),
            (None, deadline) => deadline
                .map(|until| format!("until {}", table::time(until)))
                .unwrap_or_default(),
        };
        let line = format!("{}: {} {detail}", step.name, step.state());
        output::line(format_args!("{:<14}{}", "step", printable(line.trim_end())))?;
    }
    Ok(())
}

fn step_to_json(step: &Step) -> Value {
    json!({
        "name": step.name,
        "created_at": step.created_at,
        "waiting": step.value.is_none(),
        "value": step.value.as_ref().and_then(|value| value.decode::<Value>().ok()),
        "deadline": step.deadline.filter(|_| step.children.is_none()),
        "children": step.children.map(|(ended, live)| json!({ "live": live, "done": ended.done, "dead": ended.dead, "cancelled": ended.cancelled })),
    })
}

fn state(job: &Job) -> &'static str {
    match job.state {
        JobState::Pending => "pending",
        JobState::Processing => "processing",
        JobState::Dead => "dead",
    }
}

fn to_json(job: &Job) -> Value {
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
