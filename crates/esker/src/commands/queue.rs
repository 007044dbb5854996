//! `esker queue`: enqueues jobs, shows queues and jobs, and handles dead jobs.

use esker_coord::{
    DeadPage, Job, JobState, NewJob, Outbox, Payload, Queue, QueueOptions, Start, Store,
    inspection::QueueInspection,
};
use serde_json::{Value, json};

use crate::{
    context::Context,
    coordination,
    exit::Exit,
    job_options::JobOptions,
    output::{self, printable},
    payloads::{self, Payloads},
    store::Access,
    table, unknown_name,
};

/// Arguments of `queue`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
--store selects the SQLite file or PostgreSQL database that holds the queues. An outbox is also a queue; \
`queue list` shows its name.

Examples:
  esker queue list
  esker queue enqueue mails '{\"to\":\"ada@example.com\"}' --delay 60
  jq -c '.[]' jobs.json | esker queue enqueue mails --lines
  esker queue dead mails
  esker queue dead __alkstore_outbox:hooks           dead jobs of an outbox
  esker queue show mails 42
  esker queue redrive mails 42                       or --all
  esker queue list --store postgres://app@db/app --json | jq '.[].dead'")]
pub(crate) struct QueueArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the queues and their job counts by state
    List,
    /// Enqueue jobs and print their ids
    Enqueue(Enqueue),
    /// Show one job
    Show(OneJob),
    /// List the dead jobs
    Dead(Dead),
    /// Make dead jobs pending again and reset their attempts
    Redrive(Redrive),
    /// Delete all dead jobs
    Purge(Name),
    /// Delete jobs that are not dead, even if a worker has claimed them
    Cancel(Jobs),
    /// Mark expired jobs as dead, and delete dead jobs past their retention
    Sweep(Name),
}

#[derive(Debug, clap::Args)]
struct Name {
    /// The queue
    queue: String,
}

#[derive(Debug, clap::Args)]
struct OneJob {
    /// The queue
    queue: String,
    /// The job's id
    id: i64,
}

#[derive(Debug, clap::Args)]
struct Jobs {
    /// The queue
    queue: String,
    /// The jobs' ids
    #[arg(value_name = "ID", required = true)]
    ids: Vec<i64>,
}

#[derive(Debug, clap::Args)]
#[command(override_usage = "esker queue enqueue [OPTIONS] <QUEUE> <PAYLOAD|--lines>")]
struct Enqueue {
    /// The queue
    queue: String,
    #[command(flatten)]
    payloads: Payloads,
    /// Seconds until the job is ready
    #[arg(long, value_name = "SECONDS")]
    delay: Option<i64>,
    /// Time at which the job is ready, in Unix seconds
    #[arg(long, value_name = "TIME", conflicts_with = "delay")]
    run_at: Option<i64>,
    #[command(flatten)]
    options: JobOptions,
}

#[derive(Debug, clap::Args)]
struct Dead {
    /// The queue
    queue: String,
    /// Show only jobs after this id
    #[arg(long, value_name = "ID", default_value_t = 0)]
    after: i64,
    /// Maximum number of jobs
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: i64,
}

#[derive(Debug, clap::Args)]
#[command(override_usage = "esker queue redrive [OPTIONS] <QUEUE> <ID...|--all>")]
struct Redrive {
    /// The queue
    queue: String,
    #[command(flatten)]
    which: Which,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct Which {
    /// The jobs' ids
    #[arg(value_name = "ID")]
    ids: Vec<i64>,
    /// All dead jobs in the queue
    #[arg(long)]
    all: bool,
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: QueueArgs) -> anyhow::Result<Exit> {
    let access = match args.command {
        Command::Enqueue(_) => Access::Announce,
        Command::List | Command::Show(_) | Command::Dead(_) => Access::Read,
        _ => Access::Change,
    };
    coordination::run(&context, access, async |store| {
        context
            .interruptible(execute(store, args.command, context.json))
            .await
    })
    .await
}

async fn execute(store: &Store, command: Command, json: bool) -> anyhow::Result<Exit> {
    let queue = |name: &str| queue(store, name);
    match command {
        Command::List => list(&store.inspect().await?.queues, json)?,
        Command::Enqueue(args) => {
            let start = match (args.delay, args.run_at) {
                (Some(delay), _) => Start::After(delay),
                (None, Some(time)) => Start::At(time),
                (None, None) => Start::Now,
            };
            let job = |payload| args.options.job(payload).start(start);
            enqueue(&queue(&args.queue)?, args.payloads, job).await?;
        }
        Command::Show(args) => match queue(&args.queue)?.get_job(args.id).await? {
            Some(job) => show(&job, json)?,
            None => {
                ensure_queue_exists(store, &args.queue).await?;
                anyhow::bail!("no job {} in `{}`", args.id, printable(&args.queue));
            }
        },
        Command::Dead(args) => list_dead(store, args, json).await?,
        Command::Redrive(args) if args.which.all => {
            let redriven = queue(&args.queue)?.redrive_all().await?;
            report(store, &args.queue, "redriven", redriven, json).await?;
        }
        Command::Redrive(args) => {
            let (queue, ids) = (queue(&args.queue)?, &args.which.ids);
            let changed = Changed::each(ids, async |id| queue.redrive(id).await).await?;
            changed
                .report(store, &args.queue, ("redriven", "dead"), json)
                .await?;
        }
        Command::Purge(args) => {
            let deleted = queue(&args.queue)?.purge_dead().await?;
            report(store, &args.queue, "deleted", deleted, json).await?;
        }
        Command::Cancel(args) => {
            let queue = queue(&args.queue)?;
            let changed = Changed::each(&args.ids, async |id| queue.cancel(id).await).await?;
            let words = ("cancelled", "pending or processing");
            changed.report(store, &args.queue, words, json).await?;
        }
        Command::Sweep(args) => {
            let moved = queue(&args.queue)?.sweep_expired().await?;
            report(store, &args.queue, "moved", moved, json).await?;
        }
    }
    Ok(Exit::Done)
}

/// The queue with a name that `queue list` shows. It may belong to an outbox.
fn queue(store: &Store, name: &str) -> esker_coord::Result<Queue> {
    match Outbox::of_queue_name(name) {
        Some(outbox) => Ok(store.outbox(outbox)?.queue().clone()),
        None => store.queue(name, QueueOptions::default()),
    }
}

async fn enqueue(queue: &Queue, payloads: Payloads, job: impl Fn(Payload) -> NewJob) -> anyhow::Result<()> {
    let mut batches = payloads.read();
    while let Some(batch) = batches.recv().await {
        let jobs = batch?.into_iter().map(&job);
        for id in queue.enqueue_batch(jobs).await? {
            output::line(id)?;
        }
    }
    Ok(())
}

/// Fails if the queue does not exist. Commands that found nothing call it, so that a mistyped name does not look like an
/// empty queue.
async fn ensure_queue_exists(store: &Store, queue: &str) -> anyhow::Result<()> {
    let queues = store.inspect().await?.queues;
    unknown_name::find("queue", queue, queues, |queue| &queue.name)?;
    Ok(())
}

/// Prints the number of jobs that a command changed.
async fn report(store: &Store, queue: &str, done: &str, count: u64, json: bool) -> anyhow::Result<()> {
    if count == 0 {
        ensure_queue_exists(store, queue).await?;
    }
    if json {
        output::line(json!({ done: count }))?;
    } else {
        output::line(format_args!("{done} {count}"))?;
    }
    Ok(())
}

/// The result of a change to several jobs by their ids.
#[derive(Default)]
struct Changed {
    count: u64,
    missing: Vec<String>,
}

impl Changed {
    /// Applies `change` to each job. It returns `false` for a job that is missing.
    async fn each(
        ids: &[i64],
        change: impl AsyncFn(i64) -> esker_coord::Result<bool>,
    ) -> esker_coord::Result<Self> {
        let mut changed = Self::default();
        for &id in ids {
            if change(id).await? {
                changed.count += 1;
            } else {
                changed.missing.push(id.to_string());
            }
        }
        Ok(changed)
    }

    /// Prints the number of changed jobs, and fails if some were missing.
    async fn report(
        self,
        store: &Store,
        queue: &str,
        (done, state): (&str, &str),
        json: bool,
    ) -> anyhow::Result<()> {
        report(store, queue, done, self.count, json).await?;
        anyhow::ensure!(
            self.missing.is_empty(),
            "no {state} job {} in `{}`",
            self.missing.join(", "),
            printable(queue)
        );
        Ok(())
    }
}

fn list(queues: &[QueueInspection], json: bool) -> anyhow::Result<()> {
    if json {
        output::line(format_args!("{:#}", serde_json::to_value(queues)?))?;
        return Ok(());
    }
    let mut rows = table::new(["queue", "ready", "scheduled", "running", "dead", "oldest ready"]);
    for queue in queues {
        rows.add_row([
            printable(&queue.name),
            table::number(queue.ready),
            table::number(queue.scheduled),
            table::number(queue.running),
            table::number(queue.dead),
            queue
                .oldest_ready_s
                .map_or_else(String::new, esker_relay::internal::duration),
        ]);
    }
    output::line(rows.trim_fmt())?;
    Ok(())
}

/// Lists dead jobs page by page, because their payloads can be large.
async fn list_dead(store: &Store, args: Dead, json: bool) -> anyhow::Result<()> {
    let queue = queue(store, &args.queue)?;
    let mut page = DeadPage {
        after: args.after,
        limit: args.limit,
    };
    let mut rows = table::new(["id", "died", "attempts", "error"]);
    table::left(&mut rows, [3]);
    let mut listed = 0;
    loop {
        let jobs = queue.dead_jobs(page).await?;
        let Some(last) = jobs.last() else { break };
        page.after = last.id;
        page.limit -= i64::try_from(jobs.len())?;
        for job in &jobs {
            if json {
                let before = if listed == 0 { '[' } else { ',' };
                output::line(format_args!("{before}{:#}", to_json(job)))?;
            } else {
                rows.add_row([
                    job.id.to_string(),
                    job.died_at.map_or_else(String::new, table::time),
                    format!("{}/{}", job.attempts, job.options.max_attempts),
                    printable(job.last_error.as_deref().unwrap_or("")),
                ]);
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

fn show(job: &Job, json: bool) -> anyhow::Result<()> {
    if json {
        output::line(format_args!("{:#}", to_json(job)))?;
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
        if let Some(value) = value {
            output::line(format_args!("{name:<14}{}", printable(&value)))?;
        }
    }
    Ok(())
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
