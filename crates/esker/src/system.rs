//! Everything that depends on the operating system. `--cfg esker_portable` makes Linux take the paths of macOS.

#[cfg(all(target_os = "linux", not(esker_portable)))]
mod linux;
#[cfg(not(all(target_os = "linux", not(esker_portable))))]
mod portable;
#[cfg(all(target_os = "linux", not(esker_portable)))]
mod preload;
pub(crate) mod process;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(not(all(target_os = "linux", not(esker_portable))))]
pub(crate) use self::portable::*;
#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;
#[cfg(all(target_os = "linux", not(esker_portable)))]
pub(crate) use self::{linux::*, preload::preload};

/// Whether Linux-only features are available.
pub(crate) const IS_LINUX: bool = cfg!(all(target_os = "linux", not(esker_portable)));

/// The files that a relay may open beside its connections: readers of the store, and temporary files.
pub(crate) const RESERVED_FILES: u64 = 32;

/// The identity, owner and permissions of a file. All are 0 on Windows.
#[derive(Default)]
pub(crate) struct FileStatus {
    pub(crate) device: u64,
    pub(crate) inode: u64,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
}

/// A state of the process.
#[derive(Clone, Copy)]
#[allow(dead_code, reason = "only Linux has systemd")]
pub(crate) enum ServiceState<'a> {
    /// It needs more time to start, for this reason.
    Starting(&'a str),
    /// The reason has passed.
    Started,
    Ready,
    Stopping,
}

/// A closed terminal does not reach the programs, which have groups of their own. Under `nohup`, the worker goes on.
pub(crate) fn stop_at_hangup(stop: esker_coord::CancellationToken) -> std::io::Result<()> {
    if !Hangups::are_ignored() {
        let mut hangups = Hangups::listen()?;
        tokio::spawn(async move {
            hangups.recv().await;
            stop.cancel();
        });
    }
    Ok(())
}
