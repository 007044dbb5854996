//! The pages of a queue and of a job.

use axum::http::StatusCode;
use esker_coord_api::{Job, JobChange, JobPage, JobState, Phase, Queue, Step, Store};
use maud::{Markup, html};

use crate::{
    overview::{counts, pause_button},
    page::{Problem, Query, View, button, excerpt, link, queue_name, table, time},
};

const PER_PAGE: i64 = 50;

/// The bytes of a text that a table shows, and those of a payload on its job's page.
const SHORT: usize = 120;
const LONG: usize = 64 << 10;

/// A page of a queue's jobs in one state, by default the first that has any.
pub(crate) async fn list(store: &Store, name: &str, query: &Query) -> Result<View, Problem> {
    let queue = store.inspected_queue(name)?;
    let found = store
        .inspect()
        .await?
        .queues
        .into_iter()
        .find(|queue| queue.name == name);
    let counts =
        counts(&found.ok_or_else(|| Problem(StatusCode::NOT_FOUND, format!("There is no queue {name:?}.")))?);
    let shown = match query.get("state") {
        Some(state) => {
            Phase::named(state).ok_or_else(|| Problem::bad(format!("There is no state {state:?}.")))?
        }
        None => counts
            .iter()
            .find(|(_, count)| *count > 0)
            .map_or(Phase::Ready, |(phase, _)| *phase),
    };
    let asked = JobPage::default().phase(shown);
    let jobs = queue
        .jobs(asked.after(query.number("after")?.unwrap_or(0)).limit(PER_PAGE))
        .await?;
    let last = jobs.last().map_or(i64::MAX, |job| job.id);
    let has_more = !queue.jobs(asked.after(last).limit(1)).await?.is_empty();
    let settings = queue.settings().await?;
    let rows = html! {
        @for job in &jobs {
            tr {
                td { a href=(link(name, &[("job", &job.id)])) { (job.id) } }
                td { (time(job.died_at.or(job.claimed_at).unwrap_or(job.run_at))) }
                td.number { (job.attempts) "/" (job.options.max_attempts) }
                td { code { (excerpt(job.payload.as_bytes(), SHORT)) } }
                td.alarm { (excerpt(job.last_error.as_deref().unwrap_or_default().as_bytes(), SHORT)) }
                td { (job_button(job)) }
            }
        }
    };
    let when = match shown {
        Phase::Dead => "Died",
        Phase::Running => "Claimed",
        _ => "Runs from",
    };
    let body = html! {
        div.bar { (pause_button(name, settings)) span.alarm[settings.paused] { (settings) } }
        nav.bar aria-label="States" {
            @for (phase, count) in counts {
                a href=(link(name, &[("state", &phase.as_str())])) aria-current=[(phase == shown).then_some("page")] { (count) " " (phase.as_str()) }
            }
            @if shown == Phase::Dead && !jobs.is_empty() { (button("Retry all", "retry", name, None)) a href=(link(name, &[("ask", &"delete")])) { "Delete all…" } }
        }
        (table(&["Job", when, "#Attempts", "Payload", "Last error", ""], &rows, "No jobs."))
        @if has_more { div.bar { a href=(link(name, &[("state", &shown.as_str()), ("after", &last)])) { "Next page" } } }
    };
    Ok(View::new(queue_name(name), body))
}

/// A job with its steps and history. Of one that is gone, only the history is left.
pub(crate) async fn one(queue: &Queue, id: i64) -> Result<View, Problem> {
    let (job, steps, changes) = (
        queue.get_job(id).await?,
        queue.steps(id).await?,
        queue.history(id).await?,
    );
    if job.is_none() && changes.is_empty() {
        return Err(Problem(
            StatusCode::NOT_FOUND,
            format!("The queue has no job {id}. It may be done or cancelled."),
        ));
    }
    let body = html! {
        div.bar { a href=(link(queue.name(), &[])) { (queue_name(queue.name())) } @if let Some(job) = &job { (job_button(job)) } }
        @if let Some(job) = &job {
            (fields(job))
            h2 { "Payload" } pre { (excerpt(job.payload.as_bytes(), LONG)) }
            h2 { "Steps" } (step_table(&steps))
        }
        h2 { "History" } (history(&changes))
    };
    Ok(View::new(format!("Job {id}"), body))
}

/// The question before a job is cancelled, or before all dead jobs are deleted.
pub(crate) async fn ask(store: &Store, name: &str, job: Option<i64>) -> Result<View, Problem> {
    let (title, what, button) = if let Some(id) = job {
        let job = store.inspected_queue(name)?.get_job(id).await?;
        let job =
            job.ok_or_else(|| Problem(StatusCode::NOT_FOUND, "The job has already ended.".to_owned()))?;
        let payload = html! { pre { (excerpt(job.payload.as_bytes(), 10 * SHORT)) } };
        (
            format!("Cancel job {id}?"),
            payload,
            button("Cancel the job", "cancel", name, Some(id)),
        )
    } else {
        let queues = store.inspect().await?.queues;
        let dead = queues
            .iter()
            .find(|queue| queue.name == name)
            .map_or(0, |queue| queue.dead);
        let count = html! { p { "Dead jobs in " (queue_name(name)) ": " b { (dead) } } };
        (
            "Delete all dead jobs?".to_owned(),
            count,
            button("Delete them", "delete", name, None),
        )
    };
    let body = html! { (what) p { "This cannot be undone." } div.bar { (button) a href=(link(name, &[])) { "Back" } } };
    Ok(View::new(title, body))
}

fn job_button(job: &Job) -> Markup {
    if job.state == JobState::Dead {
        return button("Retry", "retry", job.queue.as_str(), Some(job.id));
    }
    html! { a href=(link(job.queue.as_str(), &[("job", &job.id), ("ask", &"cancel")])) { "Cancel…" } }
}

fn fields(job: &Job) -> Markup {
    let fields = [
        ("State", Some(format!("{:?}", job.state).to_lowercase())),
        ("Priority", Some(job.priority.to_string())),
        (
            "Attempts",
            Some(format!("{} of {}", job.attempts, job.options.max_attempts)),
        ),
        ("Created", Some(time(job.created_at))),
        ("Runs from", Some(time(job.run_at))),
        ("Expires", job.expires_at.map(time)),
        ("Worker", job.worker.as_ref().map(ToString::to_string)),
        ("Claimed until", job.claim_expires_at.map(time)),
        ("Died", job.died_at.map(time)),
        (
            "Last error",
            job.last_error
                .as_ref()
                .map(|error| excerpt(error.as_bytes(), LONG)),
        ),
    ];
    html! { dl { @for (name, value) in fields { @if let Some(value) = value { dt { (name) } dd { (value) } } } } }
}

fn step_table(steps: &[Step]) -> Markup {
    let rows = html! {
        @for step in steps {
            tr {
                td { (step.name) }
                td { (time(step.created_at)) }
                td { (step.state()) @if let (None, None, Some(until)) = (&step.value, step.children, step.deadline) { " until " (time(until)) } }
                td { @if let Some(value) = &step.value { code { (excerpt(value.as_bytes(), 10 * SHORT)) } } }
            }
        }
    };
    table(&["Step", "Begun", "State", "Value"], &rows, "No steps.")
}

fn history(changes: &[JobChange]) -> Markup {
    let rows = html! {
        @for change in changes {
            tr {
                td { (format!("{:?}", change.state).to_lowercase()) }
                td.number { (change.attempts) }
                td { (change.worker.as_deref().unwrap_or_default()) }
                td.alarm { (excerpt(change.error.as_deref().unwrap_or_default().as_bytes(), 10 * SHORT)) }
                td { @if let Some(report) = &change.report { code { (excerpt(report.to_string().as_bytes(), 10 * SHORT)) } } }
            }
        }
    };
    table(
        &["State", "#Attempts", "Worker", "Error", "Report"],
        &rows,
        "Jobs have a history if their queue keeps a journal.",
    )
}
