//! `esker queue jobs` and `dead`: lists of jobs.

use esker_coord::{Job, JobCounts, JobList, JobQuery, JobState, ListedJob, Phase, Store};
use esker_coord_runtime::engine;
use esker_support::text::elide;
use serde_json::{Value, json};

use super::ensure_queue_exists;
use crate::{
    output::{self, printable},
    payloads, table,
};

/// The most jobs that are read at once.
const PAGE: i64 = 1000;

/// A page of jobs.
#[derive(Debug, clap::Args)]
pub(super) struct PageArgs {
    /// The queue [default: all]
    queue: Option<String>,
    /// Show only the jobs of this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Show only the jobs with this serial key or unique key
    #[arg(long)]
    key: Option<String>,
    /// Show only jobs after this id
    #[arg(long, value_name = "ID")]
    after: Option<i64>,
    /// Maximum number of jobs
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: i64,
    /// Print the number of jobs in each state instead
    #[arg(long, conflicts_with_all = ["after", "limit"])]
    count: bool,
}

/// Parses the value of `--state`.
pub(super) fn list_named(name: &str) -> Result<JobList, &'static str> {
    JobList::named(name).ok_or(match name {
        "pending" => "a pending job is either `ready` or `scheduled`; use one of those",
        "processing" => "use `running` for the jobs that JSON calls `processing`",
        _ => "use ready, scheduled, running, dead or done",
    })
}

/// Lists the jobs in the `wanted` state, or with `None` all that are pending or running. Done jobs come newest first. It reads
/// them page by page, because their payloads can be large.
pub(super) async fn list(
    store: &Store,
    args: PageArgs,
    wanted: Option<JobList>,
    json: bool,
) -> anyhow::Result<()> {
    let queue = args
        .queue
        .as_deref()
        .map(|name| store.inspected_queue(name))
        .transpose()?;
    let mut query = JobQuery::default();
    query = queue.iter().fold(query, JobQuery::queue);
    query = args.tenant.as_deref().into_iter().fold(query, JobQuery::tenant);
    query = args.key.as_deref().into_iter().fold(query, JobQuery::key);
    query = wanted.into_iter().fold(query, JobQuery::state);

    if args.count {
        let counts = store.jobs(query.limit(0)).await?.counts;
        // An empty list may be due to a mistyped name, which is an error.
        if let Some(name) = args.queue.as_ref().filter(|_| counts == JobCounts::default()) {
            ensure_queue_exists(store, name).await?;
        }
        return print_counts(counts, json);
    }

    if wanted.is_none() {
        query = query
            .state(Phase::Ready)
            .state(Phase::Scheduled)
            .state(Phase::Running);
    }
    query.is_oldest_first = wanted != Some(JobList::Done);
    let is_empty = print_jobs(store, &args, query.uncounted(), wanted, json).await? == 0;

    if let Some(queue) = queue.filter(|_| is_empty && wanted == Some(JobList::Done))
        && queue.settings().await?.keep_done_s.is_none()
    {
        eprintln!(
            "the queue keeps only done jobs with a result or steps; see `esker queue configure --keep-done`"
        );
    }
    Ok(())
}

fn print_counts(counts: JobCounts, json: bool) -> anyhow::Result<()> {
    let mut rows = table::new(["ready", "scheduled", "running", "dead", "done"]);
    rows.add_row(
        [
            counts.ready,
            counts.scheduled,
            counts.running,
            counts.dead,
            counts.done,
        ]
        .map(table::number),
    );
    output::result(json, json!(counts), rows.trim_fmt())?;
    if counts.is_cut {
        eprintln!("there may be more: counting stops at 10,000 live, dead and done jobs each");
    }
    Ok(())
}

/// Returns the number of jobs that it has printed.
async fn print_jobs(
    store: &Store,
    args: &PageArgs,
    query: JobQuery,
    wanted: Option<JobList>,
    json: bool,
) -> anyhow::Result<i64> {
    let mut cells = Vec::new();
    let mut listed = 0;
    let mut after = args.after.filter(|id| *id != 0);
    while listed < args.limit {
        let page = query.clone().after(after).limit(PAGE.min(args.limit - listed));
        let found = store.jobs(page).await?;
        for job in &found.jobs {
            if !json {
                cells.push(cells_of(job, args.queue.is_none(), wanted));
            } else if let Some(value) = listed_to_json(store, job).await? {
                // Each job is printed at once, so the brackets and commas of the array are written by hand.
                output::line(format_args!("{}{value:#}", if listed == 0 { '[' } else { ',' }))?;
            } else {
                continue;
            }
            listed += 1;
        }
        let Some(next) = found.next else { break };
        after = Some(next);
    }

    if let Some(name) = args.queue.as_ref().filter(|_| listed == 0) {
        ensure_queue_exists(store, name).await?;
    }
    match (json, listed) {
        (false, _) => output::line(table_of(&cells, args.queue.is_none(), wanted))?,
        (true, 0) => output::line("[]")?,
        (true, _) => output::line(']')?,
    }
    Ok(listed)
}

/// A done job has further facts. Returns `None` if it was deleted since it was listed.
async fn listed_to_json(store: &Store, job: &ListedJob) -> anyhow::Result<Option<Value>> {
    if job.state != JobList::Done {
        return Ok(Some(to_json(job)));
    }
    let details = engine(store).job_details(job.queue.clone(), job.id).await?;
    Ok(details.as_ref().map(super::show::details_to_json))
}

/// The columns of a list. Those of the tenant and the keys appear only if a job has a value.
fn headings(names_queue: bool, wanted: Option<JobList>) -> Vec<&'static str> {
    let own: &[_] = match wanted {
        Some(JobList::Done) => &["done", "attempts"],
        Some(JobList::In(Phase::Dead)) => &["died", "attempts", "error"],
        _ => &["state", "run at", "attempts", "error"],
    };
    [&["id"], names_queue.then_some("queue").as_slice(), &OPTIONAL, own].concat()
}

const OPTIONAL: [&str; 3] = ["tenant", "serial key", "unique key"];

fn cells_of(job: &ListedJob, names_queue: bool, wanted: Option<JobList>) -> Vec<String> {
    let text = |text: &Option<String>| shortened(text.as_deref().unwrap_or_default());
    let cell = |heading| match heading {
        "id" => job.id.to_string(),
        "queue" => printable(job.queue.as_str()),
        "tenant" => text(&job.tenant),
        "serial key" => text(&job.serial_key),
        "unique key" => text(&job.unique_key),
        "state" => job.state.as_str().to_owned(),
        "attempts" => format!("{}/{}", job.attempts, job.options.max_attempts),
        "error" => text(&job.last_error),
        _ => table::time(job.done_at.or(job.died_at).unwrap_or(job.run_at)),
    };
    headings(names_queue, wanted).into_iter().map(cell).collect()
}

fn table_of(cells: &[Vec<String>], names_queue: bool, wanted: Option<JobList>) -> String {
    let mut columns: Vec<_> = headings(names_queue, wanted).into_iter().enumerate().collect();
    columns.retain(|(index, heading)| {
        !OPTIONAL.contains(heading) || cells.iter().any(|row| !row[*index].is_empty())
    });

    let mut rows = table::new(columns.iter().map(|(_, heading)| *heading));
    let is_text = |heading: &&str| OPTIONAL.contains(heading) || ["queue", "error"].contains(heading);
    table::left(
        &mut rows,
        (0..columns.len()).filter(|column| is_text(&columns[*column].1)),
    );
    for row in cells {
        rows.add_row(columns.iter().map(|(index, _)| &row[*index]));
    }
    rows.trim_fmt()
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
        "tenant": job.tenant,
        "serial_key": job.serial_key,
        "unique_key": job.unique_key,
    })
}
