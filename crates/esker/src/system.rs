//! Everything that depends on the operating system. `--cfg esker_portable` makes Linux use the code for macOS.
//!
//! Each function has one version for each platform, and the re-exports below select it: from `linux` or `portable`,
//! and from `unix` or `windows`.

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

pub(crate) use esker_jobs::system::{Hangups, IS_LINUX};
pub(crate) use esker_support::files::{FileStatus, file_status};

#[cfg(not(all(target_os = "linux", not(esker_portable))))]
pub(crate) use self::portable::*;
#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;
#[cfg(all(target_os = "linux", not(esker_portable)))]
pub(crate) use self::{linux::*, preload::preload};

/// The files that a relay may open beside its connections: readers of the store, and temporary files.
pub(crate) const RESERVED_FILES: u64 = 32;

/// A state of the process, as it is reported to systemd.
#[derive(Clone, Copy)]
#[allow(dead_code, reason = "only Linux has systemd")]
pub(crate) enum ServiceState<'a> {
    /// It needs more time to start, for this reason.
    Starting(&'a str),
    /// The reason for the delay has passed, which clears the status text. The relay may not be ready yet.
    Started,
    /// The relay accepts connections.
    Ready,
    /// The relay is shutting down.
    Stopping,
}
