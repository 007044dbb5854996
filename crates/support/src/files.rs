//! Calls on files and folders. Most of them differ between operating systems.

use std::{
    fs::{DirBuilder, File, Metadata, OpenOptions},
    io,
    path::Path,
};

/// Makes a new file readable by its owner alone. On Windows, it inherits the access rights of its folder.
pub fn private(options: &mut OpenOptions) -> &mut OpenOptions {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    options
}

/// Gives a file the permissions of another, and its owner if this user may.
pub fn copy_access(file: &File, other: &Metadata) -> io::Result<()> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt as _, fchown};
        // A user who may not change the owner may still be allowed to change the group. If both fail, the file
        // keeps its own.
        let _ = fchown(file, Some(other.uid()), Some(other.gid()))
            .or_else(|_| fchown(file, None, Some(other.gid())));
    }
    file.set_permissions(other.permissions())
}

/// Makes the changes of a folder's entries durable. Windows, some file systems and folders that cannot be
/// listed have no such flush.
pub fn flush_folder(folder: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(folder).and_then(|folder| folder.sync_all()) {
        Err(error)
            if cfg!(windows) || matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) =>
        {
            Ok(())
        }
        flushed => flushed,
    }
}

/// Makes the name of a new or renamed file durable.
pub fn flush_name(path: &Path) -> io::Result<()> {
    flush_folder(std::path::absolute(path)?.parent().unwrap_or(path))
}

/// Durably creates a folder that only its owner can enter, unless it exists. On Windows, it inherits its
/// parent's access rights.
pub fn create_private_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(folder)?;
    flush_name(folder)
}

/// Turns the error for a file that does not exist into `None`.
pub fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The identity, owner and permissions of a file. All are 0 on Windows.
#[derive(Default)]
pub struct FileStatus {
    pub device: u64,
    pub inode: u64,
    pub user: u32,
    pub group: u32,
    pub mode: u32,
}

/// Reads the status of a file from its metadata.
#[cfg(unix)]
pub fn file_status(file: &Metadata) -> FileStatus {
    use std::os::unix::fs::MetadataExt as _;
    FileStatus {
        device: file.dev(),
        inode: file.ino(),
        user: file.uid(),
        group: file.gid(),
        mode: file.mode(),
    }
}

#[cfg(windows)]
pub fn file_status(_file: &Metadata) -> FileStatus {
    FileStatus::default()
}
