//! Ctrl-C and SIGTERM. The first signal asks the command to stop cleanly, the second ends the process at once.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use esker_coord::CancellationToken;
use parking_lot::Mutex;
use rustix::process::Signal;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

use crate::exit::Exit;

/// The request of the user or the system to stop.
#[derive(Clone)]
pub(crate) struct Interrupt {
    received: watch::Receiver<Option<Signal>>,
    before_exit: Arc<Mutex<Option<BeforeExit>>>,
    ignores_ctrl_c: Arc<AtomicBool>,
}

/// Held while the second signal ends the process.
static EXITING: Mutex<()> = Mutex::new(());

/// Makes the second signal wait for some work, such as starting a child and noting it for [`Interrupt::before_exit`].
pub(crate) fn delay_exit<T>(work: impl FnOnce() -> T) -> T {
    let _delay = EXITING.lock();
    work()
}

/// Work to do before the second signal ends the process.
type BeforeExit = Box<dyn FnOnce() + Send>;

impl Interrupt {
    /// Starts listening. The first signal prints a line on standard error, unless `silent`: there may be a log.
    pub(crate) fn listen(silent: bool) -> io::Result<Self> {
        let mut interrupts = signal(SignalKind::interrupt())?;
        let mut terminations = signal(SignalKind::terminate())?;
        let (sender, received) = watch::channel(None);
        let interrupt = Self {
            received,
            before_exit: Arc::default(),
            ignores_ctrl_c: Arc::default(),
        };
        let (before_exit, ignores_ctrl_c) = (
            Arc::clone(&interrupt.before_exit),
            Arc::clone(&interrupt.ignores_ctrl_c),
        );
        tokio::spawn(async move {
            let mut next = async || {
                loop {
                    tokio::select! {
                        _ = interrupts.recv() => if !ignores_ctrl_c.load(Ordering::Relaxed) {
                            break Signal::INT;
                        },
                        _ = terminations.recv() => break Signal::TERM,
                    }
                }
            };
            sender.send_replace(Some(next().await));
            if !silent {
                eprintln!("stopping; press Ctrl-C again to exit immediately");
            }
            next().await;
            let _exiting = EXITING.lock();
            if let Some(work) = before_exit.lock().take() {
                work();
            }
            std::process::exit(Exit::Interrupted.code().into());
        });
        Ok(interrupt)
    }

    /// Returns `true` after the first signal.
    pub(crate) fn is_set(&self) -> bool {
        self.received.borrow().is_some()
    }

    /// Waits for the first signal.
    pub(crate) async fn wait(&mut self) -> Signal {
        // The sender lives as long as the process, as it waits for the second signal.
        let received = self.received.wait_for(Option::is_some).await;
        received.ok().and_then(|signal| *signal).unwrap_or(Signal::TERM)
    }

    /// A token that the first signal cancels.
    pub(crate) fn token(&self) -> CancellationToken {
        let token = CancellationToken::new();
        let (cancelled, mut interrupt) = (token.clone(), self.clone());
        tokio::spawn(async move {
            interrupt.wait().await;
            cancelled.cancel();
        });
        token
    }

    /// Ignores Ctrl-C from now on. The terminal also sends it to a command that this program runs, which answers it.
    pub(crate) fn ignore_ctrl_c(&self) {
        self.ignores_ctrl_c.store(true, Ordering::Relaxed);
    }

    /// Sets the work to do when the second signal ends the process.
    pub(crate) fn before_exit(&self, work: impl FnOnce() + Send + 'static) {
        *self.before_exit.lock() = Some(Box::new(work));
    }
}
