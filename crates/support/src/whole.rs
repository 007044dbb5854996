//! Writes files that are either whole and durable, or absent (RELAY-109).
//!
//! The content goes into a temporary file in the same folder, which is flushed and then renamed. Pipes and devices are
//! written directly. An existing file that cannot be renamed over, such as a mounted one, is overwritten at the end.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek as _},
    path::{Path, PathBuf},
};

use crate::files;
use tempfile::{Builder, NamedTempFile};

/// A file that gets its name when it is [finished](Self::finish). Dropping it leaves nothing, and an older file
/// stays as it is.
pub struct WholeFile {
    /// `None` for a pipe or a device, which is written directly.
    unfinished: Option<NamedTempFile>,
    path: PathBuf,
    overwrite: bool,
}

impl WholeFile {
    /// Begins a file that only its owner can read, or one with the permissions of the file that it replaces.
    /// Returns the handle to write to.
    pub fn create(path: &Path, overwrite: bool) -> io::Result<(Self, File)> {
        let present = fs::metadata(path).ok();
        let is_file = present.as_ref().is_some_and(fs::Metadata::is_file);
        // Resolving symbolic links makes the rename replace the file, and not a link to it.
        let path = if is_file {
            path.canonicalize()?
        } else {
            std::path::absolute(path)?
        };
        let whole = |unfinished| Self {
            unfinished,
            path: path.clone(),
            overwrite,
        };

        // A file that may not be written is not replaced either.
        let existing = present
            .as_ref()
            .map(|_| OpenOptions::new().write(true).open(&path))
            .transpose()?;
        if let Some(device) = existing.filter(|_| !is_file) {
            return Ok((whole(None), device));
        }

        let mut builder = Builder::new();
        builder.prefix(".esker-").suffix(".unfinished");
        let create = |path: &Path| {
            files::private(&mut OpenOptions::new())
                .read(true)
                .write(true)
                .create_new(true)
                .open(path)
        };
        let unfinished = match builder.make_in(path.parent().unwrap_or(&path), create) {
            // The folder is not writable, but the file is. `finish` will copy the content into it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && present.is_some() => {
                builder.tempfile()?
            }
            made => made?,
        };
        let file = unfinished.as_file().try_clone()?;
        Ok((whole(Some(unfinished)), file))
    }

    /// False for a pipe or a device, which gets what is written at once.
    pub(crate) fn is_atomic(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Flushes the file, and gives it its name.
    pub fn finish(self) -> io::Result<()> {
        let Some(unfinished) = self.unfinished else {
            return Ok(());
        };

        let present = fs::metadata(&self.path).ok().filter(|_| self.overwrite);
        if let Some(present) = &present {
            copy_access(unfinished.as_file(), present)?;
        }
        unfinished.as_file().sync_all()?;

        let named = if self.overwrite {
            unfinished.persist(&self.path)
        } else {
            unfinished.persist_noclobber(&self.path)
        };
        match named {
            Ok(_) => flush_name(&self.path),
            // The file is a mount point, or its folder is not writable.
            Err(mut failed) if present.is_some() => {
                let mut file = File::create(&self.path)?;
                failed.file.rewind()?;
                io::copy(&mut failed.file, &mut file)?;
                file.sync_all()
            }
            Err(failed) => Err(failed.error),
        }
    }
}

/// Makes the name of a new or renamed file durable.
pub fn flush_name(path: &Path) -> io::Result<()> {
    files::flush_name(path)
}

/// Gives a file the permissions of another, and its owner if this user may.
pub fn copy_access(file: &File, other: &fs::Metadata) -> io::Result<()> {
    files::copy_access(file, other)
}
