//! Pictures and files (Blossom, RELAY-140 to 149).
//!
//! - `catalog.rs` has the files' records in the store, and `storage.rs` their bytes. `cache.rs` keeps small files in memory.
//! - `routes.rs` dispatches the requests to `upload.rs`, `download.rs`, `listing.rs` and `report.rs`.
//!   `token.rs` authenticates the client, and `types.rs` decides what a browser may show.
//! - An upload passes `upload_request.rs` (headers), `reservation.rs` (quotas), `spooling.rs` (body) and, for `/media`, `cleaning.rs`.
//! - `maintenance.rs` removes bytes that nothing refers to, and the files of bans that can no longer be undone.
//!   `heartbeat.rs` tells it which uploads a crash has ended. `storage_watch.rs` probes the storage for the health report.
//! - `part.rs`, `recovery.rs`, `check.rs` and `mirror.rs` handle files in copies, restores, checks and backups.
//! - `page.rs` is the console's page for files.
//!
//! Blossom is the HTTP protocol with which Nostr clients upload and fetch files by their SHA-256. Its specifications
//! are numbered `BUD-nn`.
//!
//! This file has the state that the modules share, and the files' line of the health report.

mod cache;
mod catalog;
mod check;
mod cleaning;
mod download;
mod heartbeat;
mod listing;
mod maintenance;
mod mirror;
mod page;
mod part;
#[cfg(test)]
mod picture_tests;
mod recovery;
mod refusal;
mod report;
mod reservation;
mod routes;
mod spooling;
mod storage;
mod storage_watch;
mod token;
mod types;
mod upload;
mod upload_request;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use self::{
    catalog::Usage,
    cleaning::CleaningQueue,
    refusal::{FileRefusal, RefusalCounts, RefusalReason},
};
pub use self::{
    check::FileCheck,
    mirror::FileMirror,
    storage::{Bucket, Folder, Storage},
};
pub(crate) use self::{check::check, part::Files};
use crate::{
    finding::{Finding, Level},
    http::html::{bytes, counted},
    text::duration,
};

const CHECK: &str = "files";

/// The advice for a storage folder that fails.
const FOLDER_REMEDY: &str = "run `esker check`. The folder must belong to the relay's user; \
    under systemd, one outside /var/lib/esker must also be in the unit's `ReadWritePaths`";

/// The time for which the health report names a failure of the storage.
const FAILURE_SHOWN: Duration = Duration::from_mins(5);

/// The files that need no token on a relay that limits its readers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ByLink {
    /// Every file needs a token.
    None,
    /// Files that look encrypted need no token.
    Encrypted,
    /// No file needs a token.
    All,
}

/// The limits and rights for files. Sizes are in bytes.
#[derive(Debug, Clone)]
pub struct MediaOptions {
    /// The largest size of one file.
    pub file_bytes: u64,
    /// The largest size of one author's files together.
    pub author_bytes: Option<u64>,
    /// The largest size of all files together.
    pub total_bytes: Option<u64>,
    /// The files that anybody with the link can read.
    pub by_link: ByLink,
}

/// The files of one relay.
pub(crate) struct Media {
    options: MediaOptions,
    storage: Storage,
    /// The usage as it was last read, for the health report.
    usage: Mutex<Usage>,
    /// The storage's latest failure, until it is known to be over.
    failure: Mutex<Option<StorageFailure>>,
    /// The hashes of the files that could not be read.
    unreadable: Mutex<BTreeSet<String>>,
    /// The names of the reservations whose uploads run on this node. They get heartbeats.
    running_reservations: Mutex<BTreeSet<String>>,
    /// The names of the reservations that their uploads could not release, for example after a panic. A background task
    /// releases them.
    dropped_reservations: Mutex<BTreeSet<String>>,
    /// The pictures that wait for the removal of their metadata.
    cleaning: CleaningQueue,
    refusals: RefusalCounts,
}

/// The advice for a bucket that fails. If a key, a secret or the region is wrong, the error's own text says so.
const BUCKET_REMEDY: &str = "unless the error names another cause, check that the server at `media.s3_url` is up and reachable; then run `esker check`";

/// The storage's latest failure, which the health report names until it is over, for at most [`FAILURE_SHOWN`]. A
/// failure to read is over when the files are readable again. Any other failure is over when an upload succeeds, or
/// usually when a *probe* does, which writes an empty file.
#[derive(Clone)]
struct StorageFailure {
    at: Instant,
    action: StorageAction,
    /// True if only a real upload can show that the failure is over, because a probe works even on a full disk.
    needs_upload: bool,
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StorageAction {
    Read,
    Write,
    Remove,
    Describe,
}

impl StorageFailure {
    /// Returns `true` if a successful probe would show that the failure is over.
    fn is_outage(&self) -> bool {
        self.action != StorageAction::Read && !self.needs_upload
    }
}

impl Media {
    pub(crate) fn new(options: MediaOptions, storage: Storage) -> Arc<Self> {
        Arc::new(Self {
            options,
            storage,
            usage: Mutex::default(),
            failure: Mutex::default(),
            unreadable: Mutex::default(),
            running_reservations: Mutex::default(),
            dropped_reservations: Mutex::default(),
            cleaning: CleaningQueue::default(),
            refusals: RefusalCounts::default(),
        })
    }

    /// Notes a failure of the storage, and returns the refusal for the client, which does not name the cause.
    fn failed(&self, action: StorageAction, error: &std::io::Error) -> FileRefusal {
        let verb = match action {
            StorageAction::Read => "read",
            StorageAction::Write => "write",
            StorageAction::Remove => "remove",
            StorageAction::Describe => "describe",
        };
        let text = format!("cannot {verb} a file in {}: {error}", self.storage);
        let refusal = FileRefusal::of_storage(error);
        let before = self.failure.lock().replace(StorageFailure {
            at: Instant::now(),
            action,
            needs_upload: refusal == FileRefusal::NO_SPACE,
            text: text.clone(),
        });

        // Log at most once while failures follow each other within a second.
        if before.is_none_or(|before| before.at.elapsed() > Duration::from_secs(1)) {
            tracing::error!("{text}");
        }
        refusal
    }

    /// Notes a failure to read a file. `storage_watch.rs` retries the file, and clears the failure once it is readable.
    fn failed_to_read(&self, hash: &str, error: &std::io::Error) -> FileRefusal {
        self.unreadable.lock().insert(hash.to_owned());
        self.failed(StorageAction::Read, error)
    }

    /// Notes that an upload was written. That does not end a failure to read, because other files may still be lost.
    fn note_success(&self) {
        self.failure
            .lock()
            .take_if(|failure| failure.action != StorageAction::Read);
    }

    /// The finding for a local disk that is nearly full. `usage` describes the size and number of the files. A bucket
    /// needs that disk only for spooling, so its finding is only a warning.
    fn lack_of_space(&self, usage: &str) -> Finding {
        match &self.storage {
            Storage::Folder(_) => Level::Problem
                .of(
                    CHECK,
                    format!("{usage}; uploads have stopped, because the disk is nearly full"),
                )
                .remedy("enlarge the disk, or move the files and set `media.folder`"),
            Storage::Bucket(bucket) => {
                let text = format!(
                    "{usage}; the folder `{}` is nearly full or not writable, so uploads are not retried, \
                     and /media and uploads without a length are refused",
                    bucket.spool_folder.path.display()
                );
                Level::Warning
                    .of(CHECK, text)
                    .remedy("enlarge the disk, or set `media.spool_folder`")
            }
        }
    }

    /// Returns the files' line of the health report. It may block.
    pub(crate) fn check(&self) -> Finding {
        let usage = self.usage.lock().clone();
        let failure = self.failure.lock().clone();
        let found = format!("{} in {}", bytes(usage.bytes), counted(usage.files, "file"));
        // More than 90% of the limit is used.
        let is_nearly_full = self
            .options
            .total_bytes
            .is_some_and(|most| usage.bytes > most - most / 10);

        let finding = match failure.filter(|failure| failure.at.elapsed() < FAILURE_SHOWN) {
            Some(failure) => Level::Problem
                .of(
                    CHECK,
                    format!(
                        "{} ago: {}",
                        duration(failure.at.elapsed().as_secs().cast_signed()),
                        failure.text
                    ),
                )
                .remedy(match self.storage {
                    Storage::Folder(_) => FOLDER_REMEDY,
                    Storage::Bucket(_) => BUCKET_REMEDY,
                }),
            None if self.storage.usable_space() == Some(0) => self.lack_of_space(&found),
            None if is_nearly_full => Level::Warning
                .of(CHECK, format!("{found}, which is near the limit"))
                .remedy("raise `media.total_bytes`"),
            None => Level::Ok.of(CHECK, found),
        };

        finding.gauge(
            "esker_media_bytes",
            "The size of all uploaded files.",
            usage.bytes,
        )
    }
}
