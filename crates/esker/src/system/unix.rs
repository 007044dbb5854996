//! The calls that Linux and macOS share.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
};

use rustix::{
    fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid, chownat, fstat, open, statat},
    process::{Resource, Rlimit, getrlimit, setrlimit},
};

use super::RESERVED_FILES;

/// A file that is always empty.
pub(crate) const NULL_DEVICE: &str = "/dev/null";

/// Raises the limit of open files as far as the system allows.
pub(crate) fn raise_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // macOS reports no maximum, but can refuse more than its kernel allows. So try ever lower limits, until one is
    // accepted or already in force.
    for wanted in [maximum.unwrap_or(1 << 20), 61_440, 24_576, 10_240] {
        let raised = Rlimit {
            current: Some(wanted),
            maximum,
        };
        if current.is_none_or(|current| current >= wanted) || setrlimit(Resource::Nofile, raised).is_ok() {
            break;
        }
    }
}

/// The number of connections that the limit of open files leaves room for. It subtracts the files that are open now,
/// and `RESERVED_FILES` for the store's readers and temporary files.
pub(crate) fn room_for_connections() -> u64 {
    let open = fs::read_dir("/dev/fd").map_or(0, Iterator::count) as u64;
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(u64::MAX, |limit| limit.saturating_sub(open + RESERVED_FILES))
}

/// Gives a file exactly this mode, whatever the umask.
pub(crate) fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode))
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Replaces this process.
pub(crate) fn exec(command: &mut Command) -> io::Error {
    std::os::unix::process::CommandExt::exec(command)
}

/// Gives the entry `name` of `folder` to `user` and `group`, if root owns it. This lets a store's owner use the files
/// that a command has created there as root.
///
/// The new owner could plant links, so this follows none, and acts only in that user's own folders. It does not open the
/// file, as closing it would drop SQLite's locks.
pub(crate) fn chown(folder: &Path, name: &OsStr, (user, group): (u32, u32)) -> io::Result<()> {
    let folder = open(folder, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let found = statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    // Change only root's folders and regular files. A file with several hard links may be a system file that the user
    // has linked here.
    if found.st_uid != 0 || !(kind.is_dir() || kind.is_file() && found.st_nlink == 1) {
        return Ok(());
    }

    if fstat(&folder)?.st_uid != user {
        return Err(io::Error::other(
            "it belongs to root, and is not in that user's folder",
        ));
    }

    let user = Some(Uid::from_raw(user));
    let group = Some(Gid::from_raw(group));
    Ok(chownat(&folder, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?)
}
