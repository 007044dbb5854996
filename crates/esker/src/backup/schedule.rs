//! The backups that a running relay makes of its SQLite store (RELAY-106).
//!
//! A backup is named `STORE-NUMBER-DATE-ID.db`, as in `esker-000012-2026-12-29-1a2b3c4d.db`. The folder is the only
//! record: each round lists it to find out whether a backup is due, and which ones to remove.
//!
//! `ID` is a number that all copies of a store share. A backup with another id is *foreign*: it is
//! of another store with the same file name, such as one that was lost.
//!
//! # Invariants
//!
//! - Backups are ordered by their number, so a wrong clock cannot make a good one look like the
//!   oldest.
//! - Only backups with this store's id are removed, so those of an empty store cannot replace those
//!   of a lost one.
//! - A backup gets its final name after its events are verified and its uploaded files are in
//!   place.
//! - A damaged backup does not count towards the number that is kept, so it never pushes out an
//!   intact one.

mod foreign;
mod health;
mod repairs;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use esker_coord::{Clock, engine::with_sources};
use esker_db_sqlite::{Database, disk, store_id};
use esker_relay::{Builder, Node, Service};
use esker_support::{
    files::{create_private_folder, flush_name},
    format::time,
};
use parking_lot::Mutex;
use tokio::time::sleep;

use self::foreign::ForeignBackup;
use crate::backup::{
    BackupError, Result, is_intact,
    uploads::{FileCounts, add_media, media_folder},
};

/// The name of the line in the health report.
pub(crate) const CHECK: &str = "backup";

/// A backup has this suffix until its events are verified.
const UNVERIFIED_SUFFIX: &str = ".unverified";
const INTACT_SUFFIX: &str = ".db";
const DAMAGED_SUFFIX: &str = "-damaged.db";

/// The longest pause between two checks whether a backup is due.
const POLL_INTERVAL: Duration = Duration::from_mins(1);

/// The longest pause after a backup that has failed while it was copied or verified.
const RETRY_INTERVAL: Duration = Duration::from_hours(1);

/// The least free space that a backup must leave. It must also leave half the size of the store.
const MIN_FREE_BYTES: u64 = 256 << 20;

/// The folder and the interval of scheduled backups.
pub(crate) struct BackupSchedule {
    pub(crate) folder: PathBuf,
    pub(crate) interval: Duration,
    /// The number of intact backups that are kept.
    pub(crate) keep: usize,
    pub(crate) media_folder: Option<PathBuf>,
}

/// The state that the backup task, `repairs.rs` and the health report share.
struct BackupService {
    schedule: BackupSchedule,
    /// The beginning of each backup's name: the store's file name without `.db`, and a hyphen.
    prefix: String,
    /// The store's id as it appears in the names, once it is read.
    id: OnceLock<String>,
    last_failure: Mutex<Option<String>>,
    /// True if the newest backup lacks some of the uploaded files that it lists.
    newest_lacks_files: AtomicBool,
    /// The backup of another store that the health report names.
    foreign: Mutex<Option<ForeignBackup>>,
    /// The number of a damaged backup after which the store was repaired, or 0. The health report ignores its damage.
    repaired_after_backup: AtomicU64,
}

/// A file with the name of a backup.
struct BackupFile {
    number: u64,
    store_id: String,
    /// False for a foreign backup.
    is_own: bool,
    /// The part of the name after the id, such as [`INTACT_SUFFIX`].
    suffix: String,
    path: PathBuf,
    modified_at: SystemTime,
}

impl BackupFile {
    fn is_damaged(&self) -> bool {
        self.suffix == DAMAGED_SUFFIX
    }

    fn is_finished(&self) -> bool {
        self.suffix == INTACT_SUFFIX || self.is_damaged()
    }

    /// Also true for the files and the folder of uploads that belong to an unverified backup.
    fn is_unverified(&self) -> bool {
        self.suffix.starts_with(UNVERIFIED_SUFFIX)
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

/// Returns `true` if a backup of `size` bytes leaves the store enough space to grow.
fn has_free_space(free: u64, size: u64) -> bool {
    free.saturating_sub(size) >= MIN_FREE_BYTES.max(size / 2)
}

impl BackupSchedule {
    /// Gives a relay the service that makes the backups, their line of the health report, and the service that clears
    /// that line's alarms once the store is repaired (`repairs.rs`).
    pub(crate) fn add_to(self, builder: Builder, database: Database) -> Builder {
        let name = database.path().file_name().unwrap_or_default().to_string_lossy();
        let backups = Arc::new(BackupService {
            schedule: self,
            prefix: format!("{}-", name.strip_suffix(".db").unwrap_or(&name)),
            id: OnceLock::new(),
            last_failure: Mutex::default(),
            foreign: Mutex::default(),
            newest_lacks_files: AtomicBool::default(),
            repaired_after_backup: AtomicU64::default(),
        });

        let builder = builder.service(repairs::service(Arc::clone(&backups)));
        let reported = Arc::clone(&backups);
        // Of the relays that share a store, only the leader makes backups.
        let service = Service::on_leader("backups", move |node| {
            Arc::clone(&backups).run(node, database.clone())
        });
        builder.service(service).probe(move || reported.health_finding())
    }
}

impl BackupService {
    /// Returns `None` for a file that is not named like a backup.
    fn parse_name(&self, file: &fs::DirEntry) -> Option<BackupFile> {
        // After the prefix come a number of at least six digits, a date, an id of eight hex digits, and the suffix.
        let name = file.file_name().into_string().ok()?;
        let (number, rest) = name
            .strip_prefix(&self.prefix)?
            .split_once('-')
            .filter(|(number, _)| number.len() >= 6)?;
        let (id, suffix) = rest.get("YYYY-MM-DD-".len()..)?.split_at_checked(8)?;
        Some(BackupFile {
            number: number.parse().ok()?,
            // Until this store's id is read, every file counts as its own.
            is_own: self.id.get().is_none_or(|own| own == id),
            store_id: id.to_owned(),
            suffix: suffix.to_owned(),
            path: file.path(),
            modified_at: fs::metadata(file.path()).ok()?.modified().ok()?,
        })
    }

    /// Includes unfinished backups.
    fn backup_files(&self) -> io::Result<Vec<BackupFile>> {
        let parse = |file: fs::DirEntry| self.parse_name(&file);
        match fs::read_dir(&self.schedule.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.filter_map(|file| file.map(parse).transpose()).collect(),
        }
    }

    /// Newest first, including foreign ones.
    fn finished_backups(&self) -> io::Result<Vec<BackupFile>> {
        let mut backups = self.backup_files()?;
        backups.retain(BackupFile::is_finished);
        backups.sort_unstable_by_key(|backup| std::cmp::Reverse(backup.number));
        Ok(backups)
    }

    /// Makes backups when they are due, and keeps the state of the health report up to date.
    async fn run(
        self: Arc<Self>,
        node: Arc<Node>,
        database: Database,
    ) -> Result<(), esker_relay::ServiceError> {
        loop {
            let round = self.back_up_if_due(&database).await;
            let last_failure = round.as_ref().err().map(|error| with_sources(error));
            if let Some(error) = &last_failure {
                tracing::error!(error, "no backup was made");
            }
            *self.last_failure.lock() = last_failure;

            let backups = self.finished_backups().unwrap_or_default();
            let foreign = ForeignBackup::choose(backups, &**node.store()).await;
            *self.foreign.lock() = foreign;

            let pause = match round {
                Ok(pause) => pause,
                // These fail before anything is copied, so another attempt costs little.
                Err(BackupError::Folder(..) | BackupError::LowDiskSpace { .. }) => {
                    self.schedule.interval.min(POLL_INTERVAL)
                }
                Err(_) => self.schedule.interval.min(RETRY_INTERVAL),
            };
            sleep(pause).await;
        }
    }

    /// Makes a backup if the newest one is older than the interval. Returns the pause until the next call.
    async fn back_up_if_due(&self, database: &Database) -> Result<Duration> {
        let failed = |error| BackupError::Folder(self.schedule.folder.clone(), error);
        let id = store_id(database).await?;
        let id = self.id.get_or_init(|| format!("{id:08x}"));

        let newest = self.prune_and_find_newest().map_err(failed)?;
        // A backup that is dated in the future has no age. The clock was wrong then, so a new backup is due.
        let age = newest
            .as_ref()
            .and_then(|newest| newest.modified_at.elapsed().ok());
        if let Some(left) = age.and_then(|age| self.schedule.interval.checked_sub(age)) {
            return Ok(left.min(POLL_INTERVAL));
        }

        create_private_folder(&self.schedule.folder).map_err(failed)?;
        flush_name(&self.schedule.folder)?;
        let free = disk(&self.schedule.folder)?.free;
        let size = database.disk_bytes();
        if !has_free_space(free, size) {
            return Err(BackupError::LowDiskSpace { size, free });
        }

        self.back_up(database, id, newest.as_ref()).await?;
        self.prune_and_find_newest().map_err(failed)?;
        Ok(self.schedule.interval.min(POLL_INTERVAL))
    }

    /// Copies the store, verifies the copy, adds the uploaded files, and only then gives it its final name.
    async fn back_up(&self, database: &Database, id: &str, previous: Option<&BackupFile>) -> Result<()> {
        let stem = self.next_stem(id)?;
        let path_with_suffix = |suffix: &str| self.schedule.folder.join(format!("{stem}{suffix}"));
        let unverified = path_with_suffix(UNVERIFIED_SUFFIX);

        // The copy continues while its callback returns `true`. Dropping this future drops `running`, which stops the
        // copy.
        let running = Arc::new(());
        let is_running = Arc::downgrade(&running);
        database
            .back_up(&unverified, move |_| is_running.strong_count() > 0)
            .await?;
        let is_intact = is_intact(&unverified).await?;
        let file = path_with_suffix(if is_intact { INTACT_SUFFIX } else { DAMAGED_SUFFIX });

        self.add_uploads(&unverified, previous).await?;
        let uploads = media_folder(&unverified);
        if uploads.exists() {
            remove_if_present(&media_folder(&file))?;
            fs::rename(uploads, media_folder(&file))?;
        }
        fs::rename(unverified, &file)?;
        flush_name(&file)?;
        tracing::info!(file = %file.display(), "made a backup");
        Ok(())
    }

    /// The name of the next backup, without its suffix.
    fn next_stem(&self, id: &str) -> io::Result<String> {
        let number = self
            .finished_backups()?
            .first()
            .map_or(1, |newest| newest.number + 1);
        let timestamp = time(Clock::system().now());
        // The timestamp begins with YYYY-MM-DD.
        let date = format!("{timestamp:.10}");
        Ok(format!("{}{number:06}-{date}-{id}", self.prefix))
    }

    /// Puts the uploaded files that a backup lists into a folder beside it, and records whether any are missing.
    async fn add_uploads(&self, backup: &Path, previous: Option<&BackupFile>) -> Result<()> {
        // The previous backup is a further source of uploaded files. If the backups are on another disk than the store,
        // its files can be hard-linked, and need no further space.
        let mut sources = Vec::new();
        if let Some(folder) = &self.schedule.media_folder {
            sources.push(folder.clone());
            sources.extend(previous.map(|previous| media_folder(&previous.path)));
        }

        let FileCounts { missing, .. } = add_media(backup, &sources, &media_folder(backup)).await?;
        self.newest_lacks_files.store(missing > 0, Relaxed);
        if missing > 0 {
            tracing::warn!(
                missing,
                "the backup lacks some uploaded files; unless they were deleted just now, run `esker check`"
            );
        }
        Ok(())
    }

    /// Removes unfinished backups, intact ones beyond the number to keep, and damaged ones other than the newest.
    /// Returns this store's newest backup.
    fn prune_and_find_newest(&self) -> io::Result<Option<BackupFile>> {
        for file in self.backup_files()? {
            if file.is_unverified() {
                remove_if_present(&file.path)?;
            }
        }

        let mut backups = self.finished_backups()?;
        let mut intact = 0;
        backups.retain(|backup| backup.is_own);
        for (index, backup) in backups.iter().enumerate() {
            let is_damaged = backup.is_damaged();
            let is_newest = index == 0;
            intact += usize::from(!is_damaged);
            if intact > self.schedule.keep || is_damaged && !is_newest {
                remove_if_present(&media_folder(&backup.path))?;
                remove_if_present(&backup.path)?;
            }
        }
        Ok(backups.into_iter().next())
    }
}

#[cfg(test)]
mod tests {
    use super::{MIN_FREE_BYTES, has_free_space};

    #[test]
    fn relay_106_a_backup_leaves_the_store_space_to_grow() {
        assert!(has_free_space(MIN_FREE_BYTES + 10, 10) && !has_free_space(MIN_FREE_BYTES + 9, 10));
        assert!(
            has_free_space(6 * MIN_FREE_BYTES, 4 * MIN_FREE_BYTES)
                && !has_free_space(6 * MIN_FREE_BYTES - 1, 4 * MIN_FREE_BYTES)
        );
        assert!(!has_free_space(5, 10));
    }
}
