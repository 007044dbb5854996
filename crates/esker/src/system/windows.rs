//! The Windows versions of the calls in `unix.rs`. Most have nothing to do.

use std::{ffi::OsStr, fs::File, io, path::Path, process::Command};

/// A file that is always empty.
pub(crate) const NULL_DEVICE: &str = "NUL";

/// Does nothing, because sockets count against no limit of open files on Windows.
pub(crate) fn raise_file_limit() {}

/// The number of connections that the limit of open files leaves room for, which is unlimited.
pub(crate) fn room_for_connections() -> u64 {
    u64::MAX
}

/// Does nothing, because a file inherits the access rights of its folder.
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Unix")]
pub(crate) fn set_mode(_file: &File, _mode: u32) -> io::Result<()> {
    Ok(())
}

/// Always `false`, so `exec` and `chown` are never called: only commands that run as root need them.
pub(crate) fn is_root() -> bool {
    false
}

/// Fails. On Unix, it replaces this process with the command.
pub(crate) fn exec(_command: &mut Command) -> io::Error {
    io::ErrorKind::Unsupported.into()
}

/// Fails. On Unix, it changes the owner of a file.
pub(crate) fn chown(_folder: &Path, _name: &OsStr, _owner: (u32, u32)) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
