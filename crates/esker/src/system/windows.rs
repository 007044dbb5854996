//! The calls of Windows.

use std::{
    ffi::OsStr,
    fs::{File, Metadata},
    future::pending,
    io,
    panic::resume_unwind,
    path::Path,
    process::Command,
    thread,
};

use esker_external::internal::Signal;
use tokio::signal::windows::{self, CtrlBreak, CtrlC, CtrlClose, CtrlShutdown};

use super::FileStatus;

/// A file that is always empty.
pub(crate) const NULL_DEVICE: &str = "NUL";

/// Runs the program's main function, with the stack that it would have on Linux.
pub(crate) fn run_main<T: Send + 'static>(main: fn() -> T) -> T {
    match thread::Builder::new().stack_size(8 << 20).spawn(main) {
        Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
        Err(_) => main(),
    }
}

/// Ctrl-C, Ctrl-Break, a closed console and a shutdown.
pub(crate) struct StopSignals(CtrlC, CtrlBreak, CtrlClose, CtrlShutdown);

impl StopSignals {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self(
            windows::ctrl_c()?,
            windows::ctrl_break()?,
            windows::ctrl_close()?,
            windows::ctrl_shutdown()?,
        ))
    }

    pub(crate) async fn recv(&mut self) -> Signal {
        tokio::select! {
            _ = self.0.recv() => Signal::Interrupt,
            _ = self.1.recv() => Signal::Terminate,
            _ = self.2.recv() => Signal::Terminate,
            _ = self.3.recv() => Signal::Terminate,
        }
    }
}

/// SIGHUP, which never arrives.
pub(crate) struct Hangups;

impl Hangups {
    #[expect(clippy::unnecessary_wraps, reason = "it can fail on Unix")]
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self)
    }

    pub(crate) async fn recv(&mut self) -> Option<()> {
        pending().await
    }

    pub(crate) fn are_ignored() -> bool {
        true
    }
}

/// Sockets count against no limit of open files.
pub(crate) fn raise_file_limit() {}

pub(crate) fn room_for_connections() -> u64 {
    u64::MAX
}

pub(crate) fn file_status(_file: &Metadata) -> FileStatus {
    FileStatus::default()
}

/// A file inherits the access rights of its folder.
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Unix")]
pub(crate) fn set_mode(_file: &File, _mode: u32) -> io::Result<()> {
    Ok(())
}

/// The folder inherits the access rights of its parent.
pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(path)
}

pub(crate) fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_else(|_| "localhost".to_owned())
}

/// The package and its service do not exist here, and so neither do the two calls below.
pub(crate) fn is_root() -> bool {
    false
}

pub(crate) fn exec(_command: &mut Command) -> io::Error {
    io::ErrorKind::Unsupported.into()
}

pub(crate) fn chown(_folder: &Path, _name: &OsStr, _owner: (u32, u32)) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
