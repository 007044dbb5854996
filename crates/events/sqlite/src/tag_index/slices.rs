//! The slices of the tag index: equal ranges of its key, each with the `seq` up to which it is complete.

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, params},
};

/// The number of slices. It is part of the file format.
pub(crate) const SLICES: usize = 128;

/// The slice of a tag key. A slice is a range of keys, and has runs of its own.
pub(crate) fn slice_of(tag: i64) -> usize {
    let spread = u128::from(tag.cast_unsigned() ^ (1 << 63)) * SLICES as u128;
    usize::try_from(spread >> 64).expect("a slice is below SLICES")
}

/// The lowest tag key of a slice.
pub(crate) fn slice_start(slice: usize) -> i64 {
    let start = ((slice as u128) << 64).div_ceil(SLICES as u128);
    (u64::try_from(start).unwrap_or(u64::MAX) ^ (1 << 63)).cast_signed()
}

/// The highest tag key of a slice.
pub(crate) fn slice_end(slice: usize) -> i64 {
    if slice + 1 < SLICES {
        slice_start(slice + 1) - 1
    } else {
        i64::MAX
    }
}

/// The state of all slices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Slices {
    /// The `seq` up to which the file has the rows of each.
    pub(crate) complete_to: Box<[i64]>,
    /// A random number for each, which changes with its runs.
    pub(crate) stamps: Box<[i64]>,
    /// The number of flushes so far.
    pub(crate) flushes: u64,
    /// True if the plain table has rows.
    pub(crate) has_unpacked: bool,
}

/// Tells all processes that the rows of a slice have changed.
pub(crate) fn restamp(sql: &Connection, slice: usize) -> Result<(), Error> {
    let mut read = sql.prepare_cached("SELECT stamps, random() FROM esker_event_store")?;
    let (mut stamps, stamp): ([u8; 8 * SLICES], i64) = read.query_row([], |row| row.try_into())?;
    stamps[8 * slice..][..8].copy_from_slice(&stamp.to_be_bytes());
    sql.prepare_cached("UPDATE esker_event_store SET stamps = ?1")?
        .execute([stamps])?;
    Ok(())
}

impl Slices {
    pub(crate) fn read(sql: &Connection) -> Result<Self, Error> {
        let mut statement = sql.prepare_cached(
            "SELECT slices, stamps, flushes, EXISTS (SELECT 1 FROM esker_unpacked_tag_rows) FROM esker_event_store",
        )?;
        let numbers = |bytes: [u8; 8 * SLICES]| {
            bytes
                .as_chunks()
                .0
                .iter()
                .copied()
                .map(i64::from_be_bytes)
                .collect()
        };
        let slices = statement.query_row([], |row| {
            Ok(Self {
                complete_to: numbers(row.get(0)?),
                stamps: numbers(row.get(1)?),
                flushes: row.get(2)?,
                has_unpacked: row.get(3)?,
            })
        })?;
        Ok(slices)
    }

    /// Writes what a flush changes.
    pub(crate) fn write(&self, sql: &Connection) -> Result<(), Error> {
        let slices: Vec<u8> = self
            .complete_to
            .iter()
            .flat_map(|seq| seq.to_be_bytes())
            .collect();
        sql.prepare_cached("UPDATE esker_event_store SET slices = ?1, flushes = ?2")?
            .execute(params![slices, self.flushes])?;
        Ok(())
    }

    /// The slice that is flushed next.
    pub(crate) fn next(&self) -> usize {
        usize::try_from(self.flushes % SLICES as u64).expect("a slice is below SLICES")
    }

    pub(crate) fn stamp_of(&self, tag: i64) -> i64 {
        self.stamps[slice_of(tag)]
    }

    /// The `seq` up to which every slice is complete.
    pub(crate) fn least(&self) -> i64 {
        self.complete_to.iter().copied().min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_cover_the_whole_range_of_tag_keys() {
        assert_eq!((slice_start(0), slice_of(i64::MIN)), (i64::MIN, 0));
        assert_eq!(slice_of(i64::MAX), SLICES - 1);
        for slice in 1..SLICES {
            assert_eq!(slice_of(slice_start(slice)), slice);
            assert_eq!(slice_of(slice_start(slice) - 1), slice - 1);
        }
    }
}
