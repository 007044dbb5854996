//! The slices of the tag index: equal ranges of its key, each with the `seq` up to which it is complete.

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, params},
};

/// The number of slices. It is part of the file format.
pub(crate) const SLICES: usize = 128;

/// The slice of a tag key. A slice is a range of keys, so that a flush touches neighbouring pages.
pub(crate) fn slice_of(tag: i64) -> usize {
    let spread = u128::from(tag.cast_unsigned() ^ (1 << 63)) * SLICES as u128;
    usize::try_from(spread >> 64).expect("a slice is below SLICES")
}

/// The lowest tag key of a slice.
pub(crate) fn slice_start(slice: usize) -> i64 {
    let start = ((slice as u128) << 64).div_ceil(SLICES as u128);
    (u64::try_from(start).unwrap_or(u64::MAX) ^ (1 << 63)).cast_signed()
}

/// The `seq` up to which the file has the rows of each slice, and the number of flushes so far.
#[derive(Debug, Clone)]
pub(crate) struct Slices {
    pub(crate) complete_to: Box<[i64]>,
    pub(crate) flushes: u64,
}

impl Slices {
    pub(crate) fn read(sql: &Connection) -> Result<Self, Error> {
        let mut statement = sql.prepare_cached("SELECT slices, flushes FROM esker_event_store")?;
        let slices = statement.query_row([], |row| {
            let (chunks, _) = row.get_ref(0)?.as_blob()?.as_chunks::<8>();
            let complete_to = chunks.iter().map(|seq| i64::from_be_bytes(*seq)).collect();
            Ok(Self {
                complete_to,
                flushes: row.get(1)?,
            })
        })?;
        Ok(slices)
    }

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

    /// The number of times that the slice of a tag was flushed. Slices take turns.
    pub(crate) fn flushes_of(&self, tag: i64) -> u64 {
        (self.flushes + (SLICES - 1 - slice_of(tag)) as u64) / SLICES as u64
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
