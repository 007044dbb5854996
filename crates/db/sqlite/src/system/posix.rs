//! Portable replacements for the functions of `linux.rs`. They are used on macOS and other Unix systems.

use std::{
    fs::{self, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use super::rename_exclusively;

/// Creates an empty file for its owner alone, and fails if it exists (DB-04).
///
/// The file is created under a temporary name, closed, and then renamed. Closing it under its final name would drop the
/// POSIX locks of a SQLite connection that another thread has just opened.
pub(crate) fn create_private(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }

    let create = |path: &Path| {
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)
            .map(drop)
    };

    let draft = path.with_file_name(format!(".esker-{:016x}", fastrand::u64(..)));
    create(&draft)?;
    rename_exclusively(&draft, path).or_else(|_| {
        fs::remove_file(&draft)?;
        // The file exists by now, or the file system has no exclusive rename. A plain rename could replace a store that
        // another process has just created, so create the file directly.
        create(path)
    })
}

/// The name of the network file system that has this path, or `None` for a local one.
#[cfg(target_vendor = "apple")]
pub(crate) fn network_file_system(path: &Path) -> io::Result<Option<&'static str>> {
    let name = rustix::fs::statfs(path)?.f_fstypename.map(i8::cast_unsigned);
    Ok(match name.split(|byte| *byte == 0).next() {
        Some(b"nfs") => Some("NFS"),
        Some(b"smbfs") => Some("SMB"),
        Some(b"afpfs") => Some("AFP"),
        Some(b"webdav") => Some("WebDAV"),
        _ => None,
    })
}

/// Reports every existing path as local, because network file systems are not detected on these systems.
#[cfg(not(target_vendor = "apple"))]
pub(crate) fn network_file_system(path: &Path) -> io::Result<Option<&'static str>> {
    fs::metadata(path).map(|_| None)
}
