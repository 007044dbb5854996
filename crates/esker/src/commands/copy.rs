//! `esker copy`: copies a relay's events and state into another store, while the relay runs (RELAY-103).
//!
//! [`StoreCopy`] does the copying. It reads events from the source's change log, and saves its
//! position there, so that the next copy resumes. The rest of the state, such as settings and jobs,
//! is compared and copied as a whole, after the events. This file opens both stores and drives the
//! copy.

mod media;
mod report;

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use esker_coord::Location;
use esker_relay::internal::{CopySource, StoreCopy, copy_store, is_same_store};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep_until};

use self::{
    media::copy_media,
    report::{print_counts, report_omissions},
};
use crate::{
    administration,
    commands::serve::port::store_name,
    config::Config,
    context::Context,
    exit::{Exit, Usage},
    location, progress,
    store::{self, Access, OpenStore, Purpose},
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

const SAME_STORE: &str = "the source and destination are the same store, or one is a file copy of the other; choose a \
    different destination";

pub(crate) async fn run(context: Context, args: Copy) -> anyhow::Result<Exit> {
    let to = location::parse(&args.to)?;
    let from = store::configured(&context.config)?;
    // Compare the names before anything is opened, because opening a backup or a job database as the destination
    // would change it. `copy_events_and_state` also compares epochs, but that cannot identify those two kinds of store.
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

    let exit = match copy_events_and_state(&context, &args, source_kind, &source, &target).await {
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
async fn copy_events_and_state(
    context: &Context,
    args: &Copy,
    source_kind: CopySource,
    source: &OpenStore,
    target: &OpenStore,
) -> anyhow::Result<Exit> {
    // A copy of a store's file has the epoch of its original.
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

    let mut timers = FollowTimers::new(&context.config);
    loop {
        if args.follow {
            copy.deleted += timers.sweep_if_due(target).await?;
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
            timers.copy_state_if_due(&mut copy).await?;
            tokio::select! {
                () = copy.changed() => {}
                () = sleep_until(timers.next_due()) => {}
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

/// The periodic work of `--follow`.
struct FollowTimers {
    sweep_period: Duration,
    next_sweep: Instant,
    /// The end of the pause after the last copy of the state.
    state_pause_end: Instant,
    /// The time at which the state is copied even if nothing wakes the command.
    next_state_poll: Instant,
}

impl FollowTimers {
    fn new(config: &Config) -> Self {
        let sweep_period = Duration::from_secs(config.limits.expiry_sweep_secs);
        let now = Instant::now();
        Self {
            sweep_period,
            next_sweep: now + sweep_period,
            state_pause_end: now,
            next_state_poll: now,
        }
    }

    /// Erases the destination's events that have expired, or whose authors have asked to vanish, and returns their
    /// number. No relay serves it yet, so nothing else would.
    async fn sweep_if_due(&mut self, target: &OpenStore) -> anyhow::Result<u64> {
        if Instant::now() < self.next_sweep {
            return Ok(0);
        }
        let expired = target.events().delete_expired().await;
        self.next_sweep = Instant::now() + self.sweep_period;
        expired.context("cannot sweep the destination store")
    }

    /// Copies the state, or puts that off until the end of the pause.
    async fn copy_state_if_due(&mut self, copy: &mut StoreCopy) -> anyhow::Result<()> {
        let began = Instant::now();
        if began < self.state_pause_end {
            self.next_state_poll = self.state_pause_end;
            return Ok(());
        }
        copy.copy_state().await?;
        self.state_pause_end = Instant::now() + STATE_PAUSE_FACTOR * began.elapsed();
        self.next_state_poll = self.state_pause_end.max(began + STATE_POLL_INTERVAL);
        Ok(())
    }

    fn next_due(&self) -> Instant {
        self.next_sweep.min(self.next_state_poll)
    }
}
