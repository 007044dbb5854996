//! Reads a write-ahead log as SQLite's recovery does. The format is that of <https://sqlite.org/fileformat2.html#walformat>.
//!
//! Closing any descriptor of a file drops the process's POSIX locks on that file. SQLite holds none on the log, so it
//! is safe to open and close the log here.
//!
//! A log is a header followed by frames. All fields are big-endian.
//!
//! - The log's header has the magic number at byte 0, the page size at 8, the salt at 16, and a checksum at 24.
//! - A frame's header has the page number at byte 0, the database's size after a commit at 4, the log's salt at 8, and
//!   a checksum at 16. The checksum runs on from the previous frame, and covers the first 8 bytes and the page.
//!
//! `stamp.rs` uses this reader to check that a log belongs to its database file before SQLite applies it.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::Path,
};

use crate::files::log_path;

const LOG_HEADER: usize = 32;
const FRAME_HEADER: usize = 24;

/// The start of a log. The last bit is set if its checksums read big-endian words.
const MAGIC: u32 = 0x377f_0682;

/// A log with a valid header.
pub(super) struct LogReader {
    file: File,
    pub(super) salt: u64,
    page_size: usize,
    checksum: Checksum,
    /// The frame that was read last.
    frame: Vec<u8>,
}

/// One version of a page.
pub(super) struct Frame<'l> {
    pub(super) page_number: u32,
    /// The number of pages in the database, if this frame ends a commit.
    pub(super) commit_size: Option<u32>,
    pub(super) page: &'l [u8],
}

impl LogReader {
    /// Returns `None` for a log that cannot be read, or that SQLite would ignore.
    pub(super) fn open(database: &Path) -> Option<Self> {
        let mut file = File::open(log_path(database)).ok()?;
        let mut header = [0; LOG_HEADER];
        file.read_exact(&mut header).ok()?;

        let magic = word(&header, 0);
        let page_size = usize::try_from(word(&header, 8)).ok()?;
        let mut checksum = Checksum {
            is_big_endian: magic & 1 == 1,
            sums: [0; 2],
        };
        checksum.add(&header[..24]);

        let is_valid = magic & !1 == MAGIC
            && page_size.is_power_of_two()
            && (512..=65536).contains(&page_size)
            && checksum.matches(&header[24..]);
        is_valid.then(|| Self {
            file,
            salt: salt_at(&header, 16),
            page_size,
            checksum,
            frame: Vec::new(),
        })
    }

    /// Reads the next frame. The log ends at the first one that is incomplete, damaged or left from before a restart.
    pub(super) fn next_frame(&mut self) -> io::Result<Option<Frame<'_>>> {
        match self.read_frame() {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }

        let (header, page) = self.frame.split_at(FRAME_HEADER);
        self.checksum.add(&header[..8]);
        self.checksum.add(page);

        let frame = Frame {
            page_number: word(header, 0),
            commit_size: Some(word(header, 4)).filter(|pages| *pages > 0),
            page,
        };
        let is_valid =
            frame.page_number > 0 && salt_at(header, 8) == self.salt && self.checksum.matches(&header[16..]);
        Ok(is_valid.then_some(frame))
    }

    /// Reads the page in a frame without verifying it. The first frame has the number 1.
    pub(super) fn into_page(mut self, frame: u32) -> io::Result<Vec<u8>> {
        let skipped = u64::from(frame.saturating_sub(1)) * (FRAME_HEADER + self.page_size) as u64;
        self.file.seek(SeekFrom::Start(LOG_HEADER as u64 + skipped))?;
        self.read_frame()?;
        Ok(self.frame.split_off(FRAME_HEADER))
    }

    fn read_frame(&mut self) -> io::Result<()> {
        self.frame.resize(FRAME_HEADER + self.page_size, 0);
        self.file.read_exact(&mut self.frame)
    }
}

/// The salt of a database's present log.
pub(super) fn salt(database: &Path) -> Option<u64> {
    LogReader::open(database).map(|log| log.salt)
}

/// The running checksum of a log's header and frames.
struct Checksum {
    is_big_endian: bool,
    sums: [u32; 2],
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        let read = if self.is_big_endian {
            u32::from_be_bytes
        } else {
            u32::from_le_bytes
        };
        let [first, second] = &mut self.sums;
        // The bytes are read as pairs of 32-bit words.
        for [left, right] in bytes.as_chunks().0.as_chunks().0 {
            *first = first.wrapping_add(read(*left)).wrapping_add(*second);
            *second = second.wrapping_add(read(*right)).wrapping_add(*first);
        }
    }

    fn matches(&self, stored: &[u8]) -> bool {
        self.sums == [word(stored, 0), word(stored, 4)]
    }
}

/// The big-endian 32-bit number at this offset.
fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..].as_chunks().0[0])
}

fn salt_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..].as_chunks().0[0])
}
