//! `esker copy`: the events of the store in another one, while a relay serves the first.

mod quarantine;
mod settings;

use std::{mem, sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use esker_events_api::{
    Change, EventStore, Gap, LogPosition, LogTail, Outcome, PageLimits, Rejection, Tailed,
};
use esker_nostr::{Event, EventId, Filter};
use indicatif::ProgressBar;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use self::settings::Settings;
use crate::{
    administration::events,
    context::Context,
    exit::{Exit, Usage},
    location, output, progress,
    store::{self, Access, OpenStore, Purpose},
};

/// Arguments of `copy`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Copies all events from the configured store (or --store) to a destination store, which is created if it \
does not exist. It also copies the relay's own key, the operators' settings and the events that bans hide, as long as \
no relay has changed the settings in the destination. Later runs copy only what has changed, including \
removals, and an interrupted run is resumed.

To move a relay to another store without losing events: copy, stop the relay, copy again, and start the \
relay on the new store.

Examples:
  esker copy postgres://app@db/app
  esker copy --follow --store postgres://app@db/app esker.db")]
pub(crate) struct Copy {
    /// The store to copy to: sqlite:PATH, a path, or postgres://…
    #[arg(value_name = "STORE")]
    to: String,
    /// Keep copying changes from the source store until Ctrl-C
    #[arg(long)]
    follow: bool,
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: Copy) -> anyhow::Result<Exit> {
    let to = location::parse(&args.to).map_err(Usage)?;
    let source = store::open(&context.config, Purpose::Events, Access::Change).await?;
    let target = store::open_at(&context.config, &to, Purpose::Events, Access::Announce).await?;
    let mut settings = Settings::open(&context.config, &to).await?;
    let exit = copy(&context, &args, &source, &target, &mut settings).await;
    settings.close().await;
    source.close().await;
    target.close().await;
    exit
}

async fn copy(
    context: &Context,
    args: &Copy,
    source: &OpenStore,
    open: &OpenStore,
    settings: &mut Settings,
) -> anyhow::Result<Exit> {
    let (source, target) = (source.events(), open.events());
    let log = source.log();
    let to = target.log().end().await?.epoch();
    let end = log.end().await?;
    if to == end.epoch() {
        return Err(Usage(
            "the source and destination are the same store, or one is a file copy of the other; choose a \
             different destination"
                .into(),
        )
        .into());
    }
    // The place is kept under the name of the target, so that another run continues there.
    let consumer = format!("copy to {to:016x}");
    let limits = PageLimits {
        events: 2_000,
        bytes: 4 << 20,
        ..PageLimits::default()
    };
    let mut tail =
        LogTail::new(Arc::clone(source), log.position_of(consumer.clone()).await?).with_limits(limits);
    let mut work = Work {
        target: target.as_ref(),
        events: Vec::new(),
        removed: Vec::new(),
        copied: 0,
        deleted: 0,
        refused: 0,
        bar: progress::count(Some(end.offset().unsigned_abs()), context.json),
    };
    let mut interrupt = context.interrupt.clone();
    if !args.follow {
        open.begin_bulk_load();
    }
    let sweep_period = Duration::from_secs(context.config.limits.expiry_sweep_secs);
    let mut sweep_at = Instant::now() + sweep_period;
    loop {
        // No relay serves the destination yet, so nothing else erases what has vanished or expired.
        if args.follow && sweep_at <= Instant::now() {
            work.deleted += target
                .delete_expired()
                .await
                .context("cannot sweep the destination store")?;
            sweep_at = Instant::now() + sweep_period;
        }
        // They come first: a relay that finds no key in its store makes a new one.
        settings.copy().await?;
        let before = tail.position();
        match tail.read().await? {
            Tailed::Changes(changes) => work.apply(changes).await?,
            Tailed::Broken(gap) => return refuse(gap),
            _ => return refuse(Gap::OtherLog),
        }
        if let Some(next) = tail.position().filter(|next| before != Some(*next)) {
            work.advance(next);
            log.save(consumer.clone(), next).await?;
        }
        let is_end = tail.is_at_end();
        if is_end && !args.follow {
            break;
        }
        if is_end {
            quarantine::copy(&**source, &**target, settings.equal_to()).await?;
            tokio::select! {
                () = tail.wait() => {}
                () = settings.changed() => {}
                () = sleep_until(sweep_at) => {}
                _ = interrupt.wait() => break,
            }
        } else if interrupt.is_set() {
            work.report(context)?;
            return Ok(Exit::Interrupted);
        }
    }
    settings.copy().await?;
    quarantine::copy(&**source, &**target, settings.equal_to()).await?;
    open.end_bulk_load().await?;
    work.report(context)?;
    let hidden = crate::quarantine::count(&**target).await?;
    if hidden > 0 {
        eprintln!("the destination's quarantine has {}", events(hidden));
    }
    Ok(if settings.are_copied() {
        Exit::Done
    } else {
        Exit::Partly
    })
}

/// A copy without the removals in between would keep events that are gone.
fn refuse(gap: Gap) -> anyhow::Result<Exit> {
    bail!("cannot resume the copy: {gap}; copy to a new store")
}

/// The copying, with its figures.
struct Work<'t> {
    target: &'t dyn EventStore,
    /// Events that are to be stored next.
    events: Vec<Arc<Event>>,
    /// Events that are to be removed next.
    removed: Vec<EventId>,
    copied: u64,
    deleted: u64,
    refused: u64,
    bar: ProgressBar,
}

impl Work<'_> {
    /// Makes the changes in their order. Those of one kind that follow each other are made together.
    async fn apply(&mut self, changes: Vec<Change>) -> anyhow::Result<()> {
        for change in changes {
            match change {
                Change::Accepted(accepted) => {
                    self.remove().await?;
                    self.events.push(accepted.event);
                }
                Change::Removed(removal) => {
                    self.store().await?;
                    self.removed.push(removal.id);
                }
            }
        }
        self.remove().await?;
        self.store().await
    }

    async fn store(&mut self) -> anyhow::Result<()> {
        if self.events.is_empty() {
            return Ok(());
        }
        let events = mem::take(&mut self.events);
        for outcome in self.target.insert_batch(events).await {
            match outcome {
                Outcome::Stored => self.copied += 1,
                // An earlier run has copied it, or it has just expired.
                Outcome::Duplicate | Outcome::Ephemeral | Outcome::Rejected(Rejection::Expired) => {}
                Outcome::Replaced | Outcome::Rejected(_) => self.refused += 1,
                Outcome::Failed(reason) => bail!("cannot store an event in the destination store: {reason}"),
            }
        }
        Ok(())
    }

    async fn remove(&mut self) -> anyhow::Result<()> {
        if self.removed.is_empty() {
            return Ok(());
        }
        let removed = Filter {
            ids: Some(mem::take(&mut self.removed).into_iter().collect()),
            ..Filter::default()
        };
        let deleted = self.target.delete([removed].into()).await;
        self.deleted += deleted.context("cannot remove events from the destination store")?;
        Ok(())
    }

    fn advance(&self, next: LogPosition) {
        let offset = next.offset().unsigned_abs();
        self.bar.set_length(self.bar.length().unwrap_or(0).max(offset));
        self.bar.set_position(offset);
    }

    fn report(&self, context: &Context) -> anyhow::Result<()> {
        self.bar.finish_and_clear();
        let Self {
            copied,
            deleted,
            refused,
            ..
        } = self;
        if context.json {
            output::line(json!({ "copied": copied, "deleted": deleted, "refused": refused }))?;
        } else {
            output::line(format_args!("copied {copied} events, deleted {deleted}"))?;
        }
        if *refused > 0 {
            eprintln!(
                "the destination store refused {refused} events because it has newer versions, deletion \
                 requests or requests to vanish for them"
            );
        }
        Ok(())
    }
}
