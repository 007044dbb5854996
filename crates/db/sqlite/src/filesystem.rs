//! The check for network file systems, on which a write-ahead log is not safe (CX-09).

use std::path::Path;

use crate::{Error, system};

/// Refuses a file on a network file system. For a new file it checks the folder. Opens nothing.
pub(crate) fn check(file: &Path) -> Result<(), Error> {
    let existing = existing(file);
    match system::network_file_system(existing).map_err(|e| Error::io(existing, e))? {
        Some(kind) => Err(Error::NetworkFileSystem {
            path: existing.to_owned(),
            kind,
        }),
        None => Ok(()),
    }
}

/// Returns `true` if the file, or the folder of a new file, is on a file system that is mounted for reading only.
pub(crate) fn is_read_only(file: &Path) -> bool {
    system::disk(existing(file)).is_ok_and(|disk| disk.is_read_only)
}

/// The file if it exists, and otherwise its folder.
fn existing(file: &Path) -> &Path {
    file.parent().filter(|_| !file.exists()).unwrap_or(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_09_a_missing_folder_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("missing").join("a.db");
        assert!(matches!(check(&file), Err(Error::Io { .. })));
        check(&folder.path().join("a.db")).unwrap();
    }
}
