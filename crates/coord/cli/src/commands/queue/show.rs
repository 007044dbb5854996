//! `esker queue show`: one job, its steps, and why it waits (CI-06).
//!
//! Text output has a label column of 14 characters, and details are indented by 16.

use std::collections::BTreeMap;

use esker_coord::{ChangedTo, Child, Step, Store};
use esker_coord_runtime::{
    JobDetails, Reason, RetryWarning, StepHistory, engine_of, job_reasons, queue_reasons, replay_warning,
};
use serde_json::{Value, json};

use super::{
    ensure_queue_exists,
    jobs::{state, to_json},
};
use crate::{
    output::{self, printable},
    payloads, table,
};

/// The most live or dead children that are printed for a step.
const SHOWN_CHILDREN: usize = 10;

pub(super) async fn show(store: &Store, name: &str, id: i64, json: bool) -> anyhow::Result<()> {
    let queue = store.inspected_queue(name)?;
    let (engine, queue_name) = engine_of(&queue);
    let Some(details) = engine.job_details(queue_name, id).await? else {
        ensure_queue_exists(store, name).await?;
        anyhow::bail!("no job {id} in `{}`", printable(name));
    };

    let steps = queue.steps(id).await?;
    let reasons = job_reasons(&queue, &details, &steps, &queue_reasons(&queue).await?).await?;
    let replay_warnings: Vec<_> = steps.iter().filter_map(replay_warning).collect();
    let mut children = BTreeMap::new();
    for step in steps.iter().filter(|step| step.children.is_some()) {
        children.insert(step.name.clone(), queue.children(id, &step.name).await?);
    }

    if json {
        let mut all = details_to_json(&details);
        all["steps"] = steps
            .iter()
            .map(|step| step_to_json(step, children.get(&step.name)))
            .collect();
        all["waits_for"] = json!(reasons);
        all["replay_warnings"] = json!(replay_warnings);
        return Ok(output::line(format_args!("{all:#}"))?);
    }

    print_fields(&details, &reasons)?;

    let retry_warning = RetryWarning::of_steps(&steps, None);
    let mut steps = StepHistory::group(steps);
    steps.sort_by_key(|step| (step.first().created_at, step.first().begin_order));
    for step in &steps {
        print_step(step, details.is_live())?;
        print_children(children.get(&step.name).map_or(&[], Vec::as_slice))?;
    }

    for warning in &replay_warnings {
        output::line(format_args!("{:<14}{}", "warning", printable(warning)))?;
    }
    // Warn if a redrive would retry a step whose failure the workflow has already received and may have compensated.
    if details.job.died_at.is_some()
        && let Some(warning) = retry_warning
    {
        output::line(format_args!(
            "{:<14}{warning} A redrive does not undo that, so it needs --force.",
            "warning"
        ))?;
    }
    Ok(())
}

/// Prints the job's fields that have a value. `boundary` is the time for which a schedule has enqueued the job.
fn print_fields(details: &JobDetails, reasons: &[Reason]) -> anyhow::Result<()> {
    let JobDetails { job, facts, .. } = details;
    let options = facts.options.clone().unwrap_or_default();
    let why: Vec<_> = reasons.iter().map(Reason::sentence).collect();
    let time = |time: Option<i64>| time.map(table::time);

    let lines = [
        ("id", Some(job.id.to_string())),
        ("queue", Some(job.queue.to_string())),
        ("state", Some(state_of(details).to_owned())),
        ("why", (!why.is_empty()).then(|| why.join("\n"))),
        (
            "parent",
            facts
                .parent
                .as_ref()
                .map(|parent| format!("job {} in {}, step {}", parent.id, parent.queue, parent.step)),
        ),
        ("unique key", job.unique_key.clone()),
        ("idempotency", options.idempotency_key),
        ("serial key", details.describe_serial_key()),
        ("tenant", details.describe_tenant()),
        ("priority", Some(job.priority.to_string())),
        ("attempts", Some(details.describe_attempts())),
        ("created", time(Some(job.created_at))),
        ("run at", time(Some(job.run_at))),
        ("boundary", time(job.boundary)),
        ("expires", time(job.expires_at)),
        ("worker", job.worker.as_ref().map(ToString::to_string)),
        ("claimed", time(job.claimed_at)),
        ("claimed until", time(job.claim_expires_at)),
        ("progress", facts.progress.clone()),
        ("last error", job.last_error.clone()),
        ("died", time(job.died_at)),
        ("done", time(facts.done_at)),
        ("payload", Some(payloads::text(&job.payload))),
    ];

    for (name, value) in lines {
        let Some(value) = value else { continue };
        // Only these two fields may span lines. The others stay on one line, with their line breaks escaped.
        let max_lines = if ["why", "last error"].contains(&name) {
            usize::MAX
        } else {
            1
        };
        for (number, line) in value.splitn(max_lines, '\n').enumerate() {
            let name = if number == 0 { name } else { "" };
            output::line(format_args!("{name:<14}{}", printable(line)))?;
        }
    }
    Ok(())
}

/// Prints a step with its failed attempts (CI-15).
fn print_step(step: &StepHistory, is_job_live: bool) -> anyhow::Result<()> {
    let detail = step.outcome.as_ref().map_or_default(value_or_deadline);
    let separator = if step.failures.is_empty() || detail.is_empty() {
        " "
    } else {
        ": "
    };
    let line = format!("{}: {}{separator}{detail}", step.name, step.state(is_job_live));
    output::line(format_args!("{:<14}{}", "step", printable(line.trim_end())))?;

    for (number, failure) in (1..).zip(&step.failures) {
        let time = table::time(failure.step.created_at);
        let error = printable(&failure.summary());
        output::line(format_args!("{:<16}attempt {number} at {time}: {error}", ""))?;
        if failure.was_redriven {
            output::line(format_args!("{:<16}the job died, and was redriven", ""))?;
        }
    }
    Ok(())
}

/// Returns a step's value, or the end of its wait. A deadline of `i64::MAX` means that the wait never ends.
fn value_or_deadline(step: &Step) -> String {
    match (&step.value, step.deadline) {
        _ if step.children.is_some() => String::new(),
        (Some(value), _) => payloads::text(value),
        (None, deadline) => deadline
            .filter(|until| *until < i64::MAX)
            .map_or_default(|until| format!("until {}", table::time(until))),
    }
}

/// Prints the children that are live or dead, because only those may need attention.
fn print_children(children: &[Child]) -> anyhow::Result<()> {
    let unfinished: Vec<_> = children
        .iter()
        .filter(|child| matches!(child.ended, None | Some(ChangedTo::Dead)))
        .collect();

    for child in unfinished.iter().take(SHOWN_CHILDREN) {
        let queue = child
            .queue
            .as_deref()
            .map_or_default(|queue| format!(" in {}", printable(queue)));
        output::line(format_args!(
            "{:<16}job {}{queue}: {}",
            "",
            child.id,
            child.state()
        ))?;
    }

    if unfinished.len() > SHOWN_CHILDREN {
        output::line(format_args!(
            "{:<16}and {} more; --json lists all",
            "",
            unfinished.len() - SHOWN_CHILDREN
        ))?;
    }
    Ok(())
}

fn state_of(details: &JobDetails) -> &'static str {
    if details.facts.done_at.is_some() {
        "done"
    } else {
        state(&details.job)
    }
}

pub(super) fn details_to_json(details: &JobDetails) -> Value {
    let facts = &details.facts;
    let options = facts.options.clone().unwrap_or_default();
    let progress = facts
        .progress
        .as_ref()
        .and_then(|json| json.parse::<Value>().ok());

    let mut all = to_json(&details.job);
    for (name, value) in [
        ("state", json!(state_of(details))),
        ("done_at", json!(facts.done_at)),
        ("idempotency_key", json!(options.idempotency_key)),
        (
            "serial_limit",
            json!(details.job.serial_key.as_ref().and(facts.serial_limit)),
        ),
        ("tenant", json!(options.tenant)),
        ("tenant_limit", json!(options.tenant_limit)),
        ("attempts_per_step", json!(options.attempts_per_step)),
        ("parent", json!(facts.parent)),
        ("progress", json!(progress)),
    ] {
        all[name] = value;
    }
    all
}

fn step_to_json(step: &Step, children: Option<&Vec<Child>>) -> Value {
    let child = |child: &Child| {
        json!({
            "id": child.id,
            "queue": child.queue,
            "state": child.state(),
            "result": child.result_as::<Value>().ok().flatten(),
        })
    };
    let counts = step.children.map(|(ended, live)| {
        json!({ "live": live, "done": ended.done, "dead": ended.dead, "cancelled": ended.cancelled })
    });

    json!({
        "name": step.name,
        "created_at": step.created_at,
        "answered_at": step.answered_at,
        "unreadable": step.is_unreadable,
        "child_jobs": children.map(|children| children.iter().map(child).collect::<Value>()),
        "waiting": step.value.is_none(),
        "value": step.value.as_ref().and_then(|value| value.decode::<Value>().ok()),
        "deadline": step.deadline.filter(|_| step.children.is_none()),
        "children": counts,
    })
}
