//! Compares the files' records with each other, and with the storage (RELAY-148).
//!
//! The check reads each file's record once, and reports three kinds of problems:
//!
//! - A file is *lost* if its bytes are missing or damaged. `--set-aside` *gives it up*, by removing its record.
//! - Bytes are *stray* if the store does not know them. `--set-aside` moves them into a subfolder.
//! - A record is unreadable, or an owner's list or the usage differs from the files (`records.rs`).
//!
//! The relay may run during the check, so each step allows for concurrent uploads and deletions.

mod records;

use std::{fs, io, path::Path};

use esker_nostr::hex;
use futures_util::TryStreamExt as _;
use sha2::{Digest as _, Sha256};

use self::records::{DerivedRecords, check_records};
use super::{
    Storage,
    catalog::{self, CatalogEdit, FILES, File, Records, UNREFERENCED, USAGE, Unreferenced},
    storage::is_name,
};
use crate::{
    http::html::counted,
    node::{Node, Problem},
    services::ServiceError,
};

/// The subfolder into which `--set-aside` moves the bytes that no file refers to.
const UNLISTED: &str = "unlisted";

/// What is wrong with a file's bytes. The text stands between the names of the file and of the storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum FileFault {
    #[error("is missing from")]
    Missing,
    #[error("is damaged in")]
    Damaged,
}

/// Options for checking files.
#[derive(Debug, Clone, Copy)]
pub struct FileCheck {
    /// Reads each file, instead of only its size.
    pub reads: bool,
    /// Rebuilds the state derived from the file records.
    pub repairs: bool,
    /// Gives up the files whose bytes or records are lost.
    pub sets_aside: bool,
}

/// A file whose bytes are missing or damaged.
struct LostFile {
    hash: String,
    /// The name of its bytes in the storage.
    name: String,
    fault: FileFault,
}

type Result<T> = std::result::Result<T, ServiceError>;

/// Returns the number of files, and the problems. Without a storage, it checks only the records.
pub(crate) async fn check(
    node: &Node,
    storage: Option<&Storage>,
    options: FileCheck,
) -> Result<(u64, Vec<Problem>)> {
    let blob = async |name: &str| node.store.log().state_of(name.to_owned()).await;
    let folder = match storage {
        Some(Storage::Folder(folder)) => Some(&*folder.path),
        _ => None,
    };

    // `stray` begins as all bytes in the folder, and the known ones are removed from it below. A bucket is not listed.
    // The folder is listed before the records are read. So the bytes of an upload that ends meanwhile are found either as
    // unreferenced or in their file's record.
    let mut stray = folder.map(names_in).transpose()?.unwrap_or_default();
    let unreferenced_before = blob(UNREFERENCED).await?;
    let usage_before = blob(USAGE).await?;

    let (expected, lost) = scan_files(node, storage, options).await?;
    let mut problems = check_records(node, &expected, usage_before, options).await?;

    // Bytes are stray if no file has them, and they were unreferenced neither before nor after the scan.
    for unreferenced in [unreferenced_before, blob(UNREFERENCED).await?]
        .into_iter()
        .flatten()
    {
        let unreferenced: Unreferenced = serde_json::from_slice(&unreferenced).unwrap_or_default();
        stray.retain(|name| !unreferenced.contains_key(name));
    }
    stray.retain(|name| !expected.names.contains(name));
    problems.extend(
        folder
            .map(|folder| check_stray(folder, stray, options.sets_aside))
            .transpose()?
            .flatten(),
    );

    if let Some(storage) = storage {
        problems.extend(check_lost(node, storage, lost, expected.usage.files, options).await?);
    }
    Ok((expected.usage.files, problems))
}

/// Reads each file's record, and compares it with its bytes if there is a storage.
async fn scan_files(
    node: &Node,
    storage: Option<&Storage>,
    options: FileCheck,
) -> Result<(DerivedRecords, Vec<LostFile>)> {
    let mut expected = DerivedRecords::default();
    let mut lost = Vec::new();
    let mut records = Records::new(&*node.store, FILES);
    while let Some(page) = records.next().await? {
        for (name, record) in page {
            let hash = &name[FILES.len()..];
            let Ok(file) = serde_json::from_slice::<File>(&record) else {
                expected.damaged.push(name);
                continue;
            };
            if let Some(storage) = storage
                && let Some(fault) = fault_of(storage, hash, &file, options.reads).await.transpose()
                // Neither a fault nor an error counts for a file that was deleted meanwhile.
                && catalog::is_current(node, hash, &file).await?
            {
                let fault = fault.map_err(|error| {
                    let text = format!("cannot read the file {hash} in {storage}: {error}");
                    io::Error::new(error.kind(), text)
                })?;
                lost.push(LostFile {
                    hash: hash.to_owned(),
                    name: file.name.clone(),
                    fault,
                });
            }
            expected.add(hash, file);
        }
    }
    Ok((expected, lost))
}

/// Reports the lost files, and gives them up if asked to. Whatever is left of their bytes is kept. `files` counts all files.
async fn check_lost(
    node: &Node,
    storage: &Storage,
    lost: Vec<LostFile>,
    files: u64,
    options: FileCheck,
) -> Result<Vec<Problem>> {
    let missing = lost
        .iter()
        .filter(|lost| lost.fault == FileFault::Missing)
        .count() as u64;
    // If every file is missing, the folder or bucket is probably the wrong one, so nothing is given up.
    if options.sets_aside && missing > 0 && missing == files {
        return Ok(vec![Problem::unrepaired(format!(
            "no file was given up, because all are missing from {storage}; check the mount and the configuration. If they cannot be recovered, upload a new file and run this again"
        ))]);
    }

    let mut problems = Vec::new();
    for LostFile { hash, name, fault } in lost {
        let remedy = match storage {
            _ if options.sets_aside => "it was given up".into(),
            Storage::Folder(_) => format!(
                "bring `{name}` back with `esker restore --merge BACKUP`, or give it up with --set-aside"
            ),
            Storage::Bucket(_) => {
                format!("copy `{name}` there from a backup, or give it up with --set-aside")
            }
        };
        if options.sets_aside {
            let mut edit = CatalogEdit::begin(node).await?;
            // It may have been deleted or uploaded anew during the check.
            if edit.file(&hash).await?.is_none_or(|now| now.name != name) {
                continue;
            }

            // The file was only lost, so it gets no tombstone, and the relay must not remove its bytes.
            edit.leaves_tombstones = false;
            edit.disown(&hash, |_| true).await?;
            edit.unreferenced.remove(&name);
            edit.commit().await?;
            if let Storage::Folder(folder) = storage
                && fault != FileFault::Missing
            {
                set_aside(&folder.path, &name)?;
            }
        }

        problems.push(Problem {
            text: format!("the file {hash} {fault} {storage}; {remedy}"),
            is_repaired: options.sets_aside,
            is_derived: false,
        });
    }
    Ok(problems)
}

/// Moves bytes into the subfolder `UNLISTED`.
fn set_aside(folder: &Path, name: &str) -> io::Result<()> {
    let aside = folder.join(UNLISTED);
    fs::create_dir_all(&aside)?;
    fs::rename(folder.join(name), aside.join(name))
}

/// Compares a file's bytes with its record: their size, and with `reads` also their hash.
async fn fault_of(storage: &Storage, hash: &str, file: &File, reads: bool) -> io::Result<Option<FileFault>> {
    let Some(size) = storage.size(&file.name).await? else {
        return Ok(Some(FileFault::Missing));
    };
    let mut is_intact = size == file.size;
    if is_intact && reads {
        let chunks = storage.read(&file.name, 0..size).await?;
        let found = chunks
            .try_fold(Sha256::new(), async |found, chunk| Ok(found.chain_update(chunk)))
            .await?;
        is_intact = hex::encode(&found.finalize()) == hash;
    }
    Ok((!is_intact).then_some(FileFault::Damaged))
}

/// Lists the files in a folder whose names the relay could have generated.
fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let names = entries
        .iter()
        .filter_map(|entry| entry.file_name().into_string().ok());
    Ok(names.filter(|name| is_name(name)).collect())
}

/// Reports the bytes that the store does not know. They were uploaded after the backup that was restored, or belong to
/// another store, so they are never deleted.
fn check_stray(folder: &Path, mut names: Vec<String>, sets_aside: bool) -> io::Result<Option<Problem>> {
    // Skip files that are gone by now, and empty ones, such as the relay's test of whether uploads work.
    names.retain(|name| folder.join(name).metadata().is_ok_and(|found| found.len() > 0));
    let aside = folder.join(UNLISTED);
    for name in names.iter().filter(|_| sets_aside) {
        set_aside(folder, name)?;
    }

    Ok((!names.is_empty()).then(|| Problem {
        text: format!(
            "{} has {} that the store does not know; --set-aside moves them to {}",
            folder.display(),
            counted(names.len() as u64, "file"),
            aside.display()
        ),
        is_repaired: sets_aside,
        is_derived: false,
    }))
}
