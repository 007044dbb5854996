//! A bitmap of the removed events, with one bit for each offset in the change log (`seq`).
//!
//! Segments never change. So removing an event only sets its bit, and queries skip the rows of such events until a
//! merge drops them.
//!
//! The bitmap is stored in *pages* of `BYTES` bytes, each a row of `esker_removed_events`.

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, OptionalExtension as _, params},
};

use super::Row;

/// The bytes of a row of `esker_removed_events`. It is part of the file format.
const BYTES: usize = 1_000;
/// The number of offsets that a page covers.
const SEQS: usize = 8 * BYTES;

type Bits = Box<[u8; BYTES]>;

/// The pages that were read, in numbered chunks of consecutive pages. Most stores need one chunk. But
/// a store that has lost commits skips far ahead in its offsets, so that it uses none twice. A single vector of pages
/// would then be huge.
#[derive(Default)]
struct BitmapPages(Vec<(usize, Vec<Option<Bits>>)>);

impl BitmapPages {
    /// The number of pages in a chunk.
    const CHUNK: usize = 4_096;

    /// Returns the cache entry of a page, which is `None` until the page is read. Adds the entry if necessary.
    #[inline]
    fn slot(&mut self, page: usize) -> &mut Option<Bits> {
        let number = page / Self::CHUNK;
        let index = page % Self::CHUNK;
        let found = self.0.iter().position(|(other, _)| *other == number);
        let found = found.unwrap_or_else(|| {
            self.0.push((number, Vec::new()));
            self.0.len() - 1
        });

        let chunk = &mut self.0[found].1;
        if index >= chunk.len() {
            chunk.resize(index + 1, None);
        }
        &mut chunk[index]
    }
}

/// The page of an event's bit, the byte within that page, and the mask within that byte.
fn bit_position(seq: i64) -> (usize, usize, u8) {
    let seq = usize::try_from(seq).unwrap_or(0);
    (seq / SEQS, seq % SEQS / 8, 1 << (seq % 8))
}

/// Reads a page. A missing or short page is filled with zeros.
#[cold]
fn read(sql: &Connection, page: usize) -> Result<Bits, Error> {
    let mut statement = sql.prepare_cached("SELECT bits FROM esker_removed_events WHERE page = ?1")?;
    let mut bits: Vec<u8> = statement
        .query_row([page], |row| row.get(0))
        .optional()?
        .unwrap_or_default();
    bits.resize(BYTES, 0);
    Ok(bits.try_into().expect("it was resized"))
}

/// Marks an event as removed, or takes that back.
pub(crate) fn set(sql: &Connection, seq: i64, is_removed: bool) -> Result<(), Error> {
    let (page, byte, bit) = bit_position(seq);
    let mut bits = read(sql, page)?;
    bits[byte] = if is_removed {
        bits[byte] | bit
    } else {
        bits[byte] & !bit
    };

    sql.prepare_cached(
        "INSERT INTO esker_removed_events (page, bits) VALUES (?1, ?2) ON CONFLICT DO UPDATE SET bits = excluded.bits",
    )?
    .execute(params![page, &bits[..]])?;
    Ok(())
}

/// The pages that the earlier steps of a merge have read, kept because each step needs nearly all of them. They may
/// lack later removals. That is harmless: a merge only promises to drop the events that were removed before it
/// began.
#[derive(Default)]
pub(super) struct CachedBits {
    /// The merge's identity.
    merge: Vec<i64>,
    pages: BitmapPages,
}

/// The removed events, as one transaction sees them. Each page is read when it is first needed.
pub(crate) struct Removed<'c> {
    sql: &'c Connection,
    /// The newest offset. Only a corrupt index row can have a later one, and no page is read for it.
    last: i64,
    pages: BitmapPages,
}

impl<'c> Removed<'c> {
    pub(crate) fn new(sql: &'c Connection, last: i64) -> Self {
        Self {
            sql,
            last,
            pages: BitmapPages::default(),
        }
    }

    /// Like `new`, but reuses the pages in `known` if they were read for the merge with the identity `merge`.
    pub(super) fn resume(sql: &'c Connection, last: i64, known: CachedBits, merge: &[i64]) -> Self {
        let pages = if known.merge == merge {
            known.pages
        } else {
            BitmapPages::default()
        };
        Self { sql, last, pages }
    }

    /// Returns the pages that were read, for the next step of the merge with this identity.
    pub(super) fn into_known(self, merge: Vec<i64>) -> CachedBits {
        CachedBits {
            merge,
            pages: self.pages,
        }
    }

    /// Drops the rows of removed events.
    pub(super) fn drop_from(&mut self, rows: &mut Vec<Row>) -> Result<(), Error> {
        // A separate loop lets the processor overlap the cache misses of these look-ups.
        let mut are_removed = vec![false; rows.len()];
        for (is_removed, row) in are_removed.iter_mut().zip(&*rows) {
            *is_removed = self.has(row.key.seq)?;
        }

        let mut are_removed = are_removed.into_iter();
        rows.retain(|_| are_removed.next() == Some(false));
        Ok(())
    }

    /// Returns `true` if the event at this offset was removed.
    #[inline]
    pub(crate) fn has(&mut self, seq: i64) -> Result<bool, Error> {
        if seq > self.last {
            return Ok(false);
        }

        let (page, byte, bit) = bit_position(seq);
        let bits = match self.pages.slot(page) {
            Some(bits) => bits,
            slot => slot.insert(read(self.sql, page)?),
        };
        Ok(bits[byte] & bit != 0)
    }
}
