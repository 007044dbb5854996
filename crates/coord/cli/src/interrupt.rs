//! Ctrl-C and SIGTERM. The first signal asks the command to stop cleanly, the second ends the process at once.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use esker_coord::CancellationToken;
use esker_external::{Program, Signal};
use tokio::sync::watch;

use crate::{
    exit::Exit,
    system::{Hangups, StopSignals},
};

/// The request of the user or the system to stop.
#[derive(Clone)]
pub struct Interrupt {
    /// The first signal, once it has arrived.
    received: watch::Receiver<Option<Signal>>,
    /// Set by `ignore_ctrl_c`, and read by the task that listens for signals.
    ignores_ctrl_c: Arc<AtomicBool>,
}

impl Interrupt {
    /// Starts listening. The first signal prints a line on standard error, unless `silent`, which is for commands
    /// that log their stop.
    pub fn listen(silent: bool) -> io::Result<Self> {
        let mut signals = StopSignals::listen()?;
        let (sender, received) = watch::channel(None);
        let interrupt = Self {
            received,
            ignores_ctrl_c: Arc::default(),
        };

        let ignores_ctrl_c = Arc::clone(&interrupt.ignores_ctrl_c);
        tokio::spawn(async move {
            let mut next = async || {
                loop {
                    let signal = signals.recv().await;
                    if signal != Signal::Interrupt || !ignores_ctrl_c.load(Ordering::Relaxed) {
                        break signal;
                    }
                }
            };

            sender.send_replace(Some(next().await));
            if !silent {
                eprintln!("stopping; press Ctrl-C again to exit immediately");
            }

            next().await;

            // `exit` runs no destructors, so the child processes are killed first.
            Program::kill_all::<()>(|| std::process::exit(Exit::Interrupted.code().into()));
        });
        Ok(interrupt)
    }

    /// Returns `true` after the first signal.
    pub fn is_set(&self) -> bool {
        self.received.borrow().is_some()
    }

    /// Waits for the first signal.
    pub async fn wait(&mut self) -> Signal {
        // The sender lives as long as the process, as it waits for the second signal.
        let received = self.received.wait_for(Option::is_some).await;
        received
            .ok()
            .and_then(|signal| *signal)
            .unwrap_or(Signal::Terminate)
    }

    /// Runs a future to its end, or returns `None` at the first signal.
    pub async fn race<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut interrupt = self.clone();
        tokio::select! {
            result = work => Some(result),
            _ = interrupt.wait() => None,
        }
    }

    /// A token that the first signal cancels.
    pub fn token(&self) -> CancellationToken {
        let token = CancellationToken::new();
        let cancelled = token.clone();
        let mut interrupt = self.clone();
        tokio::spawn(async move {
            interrupt.wait().await;
            cancelled.cancel();
        });
        token
    }

    /// Ignores Ctrl-C from now on. The terminal also sends it to the child process, which decides what happens.
    pub fn ignore_ctrl_c(&self) {
        self.ignores_ctrl_c.store(true, Ordering::Relaxed);
    }
}

/// Cancels `stop` at SIGHUP, except under `nohup`. The child processes that run a worker's jobs have their own process
/// groups, so they do not get that signal when the terminal closes, and the worker must stop them.
pub(crate) fn stop_at_hangup(stop: CancellationToken) -> io::Result<()> {
    if !Hangups::are_ignored() {
        let mut hangups = Hangups::listen()?;
        tokio::spawn(async move {
            hangups.recv().await;
            stop.cancel();
        });
    }
    Ok(())
}
