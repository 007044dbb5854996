//! Finds commits that SQLite has ignored when it recovered the write-ahead log (DB-25).
//!
//! When the first connection opens the file, SQLite's recovery reads the log, and ends silently at the first frame with
//! a wrong checksum. The later frames still have the log's salt, which distinguishes them from those that an earlier
//! log has left in the file. The format is that of <https://sqlite.org/fileformat2.html#walformat>.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::Path,
};

use rusqlite::Connection;

use crate::{connection::page_size, files::log_path};

const LOG_HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: usize = 24;

/// Returns `true` if several commits follow the recovered frames. One such commit proves no damage, because a crash can
/// leave the last commit partly written. If the check fails, the result is `false`.
///
/// No other process may have had the database open when `conn` opened it.
pub(crate) fn has_lost_commits(conn: &Connection, database: &Path) -> bool {
    let check = || -> Result<bool, Box<dyn std::error::Error>> {
        let mut log = File::open(log_path(database))?;
        let salt = salt_of(&mut log)?;
        // This pragma copies nothing. Its second column is the number of valid frames.
        let recovered: u64 = conn.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(1))?;
        let commits = commits_after(&mut log, salt, recovered, page_size(conn)?);

        // Another process may have opened the store meanwhile, and may write or restart the log.
        let recovered_now: u64 = conn.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(1))?;
        Ok(commits > 1 && recovered_now == recovered && salt_of(&mut log)? == salt)
    };
    check().unwrap_or(false)
}

/// Reads the salt, which is in bytes 16 to 24 of the log's header.
fn salt_of(log: &mut File) -> io::Result<u64> {
    let mut salt = [0; 8];
    log.seek(SeekFrom::Start(16))?;
    log.read_exact(&mut salt)?;
    Ok(u64::from_be_bytes(salt))
}

/// Counts the commits with this salt that follow the log's first `frames` frames.
fn commits_after(log: &mut File, salt: u64, frames: u64, page_size: u64) -> usize {
    let header = |frame: u64| {
        let mut header = [0; FRAME_HEADER_BYTES];
        let offset = LOG_HEADER_BYTES + frame * (FRAME_HEADER_BYTES as u64 + page_size);
        log.seek(SeekFrom::Start(offset)).ok()?;
        log.read_exact(&mut header).ok().map(|()| header)
    };

    // Only the last frame of a commit has the database's size in bytes 4 to 8.
    let is_commit = |header: &[u8; FRAME_HEADER_BYTES]| {
        // The frame's salt is in bytes 8 to 16.
        let frame_salt = u64::from_be_bytes(header.as_chunks().0[1]);
        // The damage may be a flipped bit in the salt of the log's header.
        header[4..8] != [0; 4] && (frame_salt ^ salt).count_ones() <= 1
    };

    (frames..).map_while(header).filter(is_commit).count()
}
