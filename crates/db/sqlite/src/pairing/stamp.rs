//! The stamp, which shows whether a write-ahead log belongs to a database file (see `pairing.rs`).
//!
//! A log *continues* a file if it holds the commits that follow the file's state.
//!
//! The stamp is one row of `esker_schema`, named `log stamp ID PREVIOUS SALT`. Older releases ignore it.
//!
//! `ID` is random, and `PREVIOUS` is the id of the stamp that this one replaces. `SALT` is the random number in the
//! header of the log in which the stamp was made. So a byte search of a log's pages for stamps with its salt finds
//! exactly those that were made in it. It skips a stamp that a restored backup has brought, and an imitation in stored
//! content, whose author cannot know the salt.
//!
//! Stamps form a chain, and reach the file only through the log. So a log that continues a file either made the file's
//! stamp, or made the stamp that replaces it. A log that has only other stamps is from another moment or another store.

use std::{collections::HashSet, io, path::Path};

use rusqlite::{Connection, OptionalExtension as _, Transaction, TransactionBehavior, params};

use super::log::{self, LogReader};
use crate::{Error, checkpoint, connection::connect_to_file_alone};

const PREFIX: &str = "log stamp ";

const READ: &str = "SELECT component, version FROM esker_schema WHERE component GLOB 'log stamp *'";
const DELETE: &str = "DELETE FROM esker_schema WHERE component GLOB 'log stamp *'";
const INSERT: &str = "INSERT INTO esker_schema (component, version) VALUES (?1, ?2)";

/// Stands for the stamp's id if a file has never been stamped.
const UNSTAMPED: u64 = 0;

#[derive(Clone, Copy)]
struct Stamp {
    id: u64,
    previous: u64,
    salt: u64,
}

impl Stamp {
    /// Parses a stamp's name at the start of these bytes, and ignores what follows it.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let fields = bytes.strip_prefix(PREFIX.as_bytes())?;
        let field = |index: usize| {
            // Each field has 16 digits and a space.
            let digits = fields.get(17 * index..)?.get(..16)?;
            u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
        };
        Some(Self {
            id: field(0)?,
            previous: field(1)?,
            salt: field(2)?,
        })
    }

    /// Replaces the stored stamp with this one. The `version` column repeats the id at the row's end, which reveals a
    /// page that a power cut has left partly written.
    fn store(self, conn: &Connection) -> rusqlite::Result<()> {
        let name = format!(
            "{PREFIX}{:016x} {:016x} {:016x}",
            self.id, self.previous, self.salt
        );
        conn.execute(DELETE, [])?;
        conn.execute(INSERT, params![name, self.id.cast_signed()])
            .map(drop)
    }
}

/// The stamps in a page that were made in the log with this salt.
fn made_in(page: &[u8], salt: u64) -> impl Iterator<Item = Stamp> {
    let starts = (0..page.len()).filter(|start| page[*start] == PREFIX.as_bytes()[0]);
    starts
        .filter_map(|start| Stamp::parse(&page[start..]))
        .filter(move |stamp| stamp.salt == salt)
}

/// The id of the stored stamp: `UNSTAMPED` if there is no row, and `None` if the row is damaged.
fn read(conn: &Connection) -> rusqlite::Result<Option<u64>> {
    let id = conn.query_row(READ, [], |row| {
        let repeated = row.get::<_, i64>(1)?.cast_unsigned();
        let stamp = Stamp::parse(row.get_ref(0)?.as_bytes()?);
        Ok(stamp.map(|stamp| stamp.id).filter(|id| *id == repeated))
    });
    Ok(id.optional()?.unwrap_or(Some(UNSTAMPED)))
}

/// Makes a stamp as the last change of the open transaction. Returns the salt of the log that gets the commit.
pub(crate) fn add(conn: &Connection, database: &Path) -> rusqlite::Result<Option<u64>> {
    let mut stamp = Stamp {
        // SQLite stores every integer in this range in eight bytes, so the row never needs more space.
        id: fastrand::u64(1 << 62..1 << 63),
        previous: read(conn)?.unwrap_or(UNSTAMPED),
        salt: 0,
    };

    // The stamp is stored twice, because its salt is not known yet: SQLite may restart the log, with a new salt, when
    // it writes a transaction's first page. `cache_flush` forces that write.
    stamp.store(conn)?;
    conn.cache_flush()?;
    let salt = log::salt(database);

    // The second write has the real salt. The stamp's page becomes the commit's last frame.
    stamp.salt = salt.unwrap_or(0);
    stamp.store(conn)?;
    Ok(salt)
}

/// Makes a stamp in a transaction of its own.
pub(crate) fn commit(conn: &Connection, database: &Path) -> Result<(), Error> {
    let committed = Transaction::new_unchecked(conn, TransactionBehavior::Immediate).and_then(|tx| {
        add(&tx, database)?;
        tx.commit()
    });
    committed.map_err(|cause| checkpoint::failed_flush(&cause, database).unwrap_or_else(|| cause.into()))
}

/// Returns `true` if this frame of the log has a stamp that was made in this log.
pub(super) fn is_in_frame(database: &Path, frame: u32) -> bool {
    LogReader::open(database).is_some_and(|log| {
        let salt = log.salt;
        log.into_page(frame)
            .is_ok_and(|page| made_in(&page, salt).next().is_some())
    })
}

/// The evidence in a database file, without its log.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileEvidence {
    stamp: u64,
    /// SQLite's `schema_version`, which every change of a table's definition increases.
    schema_version: i32,
}

/// Returns `true` only with proof that the log does not continue the database file.
pub(super) fn contradicts_log(database: &Path) -> bool {
    let (Some(file), Some(mut log)) = (of_file_alone(database), LogReader::open(database)) else {
        return false;
    };

    // Another process may be using the store, and may have run a checkpoint or restarted the log between the reads. So
    // the proof counts only if the file's evidence and the log's salt are still the same afterwards.
    excludes(&mut log, file).unwrap_or(false)
        && of_file_alone(database) == Some(file)
        && log::salt(database) == Some(log.salt)
}

/// Reads the file's evidence without applying the log. Returns `None` if that fails: an interrupted checkpoint can
/// leave the file unreadable without its log.
fn of_file_alone(database: &Path) -> Option<FileEvidence> {
    let conn = connect_to_file_alone(database).ok()?;
    let check: String = conn
        .query_row("PRAGMA quick_check(esker_schema)", [], |row| row.get(0))
        .ok()?;
    Some(FileEvidence {
        stamp: read(&conn).ok()?.filter(|_| check == "ok")?,
        schema_version: conn
            .query_row("PRAGMA schema_version", [], |row| row.get(0))
            .ok()?,
    })
}

/// The `schema_version` in a copy of the database's first page.
fn schema_version_in(first_page: &[u8]) -> Option<i32> {
    const OFFSET: usize = 40;
    first_page
        .get(OFFSET..)?
        .first_chunk()
        .copied()
        .map(i32::from_be_bytes)
}

/// Returns `true` if this log cannot continue a file in this state: it has older definitions of the tables, or it
/// has stamps of which none makes or replaces the file's stamp.
fn excludes(log: &mut LogReader, file: FileEvidence) -> io::Result<bool> {
    let salt = log.salt;
    // The ids of the stamps in the log's commits so far, and the pages that held them.
    let mut stamp_ids = HashSet::new();
    let mut pages_with_stamps = HashSet::new();
    // The pages that were written by commits without a new stamp.
    let mut pages_of_other_commits = HashSet::<u32>::new();
    // The database's smallest size in pages after any commit, and the highest `schema_version` of any commit.
    let mut smallest_size = u32::MAX;
    let mut committed_version = None;

    // These collect the frames of the present commit. Frames after the last commit do not count.
    let mut pages = Vec::new();
    let mut stamps = Vec::new();
    let mut schema_version = None;
    while let Some(frame) = log.next_frame()? {
        if frame.page_number == 1 {
            schema_version = schema_version_in(frame.page);
        }
        pages.push(frame.page_number);
        stamps.extend(made_in(frame.page, salt).map(|stamp| (frame.page_number, stamp)));
        // Only the last frame of a commit has a size.
        let Some(size) = frame.commit_size else { continue };

        let stamps_before = stamp_ids.len();
        for (page, stamp) in stamps.drain(..) {
            // The log made or replaced the file's stamp, so it continues the file.
            if stamp.id == file.stamp || stamp.previous == file.stamp {
                return Ok(false);
            }
            stamp_ids.insert(stamp.id);
            pages_with_stamps.insert(page);
        }
        if stamp_ids.len() == stamps_before {
            pages_of_other_commits.extend(&pages);
        }
        pages.clear();
        smallest_size = smallest_size.min(size);
        committed_version = committed_version.max(schema_version);
    }

    // A log from before a migration may have no stamp. Applying it would overwrite the new tables with old pages.
    if committed_version.is_some_and(|version| version < file.schema_version) {
        return Ok(true);
    }

    // None of the log's stamps matches the file's. There is one harmless explanation: another program has replaced or
    // removed the row through this log, for example by restoring a backup into the open store. Its commit has no new
    // stamp, and has rewritten the row's page or truncated the database before that page. So the mismatch is proof only
    // if neither has happened to any page with a stamp.
    let is_undisturbed = |page: &u32| *page <= smallest_size && !pages_of_other_commits.contains(page);
    Ok(!stamp_ids.is_empty() && pages_with_stamps.iter().all(is_undisturbed))
}
