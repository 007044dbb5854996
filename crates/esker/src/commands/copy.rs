//! `esker copy`: copies a relay's events and state into another store, while the relay runs (RELAY-103).
//!
//! [`StoreCopy`] does the copying. It reads events from the source's change log, and saves its
//! position there, so that the next copy resumes. The rest of the state, such as settings and jobs,
//! is compared and copied as a whole, after the events. This file opens both stores, drives the
//! copy, and reports what was left out.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    sync::Arc,
    time::Duration,
};

use crate::backup::uploads::fill_media_folder;
use anyhow::Context as _;
use esker_coord::Location;
use esker_relay::internal::{CopySource, StoreCopy, copy_store, events_and_files, is_same_store};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep_until};

use crate::{
    administration::{self, events},
    commands::serve::port::store_name,
    config::Config,
    context::Context,
    exit::{Exit, Usage},
    location,
    output::{self, printable},
    progress,
    store::{self, Access, OpenStore, Purpose, Transfer},
};

/// Arguments of `copy`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Copies all events from the configured store (or --store) to a destination store, which is created if it \
does not exist. It also copies the relay's state: its key, the operators' settings, the rooms, the quarantine, the uploaded files, and the keys, \
positions and jobs of hooks. Later runs copy only what has changed, including removals, and an interrupted run is resumed. \
Without --follow, a backup is never changed.

The destination keeps any state that it has changed itself, and the command then exits with 3. It is refused if its rooms \
have changed, if it holds another state of the same relay, or if it was served to more readers than the source.

To move a relay to another store without losing events: copy, stop the relay, copy again, and start the \
relay on the new store. With --all, stop the apps too before the last run.

Examples:
  esker copy postgres://app@db/app
  esker copy --all postgres://app@db/app
  esker copy --follow --store postgres://app@db/app esker.db")]
pub(crate) struct Copy {
    /// The store to copy to: sqlite:PATH, a path, or postgres://…
    #[arg(value_name = "STORE")]
    to: String,
    /// Keep copying changes from the source store until Ctrl-C
    #[arg(long)]
    follow: bool,
    /// Also copy the queues, streams, schedules, secrets and fences of apps
    #[arg(long = "all")]
    with_apps: bool,
}

/// With `--follow`, the pause after a copy of the state lasts at least this many times as long as that copy took.
const STATE_PAUSE_FACTOR: u32 = 10;

/// With `--follow`, the interval at which the state is copied even if nothing wakes the command. This poll finds
/// changes of jobs, which do not wake it.
const STATE_POLL_INTERVAL: Duration = Duration::from_secs(5);

const MAX_NAMES_SHOWN: usize = 3;

const SAME_STORE: &str = "the source and destination are the same store, or one is a file copy of the other; choose a \
    different destination";

pub(crate) async fn run(context: Context, args: Copy) -> anyhow::Result<Exit> {
    let to = location::parse(&args.to)?;
    let from = store::configured(&context.config)?;
    // Compare the names before anything is opened, because opening a backup or a job database as the destination
    // would change it. The function `copy` also compares epochs, but that cannot identify those two kinds of store.
    if store_name(&to).is_some_and(|name| Some(name) == store_name(&from)) {
        return Err(Usage(SAME_STORE.into()).into());
    }

    // The copy saves its position in a live source. A backup is only read, so the destination saves the position
    // under the hash of the file. A job database is identified by the hash of its name.
    let (access, mut source_kind) = match &from {
        _ if args.follow => (Access::Change, CopySource::Relay),
        Location::Sqlite { path, .. } if store::is_backup(&from) => {
            (Access::Read, CopySource::Backup(source_id(File::open(path)?)?))
        }
        _ => (Access::Inspect, CopySource::Relay),
    };
    let source = store::open(&context.config, Purpose::Administration, access).await?;
    if source.is_job_database {
        source_kind = CopySource::JobDatabase(source_id(store_name(&from).unwrap_or_default().as_bytes())?);
    }

    let target = open_target(&context.config, &to, source_kind).await?;
    // Two URLs may lead to one database.
    if target.is_job_database && is_same_store(source.coordination()?, target.coordination()?).await? {
        return Err(Usage(SAME_STORE.into()).into());
    }

    let exit = match copy(&context, &args, source_kind, &source, &target).await {
        Ok(exit @ (Exit::Done | Exit::Partly)) => copy_media(&context.config, &to, &target, exit).await,
        other => other,
    };
    source.close().await;
    target.close().await;
    exit
}

/// Opens or creates the destination. The copy of a job database gets no tables for events
/// (RELAY-150).
async fn open_target(config: &Config, to: &Location, source_kind: CopySource) -> anyhow::Result<OpenStore> {
    if !matches!(source_kind, CopySource::JobDatabase(_)) {
        return store::open_at(config, to, Purpose::Administration, Access::Announce).await;
    }

    // Create the coordination tables, and then reopen the store as a job database. `Access::Inspect` adds no tables.
    let created = store::open_at(config, to, Purpose::Coordination, Access::Announce).await?;
    created.close().await;
    store::open_at(config, to, Purpose::Administration, Access::Inspect).await
}

/// Hashes a source's content or name, to identify a source that has no change log of its own.
fn source_id(content: impl io::Read) -> io::Result<u64> {
    let mut file = BufReader::with_capacity(1 << 20, content);
    let mut hasher = Sha256::new();
    while !file.fill_buf()?.is_empty() {
        hasher.update(file.buffer());
        file.consume(file.buffer().len());
    }

    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize()[..8]);
    Ok(u64::from_be_bytes(first))
}

/// Copies the events and then the state, and prints the result. With `--follow`, it continues until Ctrl-C.
async fn copy(
    context: &Context,
    args: &Copy,
    source_kind: CopySource,
    source: &OpenStore,
    target: &OpenStore,
) -> anyhow::Result<Exit> {
    let end = source.events().log().end().await?;
    if target.events().log().end().await?.epoch() == end.epoch() {
        return Err(Usage(SAME_STORE.into()).into());
    }

    let stores = (Arc::clone(target.events()), target.coordination()?.clone());
    let mut copy = copy_store(
        administration::relay(&context.config, source)?,
        stores,
        source_kind,
        args.with_apps,
    )
    .await?;
    let bar = progress::count(Some(end.offset().unsigned_abs()), context.json);
    let mut interrupt = context.interrupt.clone();
    if !args.follow {
        target.begin_bulk_load();
    }

    let sweep_period = Duration::from_secs(context.config.limits.expiry_sweep_secs);
    let mut next_sweep = Instant::now() + sweep_period;
    let mut next_state_copy = Instant::now();
    loop {
        // Sweep the destination: no relay serves it yet, so nothing else erases the events that have expired, or whose
        // authors have asked to vanish.
        if args.follow && next_sweep <= Instant::now() {
            let expired = target.events().delete_expired().await;
            copy.deleted += expired.context("cannot sweep the destination store")?;
            next_sweep = Instant::now() + sweep_period;
        }

        let has_caught_up = copy.copy_events().await?;
        let offset = copy.offset().unsigned_abs();
        bar.set_length(bar.length().unwrap_or(0).max(offset));
        bar.set_position(offset);

        // With `--follow`, Ctrl-C is the normal end once the copy has caught up. Before that, it is an interruption.
        if has_caught_up && (!args.follow || interrupt.is_set()) {
            break;
        }
        if interrupt.is_set() {
            bar.finish_and_clear();
            print_counts(context, &copy)?;
            return Ok(Exit::Interrupted);
        }

        if has_caught_up {
            let now = Instant::now();
            let is_state_copy_due = next_state_copy <= now;
            if is_state_copy_due {
                copy.copy_state().await?;
                next_state_copy = Instant::now() + STATE_PAUSE_FACTOR * now.elapsed();
            }
            // After a copy of the state, sleep until the next poll. If this round came too early for one, sleep only
            // until it is due.
            let wake_at = if is_state_copy_due {
                next_state_copy.max(now + STATE_POLL_INTERVAL)
            } else {
                next_state_copy
            };
            tokio::select! {
                () = copy.changed() => {}
                () = sleep_until(next_sweep.min(wake_at)) => {}
                _ = interrupt.wait() => {}
            }
        }
    }

    copy.copy_state().await?;
    target.end_bulk_load().await?;
    bar.finish_and_clear();
    print_counts(context, &copy)?;
    report_omissions(&copy, target, args.with_apps).await
}

/// Prints what a finished copy has left out or keeps hidden, and chooses the exit code.
async fn report_omissions(copy: &StoreCopy, target: &OpenStore, with_apps: bool) -> anyhow::Result<Exit> {
    let hidden = crate::quarantine::count(&**target.events()).await?;
    if hidden > 0 {
        eprintln!("the destination's quarantine has {}", events(hidden));
    }
    for (kind, names) in copy.left_behind().await? {
        eprintln!("{}; --all copies them too", left_behind_note(kind, &names));
    }

    let omissions = copy.omissions();
    for omission in &omissions {
        eprintln!("{}", printable(omission));
    }
    if with_apps && omissions.is_empty() {
        eprintln!("the jobs, streams and schedules of apps were copied too");
    }

    Ok(if omissions.is_empty() {
        Exit::Done
    } else {
        Exit::Partly
    })
}

/// Copies the uploaded files from the default folder beside the source's SQLite file to that beside the destination's.
///
/// Files in a configured folder or bucket stay where they are. Returns `exit`, unless there is a problem.
async fn copy_media(config: &Config, to: &Location, target: &OpenStore, exit: Exit) -> anyhow::Result<Exit> {
    if config.media.folder.is_some() || config.media.s3_url.is_some() {
        eprintln!(
            "the uploaded files stay where they are; give the copy the same `[media]` settings, or copy the files too"
        );
        return Ok(exit);
    }
    let Some(folder) = config.media_folder() else {
        return Ok(exit);
    };

    let problems = if let Location::Sqlite { path, .. } = to {
        let new_folder = store::media_folder(path);
        let (files, problems) = store::fill_media(target, folder, &new_folder, path, Transfer::Copy).await?;
        if files.present > 0 {
            eprintln!(
                "{} has {}",
                new_folder.display(),
                events_and_files(0, files.present)
            );
        }
        problems
    } else {
        // PostgreSQL has no folder of its own, so the files stay. Without sources, this only checks
        // that `folder` has the files that the destination lists.
        let files = fill_media_folder(&**target.events(), &[], &folder, None, Transfer::Copy).await?;
        if folder.is_dir() {
            eprintln!(
                "the uploaded files stay in {}; name it in `media.folder`, or copy its content to a bucket",
                folder.display()
            );
        }
        Vec::from_iter(files.problem())
    };

    for problem in &problems {
        eprintln!("{problem}");
    }
    Ok(if problems.is_empty() { exit } else { Exit::Partly })
}

fn left_behind_note(kind: &str, names: &[String]) -> String {
    let shown: Vec<_> = names
        .iter()
        .take(MAX_NAMES_SHOWN)
        .map(|name| format!("`{}`", printable(name)))
        .collect();
    let more = match names.len() - shown.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("the {kind}s of apps were not copied: {}{more}", shown.join(", "))
}

fn print_counts(context: &Context, copy: &StoreCopy) -> anyhow::Result<()> {
    let refused = copy.refused;
    let figures = json!({ "copied": copy.copied, "deleted": copy.deleted, "refused": refused });
    let text = format!("copied {} events, deleted {}", copy.copied, copy.deleted);
    output::result(context.json, figures, text)?;

    if refused > 0 {
        eprintln!(
            "the destination store refused {refused} events because it has newer versions, deletion \
             requests or requests to vanish for them"
        );
    }
    Ok(())
}
