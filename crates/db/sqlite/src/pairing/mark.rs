//! The mark: extra bytes after the last page of the database file, which show that the file is incomplete without its
//! write-ahead log. Only their number matters, so the file's size reveals them, and the file need not be opened.
//!
//! SQLite ignores them, because it takes the number of pages from the log or the file's header. It truncates them
//! when a checkpoint has copied the whole log.
//!
//! | bytes | meaning |
//! |---|---|
//! | 513 | The log has commits that the file lacks. |
//! | 1 | The same from Esker 0.1.3 or older, which adds it just before the commit. The log can still be empty. |
//! | 2 | The file is a backup that has had no complete checkpoint yet. |
//!
//! A marked file without a log has lost commits, which lets an open refuse it (`pairing.rs`).

use std::ffi::c_int;

use rusqlite::{Connection, DEFAULT_NAME, FileControl};

/// The smallest page of SQLite. Every page size is a multiple of it.
const SMALLEST_PAGE: u64 = 512;

/// The length of the mark. Older releases check the size modulo 512, and so take it for their single byte.
const LENGTH: u64 = SMALLEST_PAGE + 1;

/// The bytes after the last page of a backup.
pub(crate) const OF_BACKUP: [u8; 2] = [0; 2];

/// Returns `true` if a database file of this size has the mark of any release.
pub(crate) fn is_in(size: u64) -> bool {
    size % SMALLEST_PAGE == 1
}

/// Returns `true` if the file has the mark of 513 bytes. That mark is added only after a commit has reached the log,
/// so unlike the mark of 1 byte it proves that there was one.
pub(super) fn follows_commit(size: u64, page_size: u64) -> bool {
    size % page_size == LENGTH
}

/// Returns `true` if a database file of this size is a backup that nobody has opened yet.
pub(crate) fn is_of_backup(size: u64) -> bool {
    size % SMALLEST_PAGE == OF_BACKUP.len() as u64
}

/// Marks a file of this size, unless it has extra bytes already. No checkpoint may run meanwhile: it could write a
/// page to the same place.
pub(super) fn add(conn: &Connection, size: u64) {
    if !size.is_multiple_of(SMALLEST_PAGE) {
        return;
    }

    // SQLite extends the file itself, because closing another descriptor would drop its locks. It ignores a size hint
    // unless the file has a chunk size, so that is set to one byte, and then turned off again with 0.
    let set_chunk = |mut bytes: c_int| conn.file_control(DEFAULT_NAME, FileControl::ChunkSize(&mut bytes));
    let mut marked_size = i64::try_from(size + LENGTH).unwrap_or(i64::MAX);
    let added =
        set_chunk(1).and_then(|()| conn.file_control(DEFAULT_NAME, FileControl::SizeHint(&mut marked_size)));
    if let Err(error) = added.and(set_chunk(0)) {
        tracing::debug!(%error, "cannot mark the database file as behind its write-ahead log");
    }
}
