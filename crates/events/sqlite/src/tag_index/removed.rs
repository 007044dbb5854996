//! A bit for each removed event. Its rows stay in their runs until a merge drops them.

use std::mem::swap;

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, OptionalExtension as _, params},
};

use super::Row;

/// The bytes of a row of `esker_removed_events`. It is part of the file format.
const BYTES: usize = 1_000;
const SEQS: usize = 8 * BYTES;

/// The row of an event, and its byte and its bit there.
fn place(seq: i64) -> (usize, usize, u8) {
    let seq = usize::try_from(seq).unwrap_or(0);
    (seq / SEQS, seq % SEQS / 8, 1 << (seq % 8))
}

/// The bits of a row, which are none if it is absent.
fn read(sql: &Connection, page: usize) -> Result<Vec<u8>, Error> {
    let mut statement = sql.prepare_cached("SELECT bits FROM esker_removed_events WHERE page = ?1")?;
    Ok(statement
        .query_row([page], |row| row.get(0))
        .optional()?
        .unwrap_or_default())
}

/// Marks an event as removed, or takes that back.
pub(crate) fn set(sql: &Connection, seq: i64, is_removed: bool) -> Result<(), Error> {
    let (page, byte, bit) = place(seq);
    let mut bits = read(sql, page)?;
    bits.resize(BYTES, 0);
    bits[byte] = if is_removed {
        bits[byte] | bit
    } else {
        bits[byte] & !bit
    };
    sql.prepare_cached(
        "INSERT INTO esker_removed_events (page, bits) VALUES (?1, ?2) ON CONFLICT DO UPDATE SET bits = excluded.bits",
    )?
    .execute(params![page, bits])?;
    Ok(())
}

/// The bits that the earlier steps of a merge have read. Each step needs nearly all of them, and they grow with the store.
///
/// Later removals may be missing, because the output is only clean up to the merge's beginning.
#[derive(Default)]
pub(super) struct Known {
    /// The merge's identity.
    merge: Vec<i64>,
    pages: Vec<Option<Vec<u8>>>,
}

/// The removed events of a snapshot. Each row of bits is read when it is first needed.
pub(crate) struct Removed<'c> {
    sql: &'c Connection,
    /// The newest offset. Only damage names a later one.
    last: i64,
    pages: Vec<Option<Vec<u8>>>,
}

impl<'c> Removed<'c> {
    pub(crate) fn new(sql: &'c Connection, last: i64) -> Self {
        Self {
            sql,
            last,
            pages: Vec::new(),
        }
    }

    /// Runs a step of the merge with this identity, with the bits that its earlier steps have read.
    pub(super) fn with<T>(
        &mut self,
        known: &mut Known,
        merge: Vec<i64>,
        step: impl FnOnce(&mut Self) -> T,
    ) -> T {
        if known.merge != merge {
            *known = Known {
                merge,
                pages: Vec::new(),
            };
        }
        swap(&mut self.pages, &mut known.pages);
        let done = step(self);
        swap(&mut self.pages, &mut known.pages);
        done
    }

    /// Drops the rows of removed events.
    pub(super) fn drop_from(&mut self, rows: &mut Vec<Row>) -> Result<(), Error> {
        // Without a branch on the bits, their look-ups wait for the memory at the same time.
        let mut kept = 0;
        for number in 0..rows.len() {
            let row = rows[number];
            rows[kept] = row;
            kept += usize::from(!self.has(row.key.seq)?);
        }
        rows.truncate(kept);
        Ok(())
    }

    #[inline]
    pub(crate) fn has(&mut self, seq: i64) -> Result<bool, Error> {
        let (page, byte, bit) = place(seq);
        let bits = match self.pages.get(page) {
            _ if seq > self.last => return Ok(false),
            Some(Some(bits)) => bits,
            _ => self.load(page)?,
        };
        Ok(bits.get(byte).is_some_and(|byte| byte & bit != 0))
    }

    #[cold]
    fn load(&mut self, page: usize) -> Result<&[u8], Error> {
        if page >= self.pages.len() {
            self.pages.resize(page + 1, None);
        }
        Ok(self.pages[page].insert(read(self.sql, page)?))
    }
}
