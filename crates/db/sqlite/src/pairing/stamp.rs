//! The stamp: one row of `esker_schema`, named `log stamp ID PREVIOUS SALT`. It shows whether a write-ahead log
//! continues a database file (see `pairing.rs`). Older releases ignore it.
//!
//! `PREVIOUS` is the id of the stamp that this one replaces. `SALT` is the random number in the header of the log
//! in which the stamp was made. So a plain search of the log's pages finds the stamps that were made there. It finds
//! neither a restored stamp, nor an imitation in stored content, whose author cannot know the salt.
//!
//! Each of the log's *frames* holds one version of a page, and a *checkpoint* copies them to the database file. Stamps
//! form a chain, and reach the file only through the log. So a log that continues a file either made the file's stamp,
//! or made the stamp that replaces it. A log that has only other stamps is from another moment or another store.

use std::{collections::HashSet, io, path::Path};

use rusqlite::{Connection, OptionalExtension as _, Transaction, TransactionBehavior, params};

use super::log::{self, LogReader};
use crate::{Error, checkpoint, open::connect_to_file_alone};

const PREFIX: &str = "log stamp ";

const READ: &str = "SELECT component, version FROM esker_schema WHERE component GLOB 'log stamp *'";
const DELETE: &str = "DELETE FROM esker_schema WHERE component GLOB 'log stamp *'";
const INSERT: &str = "INSERT INTO esker_schema (component, version) VALUES (?1, ?2)";

/// The id of a file that has never been stamped.
const UNSTAMPED: u64 = 0;

#[derive(Clone, Copy)]
struct Stamp {
    id: u64,
    previous: u64,
    salt: u64,
}

impl Stamp {
    /// Parses the start of these bytes.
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

/// The id of the stored stamp, or `None` if its row is damaged.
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
        // All such ids take eight bytes, so the row never needs more space.
        id: fastrand::u64(1 << 62..1 << 63),
        previous: read(conn)?.unwrap_or(UNSTAMPED),
        salt: 0,
    };

    // The stamp is stored twice, because its salt is not known yet: SQLite may restart the log, with a new salt, when
    // it writes a transaction's first page. `cache_flush` forces that write.
    stamp.store(conn)?;
    conn.cache_flush()?;
    let salt = log::salt(database);

    // The page that changes here becomes the commit's last frame.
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

/// Returns `true` if this frame of the log has one of the log's stamps.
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

    // If the store is in use after all, a checkpoint or a restart may have come between the reads.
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
    // These describe the commits so far: the ids of their stamps, the pages that held stamps, the pages of commits that
    // made no new stamp, the database's smallest size in pages, and the highest `schema_version`.
    let mut stamp_ids = HashSet::new();
    let mut pages_with_stamps = HashSet::new();
    let mut pages_of_other_commits = HashSet::<u32>::new();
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

    // A log from before an upgrade may have no stamp, and would put the old tables' pages into the new ones.
    if committed_version.is_some_and(|version| version < file.schema_version) {
        return Ok(true);
    }

    // The log's stamps do not match the file's. That is proof only if no commit without a stamp has rewritten or cut
    // off their pages. Another program may have replaced or removed the row, for example by restoring a backup into the
    // open store.
    let is_undisturbed = |page: &u32| *page <= smallest_size && !pages_of_other_commits.contains(page);
    Ok(!stamp_ids.is_empty() && pages_with_stamps.iter().all(is_undisturbed))
}
