//! `[backup]`: the backups that a running relay makes of its SQLite store (RELAY-106).
//!
//! They are numbered, so that a wrong clock cannot make a good one look like the oldest. Each name has the id of its store, so that
//! the backups of an empty store cannot replace those of a lost one.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, bail};
use esker_db_sqlite::{
    Database, Options,
    internal::{disk, store_id},
};
use esker_events_api::{EventStore as _, LogTail, Quarantine as _};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_relay::{
    Builder, Service,
    internal::{Finding, Level, duration, with_probe},
};
use esker_terminal::whole::flush_name;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{
    config::Config,
    media,
    store::{FileCounts, Transfer, backup_folder, media_folder},
    system, table,
};

const CHECK: &str = "backup";

/// The end of a name until the events are verified, and that of a backup with damaged ones.
const UNVERIFIED: &str = ".unverified";
const DAMAGED: &str = "-damaged.db";

/// The longest pause between two looks at the clock, and before another attempt.
const LOOK: Duration = Duration::from_mins(1);
const RETRY: Duration = Duration::from_hours(1);

/// The free space that a backup must leave, unless half the size of the store is more.
const ROOM: u64 = 256 << 20;

struct Backups {
    folder: PathBuf,
    /// The beginning of each name.
    prefix: String,
    /// The part of a name that tells the store, once it is read.
    id: OnceLock<String>,
    interval: Duration,
    keep: usize,
    /// The folder of the store's uploaded files.
    media: Option<PathBuf>,
    /// The reason why the last attempt has failed.
    failure: Mutex<Option<String>>,
    /// True if the last backup of this process lacks uploaded files.
    lacks_files: AtomicBool,
}

/// A file with the name of a backup.
struct NamedFile {
    number: u64,
    /// The id of its store.
    id: String,
    /// The rest of the name.
    end: String,
    path: PathBuf,
}

struct Backup {
    number: u64,
    path: PathBuf,
    made: SystemTime,
    is_damaged: bool,
    is_own: bool,
}

/// Adds the service, and its line of the health report.
pub(crate) fn add(builder: Builder, config: &Config, database: Option<&Database>) -> Builder {
    let finding = match database {
        Some(database) if config.backup.enabled => {
            let (backups, database) = (Arc::new(Backups::new(config, database.path())), database.clone());
            let reported = Arc::clone(&backups);
            let service = Service::on_leader("backups", move |_| Arc::clone(&backups).run(database.clone()));
            return with_probe(builder.service(service), move || reported.check());
        }
        Some(_) => Level::Skipped
            .of(CHECK, "the relay makes none itself")
            .remedy("set `backup.enabled = true`"),
        None if config.backup.enabled => {
            const ONLY_SQLITE: &str = "`backup.enabled` has no effect, because the store is not on SQLite";
            tracing::warn!("{ONLY_SQLITE}");
            Level::Warning
                .of(CHECK, ONLY_SQLITE)
                .remedy("back up PostgreSQL with its own tools, and remove `[backup]`")
        }
        None => return builder,
    };
    with_probe(builder, move || finding.clone())
}

/// Removes a file or a folder, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

fn has_room(free: u64, size: u64) -> bool {
    free.saturating_sub(size) >= ROOM.max(size / 2)
}

async fn open(file: &Path) -> anyhow::Result<SqliteStore> {
    let (file, mut settings) = (file.to_owned(), Settings::small());
    settings.database = Options {
        read_only: true,
        ..settings.database
    };
    let options = esker_events_api::Options {
        cached_bytes: 0,
        ..Default::default()
    };
    Ok(tokio::task::spawn_blocking(move || SqliteStore::open(&file, options, settings)).await??)
}

/// Gives a backup's uploaded files a folder. There are no sources if the files are in a bucket.
pub(crate) async fn add_media(
    backup: &Path,
    sources: &[PathBuf],
    folder: &Path,
) -> anyhow::Result<FileCounts> {
    if sources.is_empty() {
        return Ok(FileCounts::default());
    }
    let store = match open(backup).await {
        // A store without events, or of an older version, does not open.
        Err(_) if !sources.iter().any(|source| source.is_dir()) => return Ok(FileCounts::default()),
        store => store?,
    };
    let mirrored = media::mirror(&store, sources, folder, None, Transfer::Copy).await;
    store.close().await;
    mirrored
}

/// Returns `true` if every event of a backup has its bytes.
pub(crate) async fn is_intact(file: &Path) -> anyhow::Result<bool> {
    let store = open(file).await?;
    let mut tail = LogTail::new(&store as &dyn esker_events_api::EventStore, None);
    while !tail.is_at_end() {
        tail.read().await?;
    }
    let is_intact = store.damaged().await?.is_empty();
    store.close().await;
    Ok(is_intact)
}

impl Backups {
    fn new(config: &Config, store: &Path) -> Self {
        let name = store.file_name().unwrap_or_default().to_string_lossy();
        let chosen = config
            .backup
            .folder
            .as_ref()
            .map(|folder| config.locate(&config.origins.backup_folder, folder.into()));
        Self {
            folder: chosen.unwrap_or_else(|| backup_folder(store)),
            prefix: format!("{}-", name.strip_suffix(".db").unwrap_or(&name)),
            id: OnceLock::new(),
            interval: Duration::from_secs(config.backup.interval_secs),
            keep: config.backup.keep,
            media: config.media_folder(),
            failure: Mutex::default(),
            lacks_files: AtomicBool::default(),
        }
    }

    fn files(&self) -> io::Result<Vec<NamedFile>> {
        let parse = |file: fs::DirEntry| {
            let name = file.file_name().into_string().ok()?;
            let (number, rest) = name
                .strip_prefix(&self.prefix)?
                .split_once('-')
                .filter(|(number, _)| number.len() >= 6)?;
            let (id, end) = rest.get("2026-12-29-".len()..)?.split_at_checked(8)?;
            Some(NamedFile {
                number: number.parse().ok()?,
                id: id.to_owned(),
                end: end.to_owned(),
                path: file.path(),
            })
        };
        match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            files => files?.filter_map(|file| file.map(parse).transpose()).collect(),
        }
    }

    /// The newest first.
    fn list(&self) -> io::Result<Vec<Backup>> {
        let mut backups = Vec::new();
        for NamedFile {
            number,
            id,
            end,
            path,
        } in self.files()?
        {
            if [".db", DAMAGED].contains(&&*end) {
                let made = fs::metadata(&path).and_then(|file| file.modified());
                let (is_damaged, is_own) = (end == DAMAGED, self.id.get().is_none_or(|own| *own == id));
                backups.extend(made.map(|made| Backup {
                    number,
                    path,
                    made,
                    is_damaged,
                    is_own,
                }));
            }
        }
        backups.sort_unstable_by_key(|backup| std::cmp::Reverse(backup.number));
        Ok(backups)
    }

    async fn run(self: Arc<Self>, database: Database) -> Result<(), esker_relay::ServiceError> {
        loop {
            let done = self.back_up_if_due(&database).await;
            let failure = done.as_ref().err().map(|error| format!("{error:#}"));
            if let Some(error) = &failure {
                tracing::error!(error, "no backup was made");
            }
            *self.failure.lock() = failure;
            sleep(done.unwrap_or(self.interval.min(RETRY))).await;
        }
    }

    /// Returns the pause until the next call.
    async fn back_up_if_due(&self, database: &Database) -> anyhow::Result<Duration> {
        let failed = || format!("cannot use {}", self.folder.display());
        let id = store_id(database).await?;
        let id = self.id.get_or_init(|| format!("{id:08x}"));
        let newest = self.drop_old().with_context(failed)?;
        // One that is dated ahead shows that the clock was wrong.
        let age = newest.as_ref().and_then(|newest| newest.made.elapsed().ok());
        if let Some(left) = age.and_then(|age| self.interval.checked_sub(age)) {
            return Ok(left.min(LOOK));
        }
        system::create_private_folder(&self.folder).with_context(failed)?;
        flush_name(&self.folder)?;
        let (free, size) = (disk(&self.folder)?.free, database.disk_bytes());
        if !has_room(free, size) {
            let [free, size] = [free, size].map(table::bytes);
            bail!(
                "it would take {size} of the {free} that are free, which leaves the store little room to grow"
            );
        }
        let (number, today) = (
            self.list()?.first().map_or(1, |newest| newest.number + 1),
            table::time(esker_events_api::Clock::system().now()),
        );
        let named = |end: &str| {
            self.folder
                .join(format!("{}{number:06}-{today:.10}-{id}{end}", self.prefix))
        };
        // The copy stops when this future is dropped.
        let running = Arc::new(());
        let is_running = Arc::downgrade(&running);
        database
            .back_up(&named(UNVERIFIED), move |_| is_running.strong_count() > 0)
            .await?;
        let file = named(if is_intact(&named(UNVERIFIED)).await? {
            ".db"
        } else {
            DAMAGED
        });
        // On another disk, the files that the last backup has need no room again.
        let earlier = newest
            .filter(|_| self.media.is_some())
            .map(|newest| media_folder(&newest.path));
        let (sources, unverified) = (
            self.media.iter().cloned().chain(earlier).collect::<Vec<_>>(),
            media_folder(&named(UNVERIFIED)),
        );
        let FileCounts { missing, .. } = add_media(&named(UNVERIFIED), &sources, &unverified).await?;
        self.lacks_files.store(missing > 0, Relaxed);
        if missing > 0 {
            tracing::warn!(
                missing,
                "the backup lacks some uploaded files; unless they were deleted just now, run `esker check`"
            );
        }
        if unverified.exists() {
            remove(&media_folder(&file))?;
            fs::rename(unverified, media_folder(&file))?;
        }
        fs::rename(named(UNVERIFIED), &file)?;
        flush_name(&file)?;
        tracing::info!(file = %file.display(), "made a backup");
        self.drop_old().with_context(failed)?;
        Ok(self.interval.min(LOOK))
    }

    /// Removes unfinished backups and those beyond the number, and returns the newest. A damaged one replaces no intact one.
    fn drop_old(&self) -> io::Result<Option<Backup>> {
        for file in self.files()? {
            if file.end.starts_with(UNVERIFIED) {
                remove(&file.path)?;
            }
        }
        let (mut backups, mut intact) = (self.list()?, 0);
        backups.retain(|backup| backup.is_own);
        for (index, backup) in backups.iter().enumerate() {
            intact += usize::from(!backup.is_damaged);
            if intact > self.keep || backup.is_damaged && index > 0 {
                remove(&media_folder(&backup.path))?;
                remove(&backup.path)?;
            }
        }
        Ok(backups.into_iter().next())
    }

    fn check(&self) -> Finding {
        let (own, others): (Vec<_>, Vec<_>) = self
            .list()
            .unwrap_or_default()
            .into_iter()
            .partition(|backup| backup.is_own);
        let newest = own.into_iter().next();
        let age = newest
            .as_ref()
            .map(|newest| newest.made.elapsed().unwrap_or_default());
        let found = format!(
            "the last one is {} old",
            duration(age.unwrap_or_default().as_secs().cast_signed())
        );
        let finding = match (self.failure.lock().as_ref(), &newest) {
            (Some(failure), _) => Level::Problem
                .of(CHECK, format!("none was made: {}", failure.replace('\n', " ")))
                .remedy("see that `backup.folder` has room and belongs to the relay's user, or run `esker check` for damage; the relay tries again within an hour"),
            (None, Some(Backup { is_damaged: true, .. })) => {
                Level::Problem.of(CHECK, "the last one has damaged events, so the older ones are kept").remedy("run `esker check`")
            }
            (None, _) if !others.is_empty() => Level::Warning
                .of(CHECK, format!("{} is the backup of another store, which may have been lost", others[0].path.display()))
                .remedy("bring it back with `esker restore`, or remove that store's backups"),
            (None, Some(_)) if self.lacks_files.load(Relaxed) => Level::Warning
                .of(CHECK, "the last one lacks some uploaded files")
                .remedy("run `esker check`; if it finds nothing, they were deleted during the backup"),
            (None, Some(_)) if age > Some(self.interval + RETRY) => Level::Warning.of(CHECK, found).remedy("the relay's log names the cause"),
            (None, Some(_)) => Level::Ok.of(CHECK, found),
            (None, None) => Level::Ok.of(CHECK, "the first one is being made"),
        };
        let made = newest.and_then(|newest| newest.made.duration_since(SystemTime::UNIX_EPOCH).ok());
        finding.gauge(
            "esker_backup_timestamp_seconds",
            "The time of the last backup, or 0.",
            made.unwrap_or_default().as_secs(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{ROOM, has_room};

    #[test]
    fn relay_106_a_backup_leaves_the_store_room_to_grow() {
        assert!(has_room(ROOM + 10, 10) && !has_room(ROOM + 9, 10));
        assert!(has_room(6 * ROOM, 4 * ROOM) && !has_room(6 * ROOM - 1, 4 * ROOM));
        assert!(!has_room(5, 10));
    }
}
