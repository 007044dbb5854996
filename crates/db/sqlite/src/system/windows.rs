//! The calls of Windows. Its locks belong to a handle, so closing another handle of the file drops none.

use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, Read as _},
    path::{Component, Path, Prefix},
};

pub(crate) use dunce::canonicalize;

use super::{Access, Disk};

/// The file system that has this path. Fails if the path does not exist.
pub fn disk(path: &Path) -> io::Result<Disk> {
    fs::metadata(path)?;
    let found = fs4::statvfs(path)?;
    Ok(Disk {
        total: found.total_space(),
        free: found.available_space(),
        is_read_only: false,
    })
}

/// Returns `true` if the file can be opened with this access. A folder always counts as accessible, because only
/// creating a file in it would tell.
pub(crate) fn has_access(path: &Path, wanted: Access) -> bool {
    let mut options = OpenOptions::new();
    options
        .read(wanted != Access::Write)
        .write(wanted != Access::Read);
    path.is_dir() || options.open(path).is_ok()
}

/// Creates an empty file, and fails if it exists. It inherits the access rights of its folder (DB-04).
pub(crate) fn create_private(path: &Path) -> io::Result<()> {
    File::create_new(path).map(drop)
}

/// The name of the network file system that has this path, or `None` for a local one.
pub(crate) fn network_file_system(path: &Path) -> io::Result<Option<&'static str>> {
    // A mapped drive resolves to its share.
    let real = fs::canonicalize(path).or_else(|_| fs::metadata(path).map(|_| path.to_owned()))?;
    let Some(Component::Prefix(prefix)) = real.components().next() else {
        return Ok(None);
    };
    Ok(matches!(prefix.kind(), Prefix::UNC(..) | Prefix::VerbatimUNC(..)).then_some("SMB"))
}

/// Renames a file, and fails if `to` exists. Unlike a rename, a hard link never replaces a file.
pub(super) fn rename_exclusively(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to)?;
    // The new name exists, so it is no failure if a virus scanner prevents the removal of the old one.
    let _ = fs::remove_file(from);
    Ok(())
}

/// Opens a file only to flush it. `FlushFileBuffers` needs write access.
pub(crate) fn open_for_flush(file: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).open(file)
}

/// Reads the first bytes of a database file.
pub(crate) fn read_header(database: &Path, header: &mut [u8]) -> io::Result<()> {
    File::open(database)?.read_exact(header)
}

/// Returns the handle as it is, because closing it drops no lock of another handle.
pub(crate) fn keep_open(file: File) -> File {
    file
}

/// On Unix, this gives `_file` the access rights of another file. On Windows it does nothing, because a new file
/// inherits the access rights of its folder.
#[expect(clippy::unnecessary_wraps, reason = "it can fail on other systems")]
pub(crate) fn share_access(_file: &File, _other: &Metadata) -> io::Result<()> {
    Ok(())
}

/// Makes the name of a new or renamed file durable. A flush includes the file's metadata.
pub(crate) fn flush_name(file: &Path) -> io::Result<()> {
    open_for_flush(file)?.sync_all()
}
