//! `esker schedule`: adds and removes schedules, and runs them.

use esker_coord::{SchedulerOptions, Store};
use esker_coord_runtime::{JobCounting, ScheduleQuery, all_schedules, engine};
use esker_db_api::parse_seconds;
use serde_json::json;

use crate::{
    context::Context,
    exit::Exit,
    job_options::JobFlags,
    output::{self, printable},
    payloads,
    store::{self, Access},
    table, unknown_name,
};

/// Arguments of `schedule`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Jobs are enqueued only while `esker schedule run`, a worker or a scheduler in your own program is running. You can \
run several; one becomes the leader. After downtime, each schedule catches up on at most its 64 most recent \
missed runs.

Examples:
  esker schedule add tidy '@every 1h' chores '{}'
  esker schedule add daily '0 3 * * * Europe/Berlin' reports '{\"kind\":\"daily\"}'
  esker schedule list
  esker schedule run                                 until Ctrl-C
  esker schedule pause daily
  esker schedule remove nightly")]
pub struct ScheduleArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the schedules
    List,
    /// Add a schedule, or replace the one with this name
    Add(AddArgs),
    /// Remove a schedule
    Remove {
        /// The schedule
        name: String,
    },
    /// Stop a schedule from enqueuing jobs, even if it is added again
    Pause {
        /// The schedule
        name: String,
    },
    /// Let a paused schedule go on, without the runs that it missed
    Resume {
        /// The schedule
        name: String,
    },
    /// Enqueue jobs when they are due, until Ctrl-C or SIGTERM
    Run {
        /// The time until another process takes over if the leader dies
        #[arg(long, value_name = "DURATION", value_parser = parse_seconds::<i64>, default_value_t = SchedulerOptions::default().ttl_s)]
        ttl: i64,
    },
}

#[derive(Debug, clap::Args)]
struct AddArgs {
    /// The schedule
    name: String,
    /// An interval such as `@every 5m` or `@every 1h30m`, or a cron expression with a time zone, such
    /// as `0 3 * * * Europe/Berlin`. The default time zone is UTC
    spec: String,
    /// The queue for its jobs
    queue: String,
    /// The payload of each job; `-` reads it from standard input
    payload: String,
    /// After downtime, run only the latest missed time
    #[arg(long)]
    latest_only: bool,
    #[command(flatten)]
    flags: JobFlags,
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: ScheduleArgs) -> anyhow::Result<Exit> {
    let access = match args.command {
        Command::Add(_) => Access::Announce,
        Command::List => Access::Read,
        _ => Access::Change,
    };
    let is_endless = matches!(args.command, Command::Run { .. });

    let work = async |store: &Store| match args.command {
        Command::Run { ttl } => run_schedules(&context, store, SchedulerOptions { ttl_s: ttl }).await,
        Command::List => context.interruptible(list(store, context.json)).await,
        Command::Add(args) => context.interruptible(add(store, args, context.json)).await,
        Command::Remove { name } => change(&context, store, "removed", &name, store.unschedule(&name)).await,
        Command::Pause { name } => {
            change(&context, store, "paused", &name, store.pause_schedule(&name)).await
        }
        Command::Resume { name } => {
            change(&context, store, "resumed", &name, store.resume_schedule(&name)).await
        }
    };

    if is_endless {
        // A signal is its normal end, even during the wait for the database.
        store::run_when_available(&context, access, work).await?;
        Ok(Exit::Done)
    } else {
        store::run(&context, access, work).await
    }
}

async fn add(store: &Store, args: AddArgs, json: bool) -> anyhow::Result<Exit> {
    let payload = payloads::argument(args.payload)?;
    let mut job = args.flags.options().job(payload)?;
    if args.latest_only {
        job = job.latest_only();
    }
    store.schedule(&args.name, &args.spec, &args.queue, job).await?;
    report("scheduled", &args.name, json)
}

/// Changes a schedule, and reports that with `verb`. `work` returns whether the schedule exists.
async fn change(
    context: &Context,
    store: &Store,
    verb: &str,
    name: &str,
    work: impl Future<Output = esker_coord::Result<bool>>,
) -> anyhow::Result<Exit> {
    let changing = async {
        if !work.await? {
            // `find` fails with a suggestion for the unknown name, unless the schedule was added in between.
            let schedules = all_schedules(store, ScheduleQuery::default()).await?;
            unknown_name::find("schedule", name, schedules, |schedule| &schedule.name)?;
            anyhow::bail!(
                "another process has just added the schedule `{}`; try again",
                printable(name)
            );
        }
        report(verb, name, context.json)
    };
    context.interruptible(changing).await
}

async fn run_schedules(context: &Context, store: &Store, options: SchedulerOptions) -> anyhow::Result<Exit> {
    if !context.json {
        eprintln!("running the schedules");
    }
    store
        .run_schedules_with(options, context.interrupt.token())
        .await?;
    Ok(Exit::Done)
}

fn report(verb: &str, name: &str, json: bool) -> anyhow::Result<Exit> {
    output::result(json, json!({ verb: name }), format!("{verb} {}", printable(name)))?;
    Ok(Exit::Done)
}

async fn list(store: &Store, json: bool) -> anyhow::Result<Exit> {
    let schedules = all_schedules(store, ScheduleQuery::default()).await?;

    if json {
        let mut declared = engine(store).owners().await?.schedules;
        let all = schedules.iter().map(|schedule| {
            json!({
                "name": schedule.name,
                "spec": schedule.spec,
                "queue": schedule.queue,
                "next": schedule.next_at,
                "paused": schedule.is_paused,
                "latest_only": schedule.latest_only,
                "declared_by": declared.remove(&schedule.name).unwrap_or_default().declared_by,
            })
        });
        let all = json!(all.collect::<Vec<_>>());
        output::line(format_args!("{all:#}"))?;
        return Ok(Exit::Done);
    }

    let mut rows = table::new(["schedule", "spec", "queue", "next (UTC)"]);
    table::left(&mut rows, [1, 2]);
    for schedule in &schedules {
        rows.add_row([
            printable(&schedule.name),
            schedule.spec.clone(),
            printable(&schedule.queue),
            if schedule.is_paused {
                "paused".to_owned()
            } else {
                table::time(schedule.next_at)
            },
        ]);
    }
    output::line(rows.trim_fmt())?;

    if !schedules.is_empty()
        && engine(store)
            .outline(JobCounting::Optional)
            .await?
            .scheduler()
            .is_none()
    {
        eprintln!("no process is running these schedules; start one with `esker schedule run`");
    }
    Ok(Exit::Done)
}
