//! `esker lock run`: runs a command under a lock, and stops it when the lock is lost.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::ExitStatusExt as _,
    pin::pin,
    process::{self, ExitStatus},
    time::Duration,
};

use anyhow::Context as _;
use esker_coord::{Lock, Store};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::{
    process::{Child, Command},
    signal::unix::{Signal as Signals, SignalKind, signal},
    time::{Instant, sleep, timeout},
};

use crate::{
    config::FENCE,
    context::Context,
    coordination::pause_before_retry,
    exit::Exit,
    interrupt::{Interrupt, delay_exit},
    output::printable,
};

/// Arguments of `lock run`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command starts once the lock is acquired. The lock is renewed while the command runs and released when \
it exits. ESKER_FENCE holds the lock's fence, a number that increases with each holder, so a database can \
reject writes that carry an older one.

If the lock is lost, the command gets SIGTERM, then SIGKILL if it does not exit. If esker itself is \
suspended or killed, the command may outlive the lock, and only the fence protects your data.

SIGTERM, SIGINT and SIGHUP are forwarded to the command. On a terminal, Ctrl-C is left to the command.

Exit codes:
  1      the lock was not acquired, or was lost
  126    the command could not be started (127: it does not exist)
  128+n  the command was killed by signal n
  else   the exit code of the command

Examples:
  esker lock run nightly-report -- ./report.sh       fails if the lock is held
  esker lock run deploy --wait 600 -- make deploy
  esker lock run s --wait -- sh -c 'echo fence $ESKER_FENCE'")]
pub(super) struct Run {
    /// The lock
    name: String,
    /// Wait for the lock, optionally for at most this many seconds
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = FOREVER, value_parser = seconds)]
    wait: Option<u32>,
    /// Seconds until the lock expires if its holder dies
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u32).range(2..=86_400))]
    ttl: u32,
    /// The holder's name; the process id is appended [default: the hostname]
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// The command and its arguments
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The seconds to wait if no number is given: the largest one.
const FOREVER: &str = "4294967295";

fn seconds(text: &str) -> Result<u32, String> {
    text.parse()
        .map_err(|_| "expected a number of seconds; put `--` before the command".to_owned())
}

/// The pause between attempts to acquire a held lock, as no wake announces its release.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The longest time between SIGTERM and SIGKILL for a command that lost its lock.
const GRACE: Duration = Duration::from_secs(10);

/// Runs the command.
pub(super) async fn run(context: &Context, store: &Store, args: Run) -> anyhow::Result<Exit> {
    let Some(lock) = acquire(context, store, &args).await? else {
        return Ok(Exit::Interrupted);
    };
    let on_terminal = io::stdin().is_terminal();
    if on_terminal {
        context.interrupt.ignore_ctrl_c();
    }
    // The interrupt may have come during the last attempt.
    if context.interrupt.is_set() {
        release(&lock, args.ttl).await;
        return Ok(Exit::Interrupted);
    }
    let start = || Running::start(&args.command, lock.fence(), on_terminal, &context.interrupt);
    let mut running = match delay_exit(start) {
        Ok(running) => running,
        Err(error) => {
            release(&lock, args.ttl).await;
            eprintln!(
                "error: cannot run {}: {error}",
                printable(&args.command[0].to_string_lossy())
            );
            let missing = error.kind() == io::ErrorKind::NotFound;
            return Ok(Exit::Command(if missing { 127 } else { 126 }));
        }
    };
    let mut kept = pin!(lock.keep(args.ttl.into()));
    let mut interrupt = context.interrupt.clone();
    let mut interrupted = false;
    let ended = loop {
        tokio::select! {
            ended = running.child.wait() => break ended?,
            lost = &mut kept => {
                running.stop(Lock::margin(args.ttl.into()).min(GRACE)).await?;
                let message = format!("the lock `{}` was lost, and the command was stopped", printable(&args.name));
                return Err(match lost {
                    Ok(()) => anyhow::anyhow!("{message}: it expired or was released by another process"),
                    Err(error) => anyhow::Error::new(error).context(message),
                });
            }
            signal = interrupt.wait(), if !interrupted => {
                interrupted = true;
                running.target.send(signal);
            }
            Some(()) = running.hangups.recv() => running.target.send(Signal::HUP),
        }
    };
    // Another process may get the same id from now on.
    context.interrupt.before_exit(|| {});
    anyhow::ensure!(
        release(&lock, args.ttl).await,
        "the lock `{}` was lost before the command exited",
        printable(&args.name)
    );
    Ok(Exit::Command(code(ended)))
}

/// Acquires the lock. Returns `None` if the user stops the wait.
async fn acquire(context: &Context, store: &Store, args: &Run) -> anyhow::Result<Option<Lock>> {
    let host = || rustix::system::uname().nodename().to_string_lossy().into_owned();
    let owner = args.owner.clone().unwrap_or_else(host);
    // Two processes with one owner name would both hold the lock.
    let owner = format!("{owner}:{}-{:08x}", process::id(), fastrand::u32(..));
    let mut interrupt = context.interrupt.clone();
    let name = printable(&args.name);
    let began = Instant::now();
    let has_waited = |seconds: u32| began.elapsed() >= Duration::from_secs(seconds.into());
    let mut failed = false;
    let mut announced = false;
    while !interrupt.is_set() {
        // An interrupt does not cancel an attempt: the lock would stay held without a holder.
        match attempt(store, args, &owner, failed).await {
            Ok(Some(lock)) => return Ok(Some(lock)),
            Ok(None) => {
                let holder = holder(store, &args.name);
                match args.wait {
                    None => anyhow::bail!("`{name}` is held by {}", holder.await),
                    Some(seconds) if has_waited(seconds) => {
                        anyhow::bail!("after {seconds} s, `{name}` is still held by {}", holder.await)
                    }
                    Some(_) if !announced => {
                        eprintln!("waiting for `{name}`, held by {}", holder.await);
                        announced = true;
                    }
                    Some(_) => {}
                }
                tokio::select! {
                    () = sleep(RETRY_PAUSE) => {}
                    _ = interrupt.wait() => {}
                }
            }
            // The failed attempt may have acquired the lock; the next one finds out.
            Err(error) => match args.wait {
                None => return Err(error.into()),
                Some(seconds) if has_waited(seconds) => {
                    let message = format!("`{name}` was not acquired within {seconds} s");
                    return Err(anyhow::Error::new(error).context(message));
                }
                Some(_) => {
                    pause_before_retry(store, error).await?;
                    failed = true;
                }
            },
        }
    }
    Ok(None)
}

/// Tries once to acquire the lock. An earlier attempt that `failed` may have acquired it, so its time is renewed then.
async fn attempt(store: &Store, args: &Run, owner: &str, failed: bool) -> esker_coord::Result<Option<Lock>> {
    let ttl = args.ttl.into();
    match store.try_lock(&args.name, owner, ttl).await? {
        Some(lock) if failed => Ok(lock.renew(ttl).await?.then_some(lock)),
        other => Ok(other),
    }
}

/// The owner of a held lock, for messages.
async fn holder(store: &Store, name: &str) -> String {
    let locks = store.inspect().await.map(|found| found.locks).unwrap_or_default();
    let holder = locks.into_iter().find(|lock| lock.name == name);
    // The lock may have been released since.
    holder.map_or_else(|| "another process".to_owned(), |lock| printable(&lock.owner))
}

/// Releases the lock. Returns `false` if it was lost before. A failure of the store is only logged: the command has ended,
/// and the lock expires by itself.
async fn release(lock: &Lock, ttl: u32) -> bool {
    lock.release().await.unwrap_or_else(|error| {
        let error = error.report();
        tracing::warn!(error, "the lock could not be released; it expires within {ttl} s");
        true
    })
}

/// The running command.
struct Running {
    child: Child,
    target: Target,
    hangups: Signals,
}

impl Running {
    fn start(command: &[OsString], fence: i64, on_terminal: bool, interrupt: &Interrupt) -> io::Result<Self> {
        let hangups = signal(SignalKind::hangup())?;
        // On a terminal the command must stay in this process's group, the one in the foreground, to read input. Elsewhere it
        // gets a group of its own, so that the processes it starts can be stopped with it.
        let is_group = !on_terminal;
        let mut starting = Command::new(&command[0]);
        starting.args(&command[1..]).env(FENCE, fence.to_string());
        if is_group {
            starting.process_group(0);
        }
        let child = starting.spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let target = Target {
            pid: pid.expect("a child that was not waited for has an id"),
            is_group,
        };
        interrupt.before_exit(move || target.send(Signal::KILL));
        Ok(Self {
            child,
            target,
            hangups,
        })
    }

    /// Stops the command, by force after `grace`.
    async fn stop(&mut self, grace: Duration) -> anyhow::Result<()> {
        self.target.send(Signal::TERM);
        let ended = timeout(grace, self.child.wait()).await;
        // Processes that it started may still run.
        if ended.is_err() || self.target.is_group {
            self.target.send(Signal::KILL);
        }
        self.child.wait().await.context("cannot wait for the command")?;
        Ok(())
    }
}

/// The process or group that receives signals.
#[derive(Clone, Copy)]
struct Target {
    pid: Pid,
    is_group: bool,
}

impl Target {
    /// Sends a signal. The process may have ended already.
    fn send(self, signal: Signal) {
        let _ = if self.is_group {
            kill_process_group(self.pid, signal)
        } else {
            kill_process(self.pid, signal)
        };
    }
}

/// The exit code of an ended command, as shells report it.
fn code(ended: ExitStatus) -> u8 {
    let code = ended.code().or_else(|| Some(128 + ended.signal()?)).unwrap_or(1);
    u8::try_from(code).unwrap_or(1)
}
