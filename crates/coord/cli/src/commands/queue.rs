//! `esker queue`: enqueues, shows and works on jobs, and controls their queues.
//!
//! This file has the subcommands, and sends each to its function. `Store::inspected_queue` opens a queue by the name that
//! `queue list` shows, which may be that of an outbox.

mod changes;
pub(crate) mod enqueue;
mod jobs;
mod repair;
mod settings;
mod show;
mod work;

use esker_coord::{Phase, SettingsChange, Store};
use esker_coord_runtime::{JobList, engine, engine_of, inspect_without_streams};
use serde_json::json;

use self::{
    changes::{ChangedJobs, report},
    enqueue::{EnqueueArgs, enqueue},
    repair::SignalKind,
};
use crate::{
    bulk,
    context::Context,
    exit::Exit,
    output::{self, printable},
    store::{self, Access},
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
  esker queue work mails --exec ./send.py
  esker queue configure mails --concurrency 20 --rate 100/1m
  esker queue pause mails
  esker queue jobs mails --state running
  esker queue jobs --tenant acme                     in all queues; or --count
  esker queue dead mails
  esker queue dead __alkstore_outbox:hooks           dead jobs of an outbox
  esker queue show mails 42
  esker queue redrive mails 42                       or --all
  esker queue redrive mails 42 --from charge         repeat from that step
  esker queue list --store postgres://app@db/app --json | jq '.[].dead'")]
pub struct QueueArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the queues and their job counts by state
    List,
    /// Enqueue jobs and print their ids
    Enqueue(EnqueueArgs),
    /// Run a program for each job, until Ctrl-C or SIGTERM
    Work(work::Work),
    /// Show or change a queue's limits, which bind all workers
    Configure(settings::Configure),
    /// Stop giving out jobs; those that run go on
    Pause(QueueName),
    /// Give out jobs again
    Resume(QueueName),
    /// List the jobs that are not dead, or those in one state
    Jobs {
        #[command(flatten)]
        page: jobs::PageArgs,
        /// ready, scheduled, running, dead, or done if the queue keeps those
        #[arg(long, value_parser = jobs::list_named)]
        state: Option<JobList>,
    },
    /// Show one job, its steps, and why it waits
    Show(JobAddress),
    /// Send a value to a job that waits for it, or correct one
    Signal(repair::SignalArgs),
    /// Send a signal that may be repeated, and that a dead job keeps
    Send(repair::SignalArgs),
    /// Start scheduled jobs now, which also ends a sleep
    RunNow(JobIds),
    /// List the dead jobs
    Dead(jobs::PageArgs),
    /// Make dead jobs pending again and reset their attempts
    Redrive(repair::Redrive),
    /// Delete dead jobs
    Purge {
        /// The queue
        queue: String,
        /// The jobs' ids [default: all dead jobs]
        #[arg(value_name = "ID")]
        ids: Vec<i64>,
    },
    /// Delete jobs that are not dead, even if a worker has claimed them
    Cancel {
        #[command(flatten)]
        jobs: JobIds,
        /// Let their children go on
        #[arg(long)]
        keep_children: bool,
    },
    /// Mark expired jobs as dead, and delete dead jobs past their retention
    Sweep(QueueName),
}

#[derive(Debug, clap::Args)]
struct QueueName {
    /// The queue
    queue: String,
}

#[derive(Debug, clap::Args)]
struct JobAddress {
    /// The queue
    queue: String,
    /// The job's id
    id: i64,
}

#[derive(Debug, clap::Args)]
struct JobIds {
    /// The queue
    queue: String,
    /// The jobs' ids
    #[arg(value_name = "ID", required = true)]
    ids: Vec<i64>,
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: QueueArgs) -> anyhow::Result<Exit> {
    let access = match args.command {
        Command::Work(args) => return work::run(&context, args).await,
        Command::Enqueue(_) => Access::Announce,
        Command::List | Command::Show(_) | Command::Dead(_) | Command::Jobs { .. } => Access::Read,
        _ => Access::Change,
    };

    // Bulk commands commit in several transactions, and stop between two of them to report their count.
    store::run(&context, access, async |store| match args.command {
        Command::Redrive(args) if args.is_for_all() => repair::redrive_all(store, &args, &context).await,
        Command::Purge { queue: name, ids } if ids.is_empty() => {
            let queue = store.inspected_queue(&name)?;
            let outcome = bulk::run(&context, "deleted", queue.purge_in_slices()).await?;
            report(store, &name, "deleted", outcome.changed, context.json).await?;
            Ok(outcome.exit)
        }
        Command::Sweep(args) => {
            let queue = store.inspected_queue(&args.queue)?;
            let outcome = bulk::run(&context, "moved", queue.sweep_in_slices()).await?;
            report(store, &args.queue, "moved", outcome.changed, context.json).await?;
            Ok(outcome.exit)
        }
        command => context.interruptible(execute(store, command, &context)).await,
    })
    .await
}

/// Runs a command that an interrupt may drop at any point.
async fn execute(store: &Store, command: Command, context: &Context) -> anyhow::Result<Exit> {
    let json = context.json;
    let queue = |name: &str| store.inspected_queue(name);

    match command {
        Command::List => list(store, json).await?,
        Command::Work(_) => unreachable!("a worker opens the store itself"),
        Command::Configure(args) => {
            let (name, change) = args.read()?;
            settings::change(store, &name, change, context).await?;
        }
        Command::Pause(args) => {
            settings::change(store, &args.queue, SettingsChange::new().paused(true), context).await?;
        }
        Command::Resume(args) => {
            settings::change(store, &args.queue, SettingsChange::new().paused(false), context).await?;
        }
        Command::Jobs { page, state } => jobs::list(store, page, state, json).await?,
        Command::Signal(args) => repair::signal(store, args, SignalKind::Single, json).await?,
        Command::Send(args) => repair::signal(store, args, SignalKind::Repeatable, json).await?,
        Command::RunNow(args) => {
            let queue = queue(&args.queue)?;
            let changed = ChangedJobs::each(&args.ids, async |id| queue.run_now(id).await).await?;
            changed
                .report(store, &args.queue, "started", "scheduled", json)
                .await?;
        }
        Command::Enqueue(args) => enqueue(&queue(&args.queue)?, args).await?,
        Command::Show(args) => show::show(store, &args.queue, args.id, json).await?,
        Command::Dead(args) => jobs::list(store, args, Some(JobList::In(Phase::Dead)), json).await?,
        Command::Redrive(args) => repair::redrive(store, args, json).await?,
        Command::Cancel {
            jobs: args,
            keep_children,
        } => {
            let queue = queue(&args.queue)?;
            let changed = if keep_children {
                ChangedJobs::each(&args.ids, async |id| queue.cancel_without_children(id).await).await?
            } else {
                ChangedJobs::each(&args.ids, async |id| queue.cancel_with_children(id).await).await?
            };
            changed
                .report(store, &args.queue, "cancelled", "pending or processing", json)
                .await?;
        }
        Command::Purge { queue: name, ids } => {
            let queue = queue(&name)?;
            let (engine, stored_name) = engine_of(&queue);
            let changed =
                ChangedJobs::each(&ids, async |id| engine.delete_dead(stored_name.clone(), id).await).await?;
            changed.report(store, &name, "deleted", "dead", json).await?;
        }
        Command::Sweep(_) => unreachable!("bulk commands handle interrupts themselves"),
    }
    Ok(Exit::Done)
}

/// Fails if the queue does not exist. Commands that found nothing call it, so that a mistyped name does not look like an
/// empty queue.
async fn ensure_queue_exists(store: &Store, queue: &str) -> anyhow::Result<()> {
    let queues = inspect_without_streams(store).await?.queues;
    unknown_name::find("queue", queue, queues, |queue| &queue.name)?;
    Ok(())
}

/// Prints each queue with its job counts and its settings.
async fn list(store: &Store, json: bool) -> anyhow::Result<()> {
    let queues = inspect_without_streams(store).await?.queues;
    let controls = engine(store).controls().await?;

    if json {
        let mut all = json!(queues);
        for (index, queue) in queues.iter().enumerate() {
            all[index]["settings"] = json!(controls.of_queue(&queue.name));
        }
        output::line(format_args!("{all:#}"))?;
        return Ok(());
    }

    let settings_heading = if controls.queues.is_empty() {
        ""
    } else {
        "settings"
    };
    let mut rows = table::new([
        "queue",
        "ready",
        "scheduled",
        "running",
        "dead",
        "oldest ready",
        settings_heading,
    ]);

    table::left(&mut rows, [6]);

    for queue in queues {
        rows.add_row([
            printable(&queue.name),
            table::number(queue.ready),
            table::number(queue.scheduled),
            table::number(queue.running),
            table::number(queue.dead),
            queue
                .oldest_ready_s
                .map_or_else(String::new, crate::format::duration),
            controls.of_queue(&queue.name).to_string(),
        ]);
    }
    output::line(rows.trim_fmt())?;
    Ok(())
}
