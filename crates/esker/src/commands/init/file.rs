//! Writes the configuration file, and never loses an existing one (RELAY-71).
//!
//! [`WholeFile`] gives a file its name only when it is finished, so that nobody sees it half
//! written.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow};
use esker_support::whole::WholeFile;

use super::printable_path;
use crate::{exit::Usage, system};

/// The mode of a new file. The relay's systemd service runs as a dynamic user, so the file must be readable by all,
/// whatever the umask.
const MODE: u32 = 0o644;
/// The mode of a new file with a password.
const PRIVATE_MODE: u32 = 0o600;
/// The bits of a mode that apply to all users.
const OTHERS: u32 = 0o007;

/// Returns `true` if all users can read the file, or could read a new one without a password.
pub(super) fn is_public(path: &Path) -> bool {
    fs::metadata(path).map_or(MODE, |found| system::file_status(&found).mode) & OTHERS != 0
}

/// Returns `true` if there is a file to replace. It fails if that file cannot be replaced, before any question is asked.
pub(super) fn exists(path: &Path) -> anyhow::Result<bool> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Ok(found) if !found.is_file() => Err(Usage(format!(
            "{} is not a file; choose one with --config",
            printable_path(path)
        ))
        .into()),
        _ => open(path).map(|_| true),
    }
}

/// Writes a file that does not exist.
pub(super) fn create(path: &Path, text: &str, has_password: bool) -> anyhow::Result<()> {
    let mode = if has_password { PRIVATE_MODE } else { MODE };
    write_new(path, text.as_bytes(), mode).map_err(|error| unwritable(path, &error))
}

/// Copies a file, overwrites it, and returns the path of the copy. The file keeps its owner, permissions and symbolic links.
/// With a password, only its owner and its group keep their rights.
pub(super) fn replace(path: &Path, text: &str, has_password: bool) -> anyhow::Result<PathBuf> {
    let file = open(path)?;
    let mut mode = system::file_status(&file.metadata()?).mode;
    if has_password && mode & OTHERS != 0 {
        mode &= !OTHERS;
        system::set_mode(&file, mode).map_err(|error| unwritable(path, &error))?;
    }
    let backup = back_up(path, mode)?;
    let overwrite = true;
    WholeFile::create(path, overwrite)
        .and_then(|(whole, mut file)| file.write_all(text.as_bytes()).and_then(|()| whole.finish()))
        .with_context(|| {
            format!(
                "cannot write {}; restore it from {}",
                printable_path(path),
                printable_path(&backup)
            )
        })?;
    Ok(backup)
}

/// Opens an existing file for writing without truncating it, which proves that this user may change it.
fn open(path: &Path) -> anyhow::Result<File> {
    let file = OpenOptions::new().write(true).open(path);
    file.map_err(|error| unwritable(path, &error))
}

/// Copies a file to the first free name of `FILE.1.bak`, `FILE.2.bak` and so on.
fn back_up(path: &Path, mode: u32) -> anyhow::Result<PathBuf> {
    let content = fs::read(path)?;
    let mut number = 1;
    loop {
        let backup = path.with_added_extension(format!("{number}.bak"));
        match write_new(&backup, &content, mode) {
            Ok(()) => return Ok(backup),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(unwritable(&backup, &error)),
        }
    }
}

/// Writes a file with exactly this mode. Fails if anything has that name, even a broken link.
fn write_new(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let overwrite = false;
    let (whole, mut file) = WholeFile::create(path, overwrite)?;
    system::set_mode(&file, mode)?;
    file.write_all(content)?;
    whole.finish()
}

fn unwritable(path: &Path, error: &io::Error) -> anyhow::Error {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => "; use sudo, or choose another file with --config",
        _ => "",
    };
    anyhow!("cannot write {}: {error}{remedy}", printable_path(path))
}
