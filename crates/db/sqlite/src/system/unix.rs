//! The calls that Linux and macOS share.
//!
//! SQLite uses POSIX locks. A process loses all of its locks on a file when it closes any descriptor of that file.

pub(crate) use std::fs::canonicalize;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    mem::ManuallyDrop,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::{Mutex, PoisonError},
};

pub(crate) use esker_support::files::{copy_access as share_access, flush_name};
use rustix::fs::{Access as Mode, CWD, RenameFlags, StatVfsMountFlags, access, renameat_with, statvfs};

use super::{Access, Disk, file_id};

/// The file system that has this path. Fails if the path does not exist.
pub fn disk(path: &Path) -> io::Result<Disk> {
    let found = statvfs(path)?;
    Ok(Disk {
        total: found.f_blocks.saturating_mul(found.f_frsize),
        free: found.f_bavail.saturating_mul(found.f_frsize),
        is_read_only: found.f_flag.contains(StatVfsMountFlags::RDONLY),
    })
}

pub(crate) fn has_access(path: &Path, wanted: Access) -> bool {
    let mode = match wanted {
        Access::Read => Mode::READ_OK,
        Access::Write => Mode::WRITE_OK,
        Access::ReadWrite => Mode::READ_OK | Mode::WRITE_OK,
    };
    access(path, mode).is_ok()
}

/// Renames a file atomically, and fails if `to` exists.
pub(super) fn rename_exclusively(from: &Path, to: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
}

/// Opens a file only to flush it. On macOS, the standard library flushes with `F_FULLFSYNC`.
pub(crate) fn open_for_flush(file: &Path) -> io::Result<File> {
    File::open(file)
}

/// Reads the first bytes of a database file. Closing the descriptor would drop SQLite's locks, so the process keeps
/// one for each file.
pub(crate) fn read_header(database: &Path, header: &mut [u8]) -> io::Result<()> {
    static KEPT: Mutex<BTreeMap<(u64, u64), ManuallyDrop<File>>> = Mutex::new(BTreeMap::new());
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(file) = kept.get(&file_id(&fs::metadata(database)?)) {
        return file.read_exact_at(header, 0);
    }

    let file = keep_open(File::open(database)?);
    let read = file.read_exact_at(header, 0);
    kept.insert(file_id(&file.metadata()?), file);
    read
}

/// Wraps a descriptor of a database file or its `-shm`, which must never be closed: that would drop SQLite's locks.
pub(crate) fn keep_open(file: File) -> ManuallyDrop<File> {
    ManuallyDrop::new(file)
}
