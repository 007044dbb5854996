//! The uploaded files, which follow their store through backups, restores and copies (RELAY-147).
//!
//! The event store only lists the uploaded files. Their contents are in a folder beside it, or in an object storage
//! bucket.

use std::path::{Path, PathBuf};

use esker_events_api::EventStore;
pub(crate) use esker_relay::internal::FileCounts;

use crate::backup::{BackupError, Result, open_events};

/// Why uploaded files are copied to another folder. That decides how existing files are compared.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Transfer {
    /// For a backup or a copy. These are made often, so only the sizes of files are compared.
    Copy,
    /// For a restore. The hashes of files are compared too.
    Restore,
    /// For `esker restore --merge`, which adds to a store that may be in use. Like `Restore`, but leaves disk space for
    /// the relay's new events.
    Merge,
    /// Only counts the files that a restore or a merge would copy.
    DryRun,
}

/// The usual folder for the uploaded files of a SQLite file, which may be a backup.
pub(crate) fn media_folder(file: &Path) -> PathBuf {
    esker_db_sqlite::with_suffix(file, "-media")
}

/// The free bytes of the disk that has this path.
#[cfg(feature = "media")]
pub(crate) fn free_space(path: &Path) -> Option<u64> {
    Some(esker_db_sqlite::disk(path).ok()?.free)
}

/// Fills `folder` with the uploaded files that `store` lists, taking them from the folders in
/// `sources`. Without sources, it only counts the missing files.
///
/// Files are hard-linked where possible. Those that the system user `owner` does not own are copied
/// instead, because a hard link keeps its owner.
#[cfg(feature = "media")]
pub(crate) async fn fill_media_folder(
    store: &dyn EventStore,
    sources: &[PathBuf],
    folder: &Path,
    owner: Option<u32>,
    transfer: Transfer,
) -> Result<FileCounts> {
    use esker_relay::internal::{FileMirror, Folder};

    let may_link = move |file: &Path| {
        owner.is_none_or(|user| {
            file.metadata()
                .is_ok_and(|found| esker_support::files::file_status(&found).user == user)
        })
    };

    let mirror = FileMirror {
        folder: Folder {
            path: folder.to_owned(),
            // A function that reports `None` turns the check of the free space off.
            free_space: if transfer == Transfer::Merge {
                free_space
            } else {
                |_| None
            },
        },
        sources: sources.to_vec(),
        verifies: transfer != Transfer::Copy,
        is_dry_run: transfer == Transfer::DryRun,
        may_link: Box::new(may_link),
    };

    let counts = mirror.fill(store).await;
    counts.map_err(|error| BackupError::Uploads(folder.to_owned(), error))
}

/// A build without uploads can only confirm that the store has no uploaded files.
#[cfg(not(feature = "media"))]
pub(crate) async fn fill_media_folder(
    store: &dyn EventStore,
    _sources: &[PathBuf],
    _folder: &Path,
    _owner: Option<u32>,
    _transfer: Transfer,
) -> Result<FileCounts> {
    // The store has one state entry with this key prefix for each uploaded file.
    let files = store
        .log()
        .states_after("media.file.".into(), String::new())
        .await?;
    let counts = files.is_empty().then(FileCounts::default);
    counts.ok_or(BackupError::UploadsUnsupported)
}

/// Fills `folder` with the uploaded files that a backup lists. `sources` is empty if the files are in a bucket, and
/// nothing is copied then.
pub(crate) async fn add_media(backup: &Path, sources: &[PathBuf], folder: &Path) -> Result<FileCounts> {
    if sources.is_empty() {
        return Ok(FileCounts::default());
    }

    let store = match open_events(backup).await {
        // A backup without events, or of an older version, does not open. That is harmless if there are no uploads.
        Err(_) if !sources.iter().any(|source| source.is_dir()) => return Ok(FileCounts::default()),
        store => store?,
    };
    let mirrored = fill_media_folder(&store, sources, folder, None, Transfer::Copy).await;
    store.close().await;
    mirrored
}
