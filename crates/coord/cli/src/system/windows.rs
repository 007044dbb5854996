//! Signals and the main thread on Windows.
//!
//! `unix.rs` has the same interface, and `lib.rs` selects one of the two as the module `system`.

use std::{future::pending, io, panic::resume_unwind, thread};

use esker_external::Signal;
use tokio::signal::windows::{self, CtrlBreak, CtrlC, CtrlClose, CtrlShutdown};

pub const IS_LINUX: bool = false;

/// Runs the program's main function, with the stack that it would have on Linux.
pub fn run_main<T: Send + 'static>(main: fn() -> T) -> T {
    match thread::Builder::new().stack_size(8 << 20).spawn(main) {
        Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
        Err(_) => main(),
    }
}

/// Ctrl-C, Ctrl-Break, a closed console and a shutdown.
pub struct StopSignals(CtrlC, CtrlBreak, CtrlClose, CtrlShutdown);

impl StopSignals {
    pub fn listen() -> io::Result<Self> {
        Ok(Self(
            windows::ctrl_c()?,
            windows::ctrl_break()?,
            windows::ctrl_close()?,
            windows::ctrl_shutdown()?,
        ))
    }

    pub async fn recv(&mut self) -> Signal {
        tokio::select! {
            _ = self.0.recv() => Signal::Interrupt,
            _ = self.1.recv() => Signal::Terminate,
            _ = self.2.recv() => Signal::Terminate,
            _ = self.3.recv() => Signal::Terminate,
        }
    }
}

/// A stand-in for the listener of SIGHUP, which Windows does not have.
pub struct Hangups;

impl Hangups {
    pub fn listen() -> io::Result<Self> {
        Ok(Self)
    }

    pub async fn recv(&mut self) -> Option<()> {
        pending().await
    }

    /// Returns `true`, so that callers do not wait for the signal.
    pub fn are_ignored() -> bool {
        true
    }
}

pub fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_else(|_| "localhost".to_owned())
}
