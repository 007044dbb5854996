//! `esker import`: stores the events of files in any usual form, checked and in batches. Memory stays constant.

mod check;
mod database;
mod pace;
pub(super) mod privacy;
mod read;
mod report;
mod source;
mod splitter;

use std::{future::ready, mem::take, path::PathBuf, sync::Arc};

use anyhow::{Context as _, bail};
use esker_events_api::{BoxFuture, EventStore, Outcome};
use esker_nostr::Event;
use futures_util::FutureExt as _;
use tokio::sync::mpsc::{self, error::TryRecvError};

use crate::{
    context::Context,
    exit::Exit,
    progress,
    store::{self, Access, OpenStore, Purpose},
};
use check::Verdict;
use pace::Pace;
use privacy::Privacy;
use read::{Item, Reading};
use report::Report;
use source::Source;

/// Arguments of `import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Recognises each file by its content: JSON lines, an array, pretty-printed events, relay messages, the backups of \
web apps, or the SQLite file of nostr-rs-relay. It may be UTF-16, compressed (gzip, zstd, xz, bzip2), or in a zip or \
tar archive. Invalid events are reported and skipped, and the exit code is then 3. Replaced, deleted and expired events are not stored. `removed` counts the events that \
left the store because a newer version or a deletion was stored after them, also within this import. Ctrl-C stops the import \
after it has stored what it has read. To continue, run it again: events that are stored already are skipped.

An import does not carry over who may read the events. It warns of haven's private.jsonl and chat.jsonl, \
of private groups, and of messages that are not in events.private_kinds.

Examples:
  esker import backup.jsonl.zst
  strfry export | esker import -
  esker import nostr.db                       from nostr-rs-relay
  esker import --rejects rejects.jsonl a.jsonl b.jsonl.gz
  esker import --no-verify trusted.jsonl      twice as fast, for events that
                                              a relay has already checked")]
pub(crate) struct Import {
    /// Files with events; `-` is standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Do not check signatures; ids are still checked
    #[arg(long)]
    no_verify: bool,
    /// Write the source, line number and reason for each refused line to this file, as JSON Lines
    #[arg(long, value_name = "FILE")]
    rejects: Option<PathBuf>,
}

/// The largest number of events in one commit.
const BATCH: usize = 2_000;
/// A batch is committed early once its JSON reaches this size.
const BATCH_BYTES: usize = 4 << 20;

/// Runs the command.
pub(crate) async fn run(mut context: Context, args: Import) -> anyhow::Result<Exit> {
    let sources = args
        .files
        .into_iter()
        .map(Source::examine)
        .collect::<anyhow::Result<Vec<_>>>()?;
    let total = sources.iter().map(Source::bytes).sum();
    let bar = progress::bytes(total, context.json);
    let mut report = Report::new(args.rejects.as_deref(), bar.clone())?;
    let store = store::open(&context.config, Purpose::Events, Access::Announce).await?;
    store.events().observe(report.count_removals());
    store.begin_bulk_load();

    let checkers = check::start(store.events(), !args.no_verify)?;
    let (items, reading) = read::start(sources, checkers, bar.clone())?;
    let failure = commit(&mut context, &store, items, &reading, &mut report)
        .await
        .err();
    reading.stop();
    store.close().await;
    bar.finish_and_clear();

    let interrupted = context.interrupt.is_set();
    report.finish(context.json, interrupted)?;
    match failure {
        Some(failure) => Err(failure),
        None if interrupted => Ok(Exit::Interrupted),
        None if report.has_invalid() => Ok(Exit::Partly),
        None => Ok(Exit::Done),
    }
}

/// Commits checked events in the order of the input. After an interrupt it still commits what was already read.
async fn commit(
    context: &mut Context,
    open: &OpenStore,
    mut items: mpsc::Receiver<Item>,
    reading: &Reading,
    report: &mut Report,
) -> anyhow::Result<()> {
    let store = open.events().as_ref();
    let (mut batch, mut pace) = (Batch::default(), Pace::new());
    let mut privacy = Privacy::new(&context.config);
    let read = loop {
        let interrupted = context.interrupt.is_set();
        if interrupted {
            reading.stop();
        }
        let item = match pace.receive(&mut items).await {
            Ok(item) => Some(item),
            Err(TryRecvError::Disconnected) => None,
            Err(TryRecvError::Empty) if interrupted => None,
            Err(TryRecvError::Empty) => {
                // The gathered events have waited long enough for more.
                batch.commit(store, report).await?;
                pace = Pace::new();
                tokio::select! {
                    item = items.recv() => item,
                    _ = context.interrupt.wait() => continue,
                }
            }
        };
        match item {
            None => break Ok(()),
            Some(Item::Failed(failure)) => break Err(failure),
            Some(Item::Block(block)) => {
                let checked = block.await.context("an event verification thread exited early")?;
                if let Some(warning) = privacy.of_source(&checked.source) {
                    report.warn(&checked.source, &warning);
                }
                for (line, verdict) in checked.verdicts {
                    report.read += 1;
                    match verdict {
                        Verdict::Valid(event) => {
                            if let Some(warning) = privacy.of_event(&event) {
                                report.warn(&checked.source, &warning);
                            }
                            batch.events.push(event);
                            batch.origins.push((Arc::clone(&checked.source), line));
                        }
                        Verdict::Duplicate => report.duplicates += 1,
                        Verdict::Invalid(reason) => report.invalid(&checked.source, line, &reason)?,
                    }
                }
                let bytes: usize = batch.events.iter().map(|event| event.json().len()).sum();
                if batch.events.len() >= BATCH || bytes >= BATCH_BYTES {
                    batch.send(store, report).await?;
                    pace = Pace::new();
                }
            }
        }
    };
    batch.commit(store, report).await?;
    report.show_finishing();
    // The report counts vanished events too.
    let finished = context.unless_interrupted(open.end_bulk_load()).await;
    read?;
    finished?;
    Ok(())
}

/// Events to commit together, and the source and line of each.
#[derive(Default)]
struct Batch<'s> {
    events: Vec<Arc<Event>>,
    origins: Vec<(Arc<str>, u64)>,
    /// The batch before this one. The store flushes it while it writes the next.
    sent: Option<Sent<'s>>,
}

/// A batch in the store's queue.
struct Sent<'s> {
    outcomes: BoxFuture<'s, Vec<Outcome>>,
    origins: Vec<(Arc<str>, u64)>,
}

impl<'s> Batch<'s> {
    /// Gives the events to the store, and waits for the batch before them.
    async fn send(&mut self, store: &'s dyn EventStore, report: &mut Report) -> anyhow::Result<()> {
        let mut outcomes = store.insert_batch(take(&mut self.events));
        // The first poll puts the batch into the queue.
        if let Some(done) = (&mut outcomes).now_or_never() {
            outcomes = Box::pin(ready(done));
        }
        let origins = take(&mut self.origins);
        let earlier = self.finish(report).await;
        self.sent = Some(Sent { outcomes, origins });
        if earlier.is_err() {
            // The report counts this batch too, and the first failure is the one to tell.
            let _ = self.finish(report).await;
        }
        earlier
    }

    /// Commits all events so far.
    async fn commit(&mut self, store: &'s dyn EventStore, report: &mut Report) -> anyhow::Result<()> {
        if !self.events.is_empty() {
            self.send(store, report).await?;
        }
        self.finish(report).await
    }

    /// Waits for the batch that was sent, and reports its outcomes.
    async fn finish(&mut self, report: &mut Report) -> anyhow::Result<()> {
        let Some(Sent { outcomes, origins }) = self.sent.take() else {
            return Ok(());
        };
        let mut failure = None;
        for ((source, line), outcome) in origins.into_iter().zip(outcomes.await) {
            match outcome {
                Outcome::Stored => report.stored += 1,
                Outcome::Ephemeral => report.ephemeral += 1,
                Outcome::Duplicate => report.duplicates += 1,
                Outcome::Replaced => report.replaced += 1,
                Outcome::Rejected(_) => report.rejected(&source, line, &outcome.reply().1)?,
                Outcome::Failed(why) => {
                    report.failed += 1;
                    failure.get_or_insert_with(|| format!("{source}:{line}: the store failed: {why}"));
                }
            }
        }
        report.show_progress();
        match failure {
            Some(failure) => bail!(failure),
            None => Ok(()),
        }
    }
}
