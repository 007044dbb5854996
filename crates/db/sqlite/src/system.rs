//! Everything that depends on the operating system. With `--cfg esker_portable`, a Linux build uses the portable code
//! of macOS.

pub(crate) mod file_changes;
#[cfg(all(target_os = "linux", not(esker_portable)))]
mod linux;
pub(crate) mod lock_holders;
#[cfg(all(unix, any(not(target_os = "linux"), esker_portable)))]
mod posix;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::{fs, io, path::Path};

#[cfg(all(target_os = "linux", not(esker_portable)))]
pub(crate) use self::linux::*;
#[cfg(all(unix, any(not(target_os = "linux"), esker_portable)))]
pub(crate) use self::posix::*;
#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;

/// The state of a file system.
#[derive(Debug, Clone, Copy)]
pub struct Disk {
    /// Its size in bytes, or 0 if it does not report one.
    pub total: u64,
    /// The bytes that this user can still write.
    pub free: u64,
    pub(crate) is_read_only: bool,
}

/// The requested access to a file or folder.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    ReadWrite,
}

/// The device and the inode of a file. Both are 0 on Windows, where nobody can remove or replace a file that SQLite has open.
pub(crate) fn file_id(file: &fs::Metadata) -> (u64, u64) {
    let status = esker_support::files::file_status(file);
    (status.device, status.inode)
}

/// The numbers that distinguish a file from a later one at the same path, and its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identity {
    /// As from [`file_id`].
    pub(crate) id: (u64, u64),
    pub(crate) size: u64,
}

/// Reads the identity of the file at this path.
pub(crate) fn identity(path: &Path) -> io::Result<Identity> {
    #[cfg(all(target_os = "linux", not(esker_portable)))]
    if let Some(found) = identity_without_times(path) {
        return Ok(found);
    }

    let found = fs::metadata(path)?;
    Ok(Identity {
        id: file_id(&found),
        size: found.len(),
    })
}

/// Renames a file, and fails with `AlreadyExists` instead of replacing another.
pub(crate) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match rename_exclusively(from, to) {
        Ok(()) => Ok(()),
        Err(_) if to.symlink_metadata().is_ok() => Err(io::ErrorKind::AlreadyExists.into()),
        // Not every file system can check and rename in one step.
        Err(_) => fs::rename(from, to),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn db_01_the_identity_of_a_file_agrees_with_its_metadata() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        assert_eq!(identity(&path).unwrap_err().kind(), io::ErrorKind::NotFound);

        fs::write(&path, "seven b").unwrap();
        let id = file_id(&fs::metadata(&path).unwrap());
        assert_eq!(identity(&path).unwrap(), Identity { id, size: 7 });
    }

    #[test]
    fn db_06_neither_a_rename_nor_a_new_file_replaces_another() {
        let folder = tempfile::tempdir().unwrap();
        let [old, new, free] = ["old", "new", "free"].map(|name| folder.path().join(name));
        fs::write(&old, "kept").unwrap();
        create_private(&new).unwrap();
        for refused in [create_private(&old), rename_new(&new, &old)] {
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        }
        rename_new(&old, &free).unwrap();
        flush_name(&free).unwrap();
        assert_eq!(fs::read(&free).unwrap(), b"kept");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 2);
    }
}
