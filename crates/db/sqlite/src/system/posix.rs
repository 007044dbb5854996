//! macOS's replacements for the calls that only Linux has.

use std::{
    fs::{self, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use super::rename_exclusively;

/// Creates an empty file for its owner alone, and fails if it exists (DB-04).
///
/// The file gets its name after it is closed. Closing it later would drop the locks of a connection that
/// another thread has just opened.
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
        // A plain rename could replace a store that another process has just created.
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

/// Checks only that the path exists.
#[cfg(not(target_vendor = "apple"))]
pub(crate) fn network_file_system(path: &Path) -> io::Result<Option<&'static str>> {
    fs::metadata(path).map(|_| None)
}
