//! Signals and the main thread on Linux and macOS.
//!
//! `windows.rs` has the same interface, and `lib.rs` selects one of the two as the module `system`.

use std::{fs, io, process::Command};

use esker_external::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

/// Whether Linux-only features are available. Tests set `esker_portable` to run the code paths of macOS on Linux.
pub const IS_LINUX: bool = cfg!(all(target_os = "linux", not(esker_portable)));

/// Runs the program's main function. Only the Windows version does more, because it needs a larger stack.
pub fn run_main<T>(main: fn() -> T) -> T {
    main()
}

/// SIGINT and SIGTERM.
pub struct StopSignals {
    interrupts: unix::Signal,
    terminations: unix::Signal,
}

impl StopSignals {
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupts: signal(SignalKind::interrupt())?,
            terminations: signal(SignalKind::terminate())?,
        })
    }

    pub async fn recv(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupts.recv() => Signal::Interrupt,
            _ = self.terminations.recv() => Signal::Terminate,
        }
    }
}

/// SIGHUP.
pub struct Hangups(unix::Signal);

impl Hangups {
    pub fn listen() -> io::Result<Self> {
        signal(SignalKind::hangup()).map(Self)
    }

    pub async fn recv(&mut self) -> Option<()> {
        self.0.recv().await
    }

    /// Returns `true` under `nohup`, or if that cannot be known.
    pub fn are_ignored() -> bool {
        if !IS_LINUX {
            // A child inherits the ignored signals. So a shell that sends itself SIGHUP survives only if SIGHUP is
            // ignored.
            let probe = Command::new("sh").args(["-c", "kill -HUP $$"]).status();
            return probe.ok().is_none_or(|status| status.success());
        }

        // `SigIgn` is a mask of the ignored signals, and SIGHUP is its lowest bit.
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = |line: &str| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok();
        status
            .lines()
            .find_map(ignored)
            .is_none_or(|signals| signals & 1 == 1)
    }
}

pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
