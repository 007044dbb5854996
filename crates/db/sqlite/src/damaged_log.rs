//! Finds commits that SQLite has ignored when it recovered the write-ahead log (DB-25).
//!
//! Recovery ends silently at the first frame with a wrong checksum. The later frames still have the log's salt.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::Path,
};

use rusqlite::Connection;

use crate::{files::log_path, open::page_size};

const LOG_HEADER: u64 = 32;
const FRAME_HEADER: usize = 24;

/// Returns `true` if several commits follow the recovered frames. A crash alone can tear the last one.
///
/// No process may have had the store open before this connection.
pub(crate) fn has_lost_commits(conn: &Connection, database: &Path) -> bool {
    let count = || -> Result<bool, Box<dyn std::error::Error>> {
        let mut log = File::open(log_path(database))?;
        let salt = salt_of(&mut log)?;
        let recovered: u64 = conn.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(1))?;
        let commits = commits_after(&mut log, salt, recovered, page_size(conn)?);
        // Another process may have opened the store meanwhile, and may write or restart the log.
        let now: u64 = conn.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(1))?;
        Ok(commits > 1 && now == recovered && salt_of(&mut log)? == salt)
    };
    count().unwrap_or(false)
}

fn salt_of(log: &mut File) -> io::Result<u64> {
    let mut salt = [0; 8];
    log.seek(SeekFrom::Start(16))?;
    log.read_exact(&mut salt)?;
    Ok(u64::from_be_bytes(salt))
}

fn commits_after(log: &mut File, salt: u64, frames: u64, page_size: u64) -> usize {
    let header = |frame: u64| {
        let mut header = [0; FRAME_HEADER];
        let place = LOG_HEADER + frame * (FRAME_HEADER as u64 + page_size);
        log.seek(SeekFrom::Start(place)).ok()?;
        log.read_exact(&mut header).ok().map(|()| header)
    };
    let is_commit = |header: &[u8; FRAME_HEADER]| {
        let own = u64::from_be_bytes(header.as_chunks().0[1]);
        // The damage may be a bit of the log's own salt.
        header[4..8] != [0; 4] && (own ^ salt).count_ones() <= 1
    };
    (frames..).map_while(header).filter(is_commit).count()
}
