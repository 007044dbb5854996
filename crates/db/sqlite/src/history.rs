//! Notices that a store has gone back to an earlier state, and lets its counters jump (DB-23).
//!
//! A jump is an update of `esker_history.jumped_to`. Each component has a trigger that moves its own counters, so a process
//! also moves those of components that it does not use.

mod note;

use std::{
    fs,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use rusqlite::{Connection, ErrorCode, Transaction, TransactionBehavior};

pub use self::note::note_path;
use self::note::{Note, Progress};
use crate::{Database, Error, Savepoint, Schema, Snapshot, epoch, open::open_reader, shared::Shared};

/// The table whose update is a jump. `AUTOINCREMENT` creates `sqlite_sequence`, from which the progress is read.
pub const SCHEMA: Schema = Schema {
    component: "history",
    tables: "CREATE TABLE esker_history (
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
    upgrades: &[],
};

const PROGRESS: &str = "SELECT id, jumped_to, ticks + (SELECT ifnull(max(id), 0) FROM esker_wakes) \
    + (SELECT ifnull(sum(seq), 0) FROM sqlite_sequence WHERE name GLOB 'esker_*') FROM esker_history";

const ID: &str = "SELECT id & 0xffffffff FROM esker_history";

const JUMP: &str = "UPDATE esker_history \
    SET jumped_to = max(jumped_to + max(?2 - jumped_at, 0), ?1) + step, jumped_at = max(jumped_at, ?2)";

/// The start of 2026. A jump also adds the milliseconds since the last one, or since this time, so that two restores of one backup differ.
const ORIGIN: Duration = Duration::from_hours(490_896);

/// The highest value that a clock can cause. It leaves a stream half of its offsets.
const LATEST: i64 = 1 << 39;

/// The shortest time between two updates of the note after commits.
const PAUSE: Duration = Duration::from_millis(100);

/// The reason to believe that a store has gone back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sign {
    Backup,
    /// `VACUUM INTO` and `.dump` make files without a write-ahead log.
    Copy,
    MissingLog,
    DamagedLog,
    Note,
}

impl Sign {
    fn text(self) -> &'static str {
        match self {
            Self::Backup => "is a restored backup",
            Self::Copy => "is a restored copy",
            Self::MissingLog => "has lost its write-ahead log",
            Self::DamagedLog => "has lost the commits after a damaged part of its write-ahead log",
            Self::Note => "has lost its latest commits, as after a restore or a crash of the machine",
        }
    }

    pub(crate) fn warn(self, database: &Path) {
        tracing::warn!(
            path = %database.display(),
            "the store {}; later events, deletions, bans and jobs are missing, and offsets and fences jump ahead",
            self.text()
        );
    }
}

fn progress(conn: &Connection) -> rusqlite::Result<Progress> {
    conn.prepare_cached(PROGRESS)?.query_one([], |row| {
        Ok(Progress {
            id: row.get(0)?,
            jumped_to: row.get(1)?,
            count: row.get(2)?,
        })
    })
}

/// The number that all copies of a store share.
pub async fn store_id(database: &Database) -> Result<u32, Error> {
    let read = |snapshot: &mut Snapshot<'_>| Ok(snapshot.connection().query_one(ID, [], |row| row.get(0))?);
    database.read(Duration::MAX, read).await
}

/// Returns `true` if the file has the table, which older versions lack.
pub(crate) fn exists(conn: &Connection) -> rusqlite::Result<bool> {
    conn.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'esker_history'")?
        .exists([])
}

/// Returns `true` if the note beside the file has seen a later state.
pub(crate) fn is_behind_note(conn: &Connection, database: &Path) -> bool {
    // The note is read first, because it follows the commits.
    note::read(database).is_some_and(|noted| progress(conn).is_ok_and(|own| noted.is_ahead_of(own)))
}

/// Lets the counters jump if the store has gone back. `earlier` is a sign that opening the file has removed.
pub(crate) fn resume(conn: &Connection, database: &Path, earlier: Option<Sign>) -> Result<(), Error> {
    let sign = |conn: &Connection| {
        let backup = epoch::is_left(conn)?.then_some(Sign::Backup);
        let note = || is_behind_note(conn, database).then_some(Sign::Note);
        Ok::<_, Error>(backup.or(earlier).or_else(note))
    };
    if sign(conn)?.is_none() {
        return Ok(());
    }
    let tx = Transaction::new_unchecked(conn, TransactionBehavior::Immediate)?;
    let Some(sign) = sign(&tx)? else { return Ok(()) };
    jump_in(&tx, database)?;
    epoch::choose(&tx)?;
    tx.commit().map_err(Error::of_commit)?;
    sign.warn(database);
    Ok(())
}

fn jump_in(conn: &Connection, database: &Path) -> rusqlite::Result<()> {
    let noted = note::read(database).map_or(0, |noted| noted.jumped_to.min(2 * LATEST));
    let age = (SystemTime::UNIX_EPOCH + ORIGIN).elapsed().unwrap_or_default();
    let now = i64::try_from(age.as_millis()).map_or(LATEST, |now| now.min(LATEST));
    conn.execute(JUMP, [noted, now]).map(drop)
}

/// Lets all counters of a store jump, because it has gone back without a sign.
pub async fn jump(database: &Database) -> Result<(), Error> {
    let path = database.path().to_owned();
    database
        .write(move |savepoint: &mut Savepoint<'_>| Ok(jump_in(savepoint.connection(), &path)?))
        .await
}

/// The writer's memory of how far the store has come.
pub(crate) struct History {
    seen: Option<Progress>,
    note: Note,
    next_update: Instant,
    /// The time at which the database file was last seen to change.
    modified: Option<SystemTime>,
}

impl History {
    pub(crate) fn new(conn: &Connection, database: &Path) -> Self {
        Self {
            seen: progress(conn).ok(),
            note: Note::default(),
            next_update: Instant::now(),
            modified: modified(database),
        }
    }

    /// Notes the store's progress. If that is less than before, the handle stops.
    pub(crate) fn update(&mut self, conn: &Connection, shared: &Shared) -> Result<(), Error> {
        shared.check_intact()?;
        if let Some(now) = self.compare(conn, shared)? {
            self.seen = Some(now);
            self.note.write(&shared.location.path, now);
        }
        Ok(())
    }

    pub(crate) fn after_commit(&mut self, conn: &Connection, shared: &Shared) {
        let now = Instant::now();
        if self.next_update <= now {
            self.next_update = now + PAUSE;
            drop(self.update(conn, shared));
        }
    }

    /// Also notices a file that was copied over the store. Only a new connection sees that, because it has no cached pages.
    pub(crate) fn poll(&mut self, conn: &Connection, shared: &Shared) {
        let modified = modified(&shared.location.path);
        if modified != self.modified
            && shared.check_files().is_ok()
            && let Ok(fresh) = open_reader(&shared.location, &shared.options)
            && matches!(self.compare(&fresh, shared), Ok(Some(_)))
        {
            self.modified = modified;
        }
        drop(self.update(conn, shared));
    }

    /// The progress, unless it cannot be read now.
    fn compare(&self, conn: &Connection, shared: &Shared) -> Result<Option<Progress>, Error> {
        let is_replaced = |now: Progress| {
            self.seen
                .is_some_and(|seen| seen.id != now.id || seen.is_ahead_of(now))
        };
        match progress(conn) {
            Ok(now) if !is_replaced(now) => return Ok(Some(now)),
            // The table is missing in the store of an older version.
            Err(error) if error.sqlite_error_code() != Some(ErrorCode::Unknown) || self.seen.is_none() => {
                return Ok(None);
            }
            _ => {}
        }
        Err(shared.stop(Error::Restored(shared.location.path.clone())))
    }
}

fn modified(file: &Path) -> Option<SystemTime> {
    fs::metadata(file).and_then(|found| found.modified()).ok()
}
