//! The Windows versions of the calls in `unix.rs`. Most have nothing to do.

use std::{ffi::OsStr, fs::File, io, path::Path, process::Command};

/// A file that is always empty.
pub(crate) const NULL_DEVICE: &str = "NUL";

/// Sockets count against no limit of open files.
pub(crate) fn raise_file_limit() {}

pub(crate) fn room_for_connections() -> u64 {
    u64::MAX
}

/// A file inherits the access rights of its folder.
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Unix")]
pub(crate) fn set_mode(_file: &File, _mode: u32) -> io::Result<()> {
    Ok(())
}

/// Always `false`. Only root's commands call `exec` and `chown` for the packaged service, which Windows does not
/// have.
pub(crate) fn is_root() -> bool {
    false
}

pub(crate) fn exec(_command: &mut Command) -> io::Error {
    io::ErrorKind::Unsupported.into()
}

pub(crate) fn chown(_folder: &Path, _name: &OsStr, _owner: (u32, u32)) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
