//! Detects that a store was restored to an earlier state, and moves its counters past the lost values (DB-23).
//!
//! Clients remember offsets, job ids and fences. A restored store would hand out the same numbers again, with other
//! meanings. So all of its counters jump: they skip far more values than the store can have used.
//!
//! Some restores leave evidence in the database file itself ([`RestoreEvidence`]). For the others, the writer keeps
//! a *note*: a small file beside the store with the newest [`StoreVersion`] that it has seen (`history/note.rs`).
//!
//! A backup is recognised by its retired [`epoch`]. In contrast, `esker_history.id` stays the same in all copies of a
//! store.
//!
//! # Invariants
//!
//! - The jump comes during the open, before the first write. A handle whose store is restored while it is open
//!   stops instead (DB-24).
//! - A jump is one update of `esker_history.jumped_to`. Each component has a trigger that moves its own counters,
//!   so a process also moves the counters of components that it does not use.
//! - The note is written after the commits that it describes. A store that is behind its note has lost commits.

mod note;

use std::{
    fs,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use rusqlite::{Connection, ErrorCode, Transaction, TransactionBehavior};

pub use self::note::note_path;
use self::note::{NoteWriter, StoreVersion};
use crate::{Database, Error, Savepoint, Schema, Snapshot, connection::open_reader, epoch, shared::Shared};

/// The table whose update is a jump. `AUTOINCREMENT` creates `sqlite_sequence`, which the store's version is read from.
pub const SCHEMA: Schema = Schema::new(
    "history",
    "CREATE TABLE esker_history (
            one INTEGER PRIMARY KEY AUTOINCREMENT CHECK (one = 1),
            -- The same in all copies of the store.
            id INTEGER NOT NULL,
            -- Counts the commits that move a counter, but add neither a wake nor a row with AUTOINCREMENT.
            ticks INTEGER NOT NULL,
            -- Every counter continues above this, and moves by `step` at least.
            jumped_to INTEGER NOT NULL,
            step INTEGER NOT NULL,
            -- The time of the last jump, in milliseconds since 2026.
            jumped_at INTEGER NOT NULL
        ) STRICT;
        INSERT INTO esker_history VALUES (1, random(), 0, 0, 100000000, 0);",
);

/// The fields of [`StoreVersion`]. Its count is the sum of three numbers that only grow: `ticks`, the newest wake, and
/// the `AUTOINCREMENT` counters of Esker's tables.
const READ_VERSION: &str = "SELECT id, jumped_to, ticks + (SELECT ifnull(max(id), 0) FROM esker_wakes) \
    + (SELECT ifnull(sum(seq), 0) FROM sqlite_sequence WHERE name GLOB 'esker_*') FROM esker_history";

const READ_STORE_ID: &str = "SELECT id & 0xffffffff FROM esker_history";

/// Makes a jump. `?1` is the note's `jumped_to`, and `?2` the time in milliseconds since 2026.
///
/// The new `jumped_to` is the old one plus the milliseconds since the last jump, so that two restores of one backup get
/// different counters. It is raised to at least `?1`, in case the store has lost a jump too. Then `step` is added.
const JUMP: &str = "UPDATE esker_history \
    SET jumped_to = max(jumped_to + max(?2 - jumped_at, 0), ?1) + step, jumped_at = max(jumped_at, ?2)";

const START_OF_2026: Duration = Duration::from_hours(490_896);

/// The most that a wrong clock can add to the counters. A stream's offsets have 40 bits, so this leaves it half of
/// them.
const MAX_CLOCK_MS: i64 = 1 << 39;

/// The shortest time between two updates of the note after commits.
const NOTE_INTERVAL: Duration = Duration::from_millis(100);

/// The reason to believe that a store has lost its latest commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoreEvidence {
    /// The file was made by [`Database::back_up`], and has not been written since.
    Backup,
    /// The file is not in WAL mode, like those that `VACUUM INTO` and `.dump` make.
    Copy,
    /// The file needs a write-ahead log, but has none (DB-62).
    MissingLog,
    /// SQLite has ignored commits after a damaged frame of the log (DB-25).
    DamagedLog,
    /// The note has a later version than the store.
    BehindNote,
}

impl RestoreEvidence {
    fn description(self) -> &'static str {
        match self {
            Self::Backup => "is a restored backup",
            Self::Copy => "is a restored copy",
            Self::MissingLog => "has lost its write-ahead log",
            Self::DamagedLog => "has lost the commits after a damaged part of its write-ahead log",
            Self::BehindNote => "has lost its latest commits, as after a restore or a crash of the machine",
        }
    }

    /// Logs that the store has lost commits, and why that is believed.
    pub(crate) fn warn(self, database: &Path) {
        tracing::warn!(
            path = %database.display(),
            "the store {}; later events, deletions, bans and jobs are missing, and offsets and fences jump ahead",
            self.description()
        );
    }
}

fn read_version(conn: &Connection) -> rusqlite::Result<StoreVersion> {
    conn.prepare_cached(READ_VERSION)?.query_one([], |row| {
        Ok(StoreVersion {
            id: row.get(0)?,
            jumped_to: row.get(1)?,
            count: row.get(2)?,
        })
    })
}

/// The low 32 bits of the random number that all copies of a store share.
pub async fn store_id(database: &Database) -> Result<u32, Error> {
    let read = |snapshot: &mut Snapshot<'_>| {
        Ok(snapshot
            .connection()
            .query_one(READ_STORE_ID, [], |row| row.get(0))?)
    };
    database.read(Duration::MAX, read).await
}

/// Returns `true` if the file has `esker_history`, which the stores of older releases lack.
pub(crate) fn has_table(conn: &Connection) -> rusqlite::Result<bool> {
    conn.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'esker_history'")?
        .exists([])
}

/// Returns `true` if the note has a later version than the store.
pub(crate) fn is_behind_note(conn: &Connection, database: &Path) -> bool {
    // The note must be read first. Otherwise another process could commit and update it between the two reads.
    note::read(database).is_some_and(|noted| read_version(conn).is_ok_and(|own| noted.is_ahead_of(own)))
}

/// Lets the counters jump if the store has lost commits, and gives a restored backup a new epoch.
///
/// Preparing the file, such as switching it to WAL mode, destroys some evidence. `earlier` is the evidence that the
/// caller found before that.
pub(crate) fn jump_if_restored(
    conn: &Connection,
    database: &Path,
    earlier: Option<RestoreEvidence>,
) -> Result<(), Error> {
    let find_evidence = |conn: &Connection| {
        let backup = epoch::is_retired(conn)?.then_some(RestoreEvidence::Backup);
        let note = || is_behind_note(conn, database).then_some(RestoreEvidence::BehindNote);
        Ok::<_, Error>(backup.or(earlier).or_else(note))
    };
    if find_evidence(conn)?.is_none() {
        return Ok(());
    }

    // Another process may have made the jump before this one got the write lock.
    let tx = Transaction::new_unchecked(conn, TransactionBehavior::Immediate)?;
    let Some(evidence) = find_evidence(&tx)? else {
        return Ok(());
    };
    jump_in(&tx, database)?;
    epoch::choose(&tx)?;
    tx.commit().map_err(Error::of_commit)?;

    evidence.warn(database);
    Ok(())
}

/// Makes the jump in the open transaction. The counters also move beyond any earlier jump that the note records and the
/// store has lost.
fn jump_in(conn: &Connection, database: &Path) -> rusqlite::Result<()> {
    // The limit keeps a damaged note from moving the counters arbitrarily far.
    let noted = note::read(database).map_or(0, |noted| noted.jumped_to.min(2 * MAX_CLOCK_MS));
    let age = (SystemTime::UNIX_EPOCH + START_OF_2026)
        .elapsed()
        .unwrap_or_default();
    let now = i64::try_from(age.as_millis()).map_or(MAX_CLOCK_MS, |now| now.min(MAX_CLOCK_MS));
    conn.execute(JUMP, [noted, now]).map(drop)
}

/// Lets all counters of a store jump. This is for a restore that has left no evidence.
pub async fn jump(database: &Database) -> Result<(), Error> {
    let path = database.path().to_owned();
    database
        .write(move |savepoint: &mut Savepoint<'_>| Ok(jump_in(savepoint.connection(), &path)?))
        .await
}

/// Keeps the note up to date, and stops the handle if the store is restored while it is open (DB-24).
/// A stopped handle refuses all further work.
pub(crate) struct RestoreDetector {
    /// The newest version that this handle has read.
    seen: Option<StoreVersion>,
    note: NoteWriter,
    /// The earliest time at which a commit updates the note.
    next_update: Instant,
    /// The modification time of the database file when a new connection last checked its version.
    modified_at: Option<SystemTime>,
}

impl RestoreDetector {
    pub(crate) fn new(conn: &Connection, database: &Path) -> Self {
        Self {
            seen: read_version(conn).ok(),
            note: NoteWriter::default(),
            next_update: Instant::now(),
            modified_at: modified_at(database),
        }
    }

    /// Writes the store's version to the note. Stops the handle if the version has gone back, and fails if the handle
    /// has stopped.
    pub(crate) fn update(&mut self, conn: &Connection, shared: &Shared) -> Result<(), Error> {
        shared.check_no_fault()?;
        if let Some(now) = self.checked_version(conn, shared)? {
            self.seen = Some(now);
            self.note.write(&shared.location.path, now);
        }
        Ok(())
    }

    /// Calls [`update`](Self::update), at most once in [`NOTE_INTERVAL`].
    pub(crate) fn after_commit(&mut self, conn: &Connection, shared: &Shared) {
        let now = Instant::now();
        if self.next_update <= now {
            self.next_update = now + NOTE_INTERVAL;
            // The error can be dropped: it means that the handle has stopped, which later operations report.
            drop(self.update(conn, shared));
        }
    }

    /// Like [`update`](Self::update), but also detects a file that was copied over the store. Only a new connection
    /// sees that file's content, because it has no cached pages.
    pub(crate) fn poll(&mut self, conn: &Connection, shared: &Shared) {
        let modified_at = modified_at(&shared.location.path);
        // `checked_version` itself stops the handle if the file was overwritten. The modification time is saved only
        // after a successful check, so the next poll repeats an inconclusive one.
        if modified_at != self.modified_at
            && shared.check_files().is_ok()
            && let Ok(fresh) = open_reader(&shared.location, &shared.options)
            && matches!(self.checked_version(&fresh, shared), Ok(Some(_)))
        {
            self.modified_at = modified_at;
        }
        drop(self.update(conn, shared));
    }

    /// Reads the store's version, or returns `None` if that is not possible now. Stops the handle if the file has an
    /// earlier version than before, or is another store.
    fn checked_version(&self, conn: &Connection, shared: &Shared) -> Result<Option<StoreVersion>, Error> {
        let is_replaced = |now: StoreVersion| {
            self.seen
                .is_some_and(|seen| seen.id != now.id || seen.is_ahead_of(now))
        };

        match read_version(conn) {
            Ok(now) if !is_replaced(now) => return Ok(Some(now)),
            // `ErrorCode::Unknown` means that the table is missing. If it was there before, the store of an older
            // release was restored. Other errors, such as a lock, prove nothing.
            Err(error) if error.sqlite_error_code() != Some(ErrorCode::Unknown) || self.seen.is_none() => {
                return Ok(None);
            }
            // The version has gone back, the file is another store, or the table has vanished.
            _ => {}
        }
        Err(shared.stop(Error::Restored(shared.location.path.clone())))
    }
}

fn modified_at(file: &Path) -> Option<SystemTime> {
    fs::metadata(file).and_then(|found| found.modified()).ok()
}
