//! `esker check`: verifies a store's file, events, indexes and relay state, and optionally repairs them.
//!
//! Each problem is a [`Finding`] in one [`Part`] of the store. A finding about the file's structure
//! ends the check, because nothing else can be trusted then.
//!
//! `--repair` can rebuild all parts except `File`, `Events` and `Rules`. The relay's problems are
//! reported under `Rules`, unless they concern derived data.

mod findings;

use std::time::Instant;

use esker_db_sqlite::ensure_log_present;
use esker_events_api::{Check, CheckReport, EventStore, Finding, Part, Reporter, check::found};
use esker_support::format::counted;

use self::findings::Findings;
use crate::{
    administration,
    context::Context,
    exit::Exit,
    media, output,
    quarantine::damaged,
    store::{self, Access, OpenStore, Purpose, jobs_only},
    table,
};

/// Arguments of `check`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Checks all derived data against the stored events: index tables, reconciliation sums, statistics, the \
change log, the search index, and the signed lists of members and rooms. It also validates each event, each uploaded file, each record of the settings and the rooms, and the structure of a SQLite file. The relay \
can keep running.

--repair fixes everything that can be rebuilt from the events. It never removes a user's event; the output shows \
the command that does. It gives up a record that cannot be read, so run the check without it first. The exit code is 1 if any problem remains.

Readers skip an event whose bytes are damaged. --set-aside takes it out of the store and keeps its bytes. A damaged request \
to delete or to vanish still blocks what it named. `esker restore --merge` then brings the event back from a backup. \
If uploaded files are missing or damaged, merge first: --set-aside removes their records.

Examples:
  esker check
  esker check --no-verify          skips signatures and file hashes
  esker check --repair
  esker check --set-aside
  esker check --json | jq .findings")]
pub(crate) struct CheckArgs {
    /// Repair everything that can be rebuilt from the events
    #[arg(long)]
    repair: bool,
    /// Repair, move damaged events to a table of their own, and give up lost files
    #[arg(long)]
    set_aside: bool,
    /// Do not check signatures
    #[arg(long)]
    no_verify: bool,
}

pub(crate) async fn run(context: Context, mut args: CheckArgs) -> anyhow::Result<Exit> {
    args.repair |= args.set_aside;
    let access = if args.repair { Access::Change } else { Access::Read };
    let store = store::open(&context.config, Purpose::Events, access).await?;

    let began = Instant::now();
    let check = Check {
        repair: args.repair,
        signatures: !args.no_verify,
    };
    let mut findings = Findings::new(context.json);

    let done = context
        .unless_interrupted(check_store(
            &context,
            &store,
            check,
            args.set_aside,
            &mut findings,
        ))
        .await;
    findings.bar.finish_and_clear();
    if done?.is_none() {
        return Ok(Exit::Interrupted);
    }

    // A damaged file may have no readable statistics, and its findings must still be reported.
    let events = match store.events().stats().await {
        Err(_) if findings.has_damaged_file() => 0,
        stats => stats?.events,
    };

    // Report a SQLite file whose write-ahead log is missing. This comes last, because a finding about the file would
    // end the other checks.
    if let Some(Err(error)) = store.database().map(ensure_log_present) {
        findings.record(CheckReport::Found(Finding {
            part: Part::File,
            text: error.to_string(),
            is_mended: false,
        }));
    }
    store.close().await;

    let is_sound = findings.are_all_mended();
    if context.json {
        output::line(format_args!("{:#}", findings.to_json(events)))?;
    } else if store.is_job_database {
        output::line(format_args!(
            "checked the job database: {}",
            findings.summary(args.repair)
        ))?;
    } else {
        if findings.files_checked > 0 {
            let scope = match (context.config.media.enabled, args.no_verify) {
                (false, _) => " (records only, because `media.enabled` is off)",
                (true, true) => " (sizes only)",
                (true, false) => "",
            };
            let files = counted(findings.files_checked, "uploaded file");
            output::line(format_args!("checked {files}{scope}"))?;
        }

        let events = table::number(events);
        let seconds = began.elapsed().as_secs_f64();
        output::line(format_args!(
            "checked {events} events in {seconds:.1} s: {}",
            findings.summary(args.repair)
        ))?;
    }
    Ok(if is_sound { Exit::Done } else { Exit::Failed })
}

/// Runs all checks in order: the events and their indexes, the relay's state, and the search index.
async fn check_store(
    context: &Context,
    store: &OpenStore,
    check: Check,
    sets_aside: bool,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    if store.is_job_database {
        return check_job_database(context, store, check, findings).await;
    }

    let store = store.events().as_ref();
    store.check(check, &mut |report| findings.record(report)).await?;
    if findings.has_damaged_file() {
        return Ok(());
    }

    // The state of rooms is stored in events. The relay's check must see a damaged one before it is
    // set aside, so the damaged events are only listed at this point.
    let damaged = damaged(store).await?;
    findings.files_checked = check_relay(context, store, check, sets_aside, &mut |report| {
        findings.record(report);
    })
    .await?;

    if let Some(quarantine) = store.quarantine().filter(|_| check.repair && !damaged.is_empty()) {
        if sets_aside {
            quarantine.set_aside(damaged.clone()).await?;
        }
        let moved = damaged.len().saturating_sub(quarantine.damaged().await?.len());
        if moved > 0 {
            // The index rows of the moved events are stray now. A second pass removes them silently.
            let second_pass = Check {
                signatures: false,
                ..check
            };
            store.check(second_pass, &mut drop).await?;
            findings.record_set_aside(moved);
        }
    }

    let location = store::configured(&context.config)?;
    // A backup is skipped, because `search.folder` has the index of the live store.
    if context.config.search.enabled
        && !store::is_backup(&location)
        && let Some(folder) = store::search_folder(&context.config, &location)
    {
        esker_events::internal::check_search(store, &folder, check.repair, &mut |report| {
            findings.record(report);
        })
        .await?;
    }
    Ok(())
}

/// Checks the tables and counters of a store that has no events (RELAY-150).
async fn check_job_database(
    context: &Context,
    store: &OpenStore,
    check: Check,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    jobs_only::check(store, &mut |report| findings.record(report)).await?;
    // `coordination` fails for the tables of an older release. Stop then, because opening them would upgrade them.
    if store.coordination().is_err() || findings.has_damaged_file() {
        return Ok(());
    }

    let access = if check.repair {
        Access::Change
    } else {
        Access::Read
    };
    let jobs = store::open(&context.config, Purpose::Coordination, access).await?;
    let checked = check_counters(&jobs, check, &mut |report| findings.record(report)).await;
    jobs.close().await;
    checked
}

/// Checks that no counter of job ids or stream offsets is below a number in use (DB-33).
async fn check_counters(store: &OpenStore, check: Check, report: Reporter<'_>) -> anyhow::Result<()> {
    let Ok(coordination) = store.coordination() else {
        return Ok(());
    };
    for counter in esker_coord_runtime::check_counters(coordination, check.repair).await? {
        found(report, Part::Log, counter.to_string(), check.repair);
    }
    Ok(())
}

/// Checks the relay's settings, rooms, counters and uploaded files. Returns the number of those files.
async fn check_relay(
    context: &Context,
    store: &dyn EventStore,
    check: Check,
    sets_aside: bool,
    report: Reporter<'_>,
) -> anyhow::Result<u64> {
    let mut files = 0;
    // The relay publishes its members and rooms as signed events. Their check runs in a write transaction, so it needs
    // `Access::Inspect`, which can take locks, even without `--repair`.
    let has_lists =
        context.config.members.enabled || administration::has_rooms(&context.config, store).await?;
    if has_lists || store::has_coordination(&context.config) {
        let access = if check.repair {
            Access::Change
        } else if has_lists {
            Access::Inspect
        } else {
            Access::Read
        };
        let (store, relay) = administration::open_for(&context.config, access).await?;

        let problems = relay.check(check.repair).await;
        // The counters are checked after the relay. The settings are stored in a stream, whose lagging counter tells
        // the relay's check that they are damaged. Repairing the counter first would erase that sign. All errors are
        // returned only after the store is closed.
        let checked_counters = check_counters(&store, check, report).await;
        let checked_files = media::check(&context.config, &relay, check, sets_aside).await;
        store.close().await;

        let problems = problems?;
        checked_counters?;
        let (count, file_problems) = checked_files?;
        files = count;
        for problem in problems.into_iter().chain(file_problems) {
            // Derived data can be rebuilt, like an index. `summary` offers no repair for `Part::Rules`.
            let part = if problem.is_derived {
                Part::Index
            } else {
                Part::Rules
            };
            found(report, part, problem.text, problem.is_repaired);
        }
    }

    if let Some((folder, database)) = context.config.media_folder().zip(store::file(&context.config))
        && let Some(text) = store::unreadable_media(&folder, &database)
    {
        found(report, Part::Rules, text, false);
    }
    Ok(files)
}
