//! `esker lock run`: runs a command under a lock, and stops it when the lock is lost.
//!
//! The command starts only after the lock is acquired, and the lock is released only after the command has exited.
//! A signal to this process is therefore passed on to the command, instead of ending the wait for it.

use std::{
    error::Error as _,
    ffi::OsString,
    io::{self, IsTerminal as _},
    process,
    time::Duration,
};

use anyhow::Context as _;
use esker_coord::{Lock, LockGuard, Name, Store};
use esker_coord_runtime::{GuardRequest, inspect_without_streams, with_sources};
use esker_db_api::parse_seconds;
use esker_external::{Program, Scope, Signal, exit_code};
use tokio::{
    process::Command,
    time::{Instant, timeout_at},
};

use crate::{
    FENCE_VARIABLE, context::Context, exit::Exit, output::printable, store::pause_before_retry,
    system::Hangups,
};

/// Arguments of `lock run`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command starts once the lock is acquired. The lock is renewed while the command runs and released when \
it exits. ESKER_FENCE holds the lock's fence, a number that increases with each holder, so a database can \
reject writes that carry an older one.

If the lock is lost, the command gets SIGTERM, then SIGKILL if it does not exit. If esker itself is \
killed, so is the command. If esker is suspended, the command may outlive the lock, and only the fence protects your data.

SIGTERM, SIGINT and SIGHUP are forwarded to the command. On a terminal, Ctrl-C is left to the command.

Exit codes:
  1      the lock was not acquired, or was lost
  126    the command could not be started (127: it does not exist)
  128+n  the command was killed by signal n
  else   the exit code of the command

Examples:
  esker lock run nightly-report -- ./report.sh       fails if the lock is held
  esker lock run deploy --wait 10m -- make deploy
  esker lock run s --wait -- sh -c 'echo fence $ESKER_FENCE'")]
pub(super) struct Run {
    /// The lock
    name: String,
    /// Wait for the lock, optionally for at most this long
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = FOREVER, value_parser = seconds)]
    wait: Option<u32>,
    /// The time until the lock expires if its holder dies
    #[arg(long, value_name = "DURATION", default_value_t = 30, value_parser = ttl)]
    ttl: u32,
    /// The holder's name; the process id is appended [default: the hostname]
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// The command and its arguments
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The value of a bare `--wait`: `u32::MAX` seconds.
const FOREVER: &str = "4294967295";

/// Parses the value of `--wait`. After a bare `--wait`, the command's first word is taken for that value.
fn seconds(text: &str) -> Result<u32, String> {
    parse_seconds(text).map_err(|why| format!("{why}; put `--` before the command"))
}

fn ttl(text: &str) -> Result<u32, &'static str> {
    match parse_seconds(text)? {
        seconds @ 2..=86_400 => Ok(seconds),
        _ => Err("it must be between 2s and 1d"),
    }
}

/// The longest time between SIGTERM and SIGKILL for a command that lost its lock.
const GRACE: Duration = Duration::from_secs(10);

/// Runs `esker lock run`.
pub(super) async fn run(context: &Context, store: &Store, args: Run) -> anyhow::Result<Exit> {
    let Some(lock) = acquire(context, store, &args).await? else {
        return Ok(Exit::Interrupted);
    };

    // A terminal sends Ctrl-C to the command too, so passing it on would repeat it.
    let on_terminal = io::stdin().is_terminal();
    if on_terminal {
        context.interrupt.ignore_ctrl_c();
    }
    // The interrupt may have come while the lock was being acquired.
    if context.interrupt.is_set() {
        return Ok(Exit::Interrupted);
    }

    let (mut hangups, mut running) = match start(&args.command, lock.fence(), on_terminal) {
        Ok(started) => started,
        Err(error) => {
            eprintln!(
                "error: cannot run {}: {error}",
                printable(&args.command[0].to_string_lossy())
            );
            let missing = error.kind() == io::ErrorKind::NotFound;
            return Ok(Exit::Command(if missing { 127 } else { 126 }));
        }
    };

    let mut interrupt = context.interrupt.clone();
    let mut interrupted = false;
    let ended = loop {
        tokio::select! {
            ended = running.wait() => break ended?,
            lost = lock.lost() => {
                let time_until_takeover = Lock::margin(args.ttl.into());
                running.stop(time_until_takeover.min(GRACE)).await.context("cannot wait for the command")?;

                let message = format!("the lock `{}` was lost, and the command was stopped", printable(&args.name));
                return Err(match lost.source() {
                    None => anyhow::anyhow!("{message}: it expired or was released by another process"),
                    Some(error) => anyhow::anyhow!("{message}: {}", with_sources(error)),
                });
            }
            signal = interrupt.wait(), if !interrupted => {
                interrupted = true;
                running.signal(signal);
            }
            Some(()) = hangups.recv() => running.signal(Signal::Hangup),
        }
    };

    anyhow::ensure!(
        lock.release().await.is_ok(),
        "the lock `{}` was lost before the command exited",
        printable(&args.name)
    );
    let code = exit_code(ended).and_then(|code| code.try_into().ok());
    Ok(Exit::Command(code.unwrap_or(1)))
}

/// Acquires the lock. Returns `None` if the user stops the wait.
async fn acquire(context: &Context, store: &Store, args: &Run) -> anyhow::Result<Option<LockGuard>> {
    let owner = args.owner.clone().unwrap_or_else(crate::system::host_name);
    let owner = format!("{owner}:{}", process::id());
    let ttl = Duration::from_secs(args.ttl.into());
    let new_request = || GuardRequest::new(store, Name::new(&args.name)?, Some(&owner), ttl);
    let name = printable(&args.name);

    let Some(seconds) = args.wait else {
        return match new_request()?.take_if_free().await? {
            Some(lock) => Ok(Some(lock)),
            None => anyhow::bail!("`{name}` is held by {}", holder(store, &args.name).await),
        };
    };
    let deadline = Instant::now() + Duration::from_secs(seconds.into());

    // Take the lock, or else join its line of waiters. A failure of the database is retried until the deadline.
    let request = loop {
        if context.interrupt.is_set() {
            return Ok(None);
        }

        let mut request = new_request()?;
        let taken = if seconds == 0 {
            request.take_if_free().await
        } else {
            request.take_or_join().await
        };
        match taken {
            Ok(Some(lock)) => return Ok(Some(lock)),
            Ok(None) => break request,
            Err(error) if Instant::now() >= deadline => {
                let message = format!("`{name}` was not acquired within {seconds} s");
                return Err(anyhow::Error::new(error).context(message));
            }
            Err(error) => {
                drop(request);
                pause_before_retry(store, error).await?;
            }
        }
    };

    if Instant::now() < deadline {
        eprintln!(
            "waiting for `{name}`, held by {}",
            holder(store, &args.name).await
        );
        match context.interrupt.race(timeout_at(deadline, request.wait())).await {
            None => return Ok(None),
            Some(Ok(lock)) => return Ok(Some(lock?)),
            Some(Err(_elapsed)) => {}
        }
    }

    let holder = holder(store, &args.name).await;
    anyhow::bail!("after {seconds} s, `{name}` is still held by {holder}")
}

/// The owner of a held lock, for messages.
async fn holder(store: &Store, name: &str) -> String {
    let locks = inspect_without_streams(store)
        .await
        .map_or_default(|found| found.locks);
    let holder = locks.into_iter().find(|lock| lock.name == name);
    // The lock may have been released since.
    holder.map_or_else(|| "another process".to_owned(), |lock| printable(&lock.owner))
}

/// Starts the command with the lock's fence in its environment. It listens for SIGHUP first, so that none is missed.
fn start(words: &[OsString], fence: i64, on_terminal: bool) -> io::Result<(Hangups, Program)> {
    // `Foreground` keeps the command in this process group, so that it can use the terminal. `Background` gives it a
    // group of its own.
    let scope = if on_terminal {
        Scope::Foreground
    } else {
        Scope::Background
    };

    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env(FENCE_VARIABLE, fence.to_string());
    Ok((
        Hangups::listen()?,
        Program::start(&mut command, scope)?.end_with_this_process()?,
    ))
}
