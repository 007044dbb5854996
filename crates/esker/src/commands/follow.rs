//! `esker follow`: prints each event that the store accepts, or runs a command for it, in the order of arrival.
//!
//! It reads the store's change log. With `--consumer`, it saves its position in the store under that name.
//!
//! A [`LogPosition`] is an offset together with the log's epoch. A [`LogTail`] reads the changes after one, a page at a
//! time, and waits for more.
//!
//! # Invariants
//!
//! - A position is saved only after the events before it are handled, so after a crash an event may
//!   be handled twice, but none is skipped.
//! - With `--exec`, the position is saved after each event, and otherwise after each page.

use std::{
    future::pending,
    io::ErrorKind,
    pin::pin,
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use esker_coord::Name;
use esker_events_api::{
    Backoff, Change, ChangeLog, Error as StoreError, EventStore, LogPosition, LogTail, Tailed,
    search::{Candidate, Matcher},
};
use esker_external::{Exchange, Program, Scope, shell};
use esker_nostr::{Event, EventFields, Filter};
use tokio::time::timeout;

use crate::{
    context::Context,
    exit::{Exit, Usage},
    output,
    output::printable,
    store::{self, Access, Purpose, jobs_only},
};

/// Arguments of `follow`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints each event that the store accepts as a line of canonical JSON, in order of arrival rather than by \
created_at. This covers all relays that share the store. Ephemeral events are not stored, so they do not \
appear.

With --consumer, the position is saved in the store. The next run resumes from it, so no event is missed \
between runs.

With --exec, a shell runs the command once per event, with the event on standard input. The position \
advances when the command exits with 0. Otherwise the same event is retried after a pause. Run only one \
process per consumer at a time; `esker lock run` makes a second one wait.

Examples:
  esker follow                               events from now on
  esker follow --filter '{\"kinds\":[9735]}' --consumer shop --exec ./book.sh
  esker follow --from start --consumer mirror >> events.jsonl
  esker lock run shop --wait -- esker follow --consumer shop --exec ./book.sh")]
pub(crate) struct Follow {
    /// Follow only events that match this filter; may be repeated
    #[arg(long, value_name = "JSON")]
    filter: Vec<String>,
    /// Resume from this consumer's saved position, and keep saving it
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
    /// Where to start if there is no saved position [default: now]
    #[arg(long, value_name = "PLACE")]
    from: Option<StartAt>,
    /// Discard the saved position first
    #[arg(long, requires = "consumer")]
    restart: bool,
    /// The command to run for each event
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum StartAt {
    /// At the next accepted event
    Now,
    /// At the first stored event
    Start,
}

const COMMAND_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));

const WENT_BACK: &str = "warning: the store has failed over or was restored, and may have lost the last events that were read from it";

pub(crate) async fn run(context: Context, mut args: Follow) -> anyhow::Result<Exit> {
    let filters = context.filters_or_all(&args.filter)?;
    if filters.iter().any(|filter| filter.limit.is_some()) {
        return Err(Usage(
            "`limit` is not supported here because events are delivered as they arrive; remove it from \
             --filter"
                .into(),
        )
        .into());
    }
    if let Some(consumer) = &args.consumer {
        // This only validates the name.
        Name::new(consumer)?;
    }

    // A backup is opened read-only, so that it stays unchanged, unless a consumer must save its position there.
    let only_reads = args.consumer.is_none() && store::is_backup(&store::configured(&context.config)?);
    let access = Access::read_if(only_reads);
    let config = &context.config;
    let open = move || store::open(config, Purpose::Events, access);
    let opening = async {
        let store = store::when_available(open).await?;
        if !store.is_job_database {
            return Ok(store);
        }
        // Wait until a relay has added the tables for events.
        store.close().await;
        jobs_only::wait_for_relay(config).await?;
        // A job database has no events, so all that the store has now have arrived since the command began.
        args.from = Some(StartAt::Start);
        store::when_available(open).await
    };
    let Some(store) = context.unless_interrupted(opening).await? else {
        return Ok(Exit::Done);
    };

    let allows_search = true;
    let follower = Follower {
        events: store.events(),
        context: &context,
        matcher: Matcher::new(filters.clone().into(), allows_search),
        args,
    };
    let exit = follower.run(&filters).await;
    store.close().await;
    exit
}

/// Reads the change log, and handles the events that match.
struct Follower<'s> {
    events: &'s Arc<dyn EventStore>,
    context: &'s Context,
    matcher: Matcher,
    args: Follow,
}

/// The result of handling an event or a page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Handled {
    Done,
    /// The user has stopped the program, or whoever reads the output has ended.
    Stopped,
}

impl Follower<'_> {
    fn log(&self) -> &dyn ChangeLog {
        self.events.log()
    }

    async fn run(&self, filters: &[Filter]) -> anyhow::Result<Exit> {
        let start = self.establish_start().await?;
        let mut tail = LogTail::new(Arc::clone(self.events), Some(start)).only(filters);
        // An idle command must also end when its reader has gone.
        let mut output_closed = pin!(output::closed());
        let mut interrupt = self.context.interrupt.clone();

        while !self.context.interrupt.is_set() {
            if self.handle_page(&mut tail).await? == Handled::Stopped {
                break;
            }
            tokio::select! {
                biased;
                () = tail.wait() => {}
                () = &mut output_closed, if self.args.exec.is_none() => break,
                _ = interrupt.wait() => {}
            }
        }
        Ok(Exit::Done)
    }

    /// Reads the next page of the change log, handles its events, and saves the position.
    async fn handle_page(&self, tail: &mut LogTail) -> anyhow::Result<Handled> {
        let page_start = tail.position();
        let changes = match self.retrying(async || tail.read().await).await? {
            Tailed::Changes(changes) => changes,
            // The log cannot continue at `page_start`.
            Tailed::Broken(gap) => {
                let Some(saved) = self.restored_position(page_start).await? else {
                    bail!(
                        "cannot resume: {gap}; start over with --restart, and add --from start to get every stored event"
                    );
                };
                eprintln!("{WENT_BACK}");
                tail.seek(Some(saved));
                return Ok(Handled::Done);
            }
            // `Tailed::WentBack`: changes that were read before are lost. The tail continues by itself.
            _ => {
                eprintln!("{WENT_BACK}");
                return Ok(Handled::Done);
            }
        };

        if self.handle_changes(&changes, page_start).await? == Handled::Stopped {
            return Ok(Handled::Stopped);
        }
        if let Some(next) = tail.position().filter(|next| page_start != Some(*next)) {
            self.save_consumer_position(next).await?;
        }
        Ok(Handled::Done)
    }

    /// Handles the matching events of a page. It saves the position after each command, and before it stops.
    async fn handle_changes(
        &self,
        changes: &[Change],
        page_start: Option<LogPosition>,
    ) -> anyhow::Result<Handled> {
        for change in changes {
            let Change::Accepted(accepted) = change else {
                continue;
            };
            if !self.matcher.matches(&Candidate::new(&accepted.event)) {
                continue;
            }

            if self.handle_event(&accepted.event).await? == Handled::Stopped {
                return Ok(Handled::Stopped);
            }

            let is_stopping = self.context.interrupt.is_set();
            let saves_now = is_stopping || self.args.exec.is_some();
            let position = page_start
                .zip(accepted.offset)
                .map(|(start, offset)| start.at(offset));
            if saves_now && let Some(position) = position {
                self.save_consumer_position(position).await?;
            }
            if is_stopping {
                return Ok(Handled::Stopped);
            }
        }
        Ok(Handled::Done)
    }

    /// The position from which to resume if the log cannot continue at `broken_at`. If a database dump was restored, the
    /// consumer's saved position is the one from that dump, and has another epoch. No other position is usable.
    async fn restored_position(&self, broken_at: Option<LogPosition>) -> anyhow::Result<Option<LogPosition>> {
        let Some(consumer) = &self.args.consumer else {
            return Ok(None);
        };
        let saved = self
            .retrying(async || self.log().position_of(consumer.clone()).await)
            .await?;
        Ok(saved.filter(|saved| broken_at.is_some_and(|broken_at| broken_at.epoch() != saved.epoch())))
    }

    /// Repeats a call for as long as the database is unavailable, unless the user stops the command.
    async fn retrying<T>(&self, mut call: impl AsyncFnMut() -> Result<T, StoreError>) -> anyhow::Result<T> {
        let mut backoff = Backoff::default();
        loop {
            match call().await.map_err(anyhow::Error::from) {
                Err(error) if store::is_unavailable(&error) && !self.context.interrupt.is_set() => {
                    tracing::warn!(%error, "the database failed; retrying");
                    let _ = timeout(backoff.pause(), self.context.interrupt.clone().wait()).await;
                }
                result => return result,
            }
        }
    }

    /// Returns the consumer's saved position, unless `--restart` discards it. Otherwise this saves and returns the one
    /// that `--from` chooses.
    async fn establish_start(&self) -> anyhow::Result<LogPosition> {
        if let Some(consumer) = &self.args.consumer {
            if self.args.restart {
                self.log().forget(consumer.clone()).await?;
            }
            if let Some(saved) = self.log().position_of(consumer.clone()).await? {
                if self.args.from.is_some() {
                    eprintln!(
                        "`{}` resumes from its saved position; use --restart to start over",
                        printable(consumer)
                    );
                }
                return Ok(saved);
            }
        }

        let end = self.log().end().await?;
        let chosen = match self.args.from.unwrap_or(StartAt::Now) {
            StartAt::Now => end,
            StartAt::Start => LogPosition::start(end.epoch(), end.offset()),
        };
        // The position is saved at once, so that no event is missed if the program ends before it has handled one.
        self.save_consumer_position(chosen).await?;
        Ok(chosen)
    }

    async fn save_consumer_position(&self, position: LogPosition) -> anyhow::Result<()> {
        if let Some(consumer) = &self.args.consumer {
            self.retrying(async || self.log().save(consumer.clone(), position).await)
                .await?;
        }
        Ok(())
    }

    /// Prints an event, or runs the command for it until that succeeds.
    async fn handle_event(&self, event: &Event) -> anyhow::Result<Handled> {
        let Some(command) = &self.args.exec else {
            return match output::event(event.json()) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Handled::Stopped),
                written => written.map(|()| Handled::Done).context("cannot write an event"),
            };
        };

        let mut backoff = COMMAND_BACKOFF;
        loop {
            let problem = match execute(command, event).await {
                Ok(status) if status.success() => return Ok(Handled::Done),
                Ok(status) => format!("failed with {status}"),
                Err(error) => format!("could not run: {error}"),
            };
            if self.context.interrupt.is_set() {
                return Ok(Handled::Stopped);
            }

            let pause = backoff.pause();
            eprintln!(
                "`{}` {problem} for event {}; retrying in {:.1} s",
                printable(command),
                event.id(),
                pause.as_secs_f64()
            );
            if timeout(pause, self.context.interrupt.clone().wait())
                .await
                .is_ok()
            {
                return Ok(Handled::Stopped);
            }
        }
    }
}

/// Runs a command with an event on its standard input.
async fn execute(command: &str, event: &Event) -> std::io::Result<ExitStatus> {
    let program = Program::start(shell(command).stdin(Stdio::piped()), Scope::Foreground)?;
    let exchange = Exchange {
        input: &[event.json(), &b"\n"[..]].concat(),
        ..Exchange::default()
    };
    let never_stop = pending::<()>();
    Ok(program.finish(exchange, never_stop).await?.status)
}
