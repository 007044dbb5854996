//! The shards of the tag index: equal ranges of its keys. The tables call a shard `slice`.
//!
//! The shards are flushed in rotation. The one row of `esker_event_store` keeps the state of all shards, as blobs with
//! a big-endian `i64` for each shard.

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, params},
};

/// The number of shards. It is part of the file format.
pub(crate) const SHARDS: usize = 128;

/// The shard of a tag key. A shard is a range of keys, and has segments of its own.
pub(crate) fn shard_of(tag: i64) -> usize {
    // Flipping the sign bit maps the signed keys to unsigned ones in the same order. The shard is then `key * SHARDS /
    // 2^64`.
    let spread = u128::from(tag.cast_unsigned() ^ (1 << 63)) * SHARDS as u128;
    usize::try_from(spread >> 64).expect("a shard is below SHARDS")
}

/// The lowest tag key of a shard.
pub(crate) fn shard_start(shard: usize) -> i64 {
    // The inverse of `shard_of`: scale back, rounding up, and flip the sign bit again.
    let start = ((shard as u128) << 64).div_ceil(SHARDS as u128);
    (u64::try_from(start).unwrap_or(u64::MAX) ^ (1 << 63)).cast_signed()
}

/// The highest tag key of a shard.
pub(crate) fn shard_end(shard: usize) -> i64 {
    if shard + 1 < SHARDS {
        shard_start(shard + 1) - 1
    } else {
        i64::MAX
    }
}

/// The state of all shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shards {
    /// For each shard, the `seq` up to which its segments have all rows.
    pub(crate) complete_to: Box<[i64]>,
    /// For each shard, a random number that changes with its segments. Caches use it to detect stale entries.
    pub(crate) stamps: Box<[i64]>,
    /// The number of flushes so far.
    pub(crate) flushes: u64,
    /// True if the table of an older file format still has index rows, which are not packed into segments
    /// (`unpacked.rs`).
    pub(crate) has_unpacked: bool,
}

/// Gives a shard a new random stamp, which tells the caches of all processes that its rows have changed.
pub(crate) fn restamp(sql: &Connection, shard: usize) -> Result<(), Error> {
    let mut read = sql.prepare_cached("SELECT stamps, random() FROM esker_event_store")?;
    let (mut stamps, stamp): ([u8; 8 * SHARDS], i64) = read.query_row([], |row| row.try_into())?;
    stamps[8 * shard..][..8].copy_from_slice(&stamp.to_be_bytes());
    sql.prepare_cached("UPDATE esker_event_store SET stamps = ?1")?
        .execute([stamps])?;
    Ok(())
}

impl Shards {
    /// Reads the state from the file. The column `slices` holds `complete_to`.
    pub(crate) fn read(sql: &Connection) -> Result<Self, Error> {
        let mut statement = sql.prepare_cached(
            "SELECT slices, stamps, flushes, EXISTS (SELECT 1 FROM esker_unpacked_tag_rows) FROM esker_event_store",
        )?;
        let numbers = |bytes: [u8; 8 * SHARDS]| {
            bytes
                .as_chunks()
                .0
                .iter()
                .copied()
                .map(i64::from_be_bytes)
                .collect()
        };

        let shards = statement.query_row([], |row| {
            Ok(Self {
                complete_to: numbers(row.get(0)?),
                stamps: numbers(row.get(1)?),
                flushes: row.get(2)?,
                has_unpacked: row.get(3)?,
            })
        })?;
        Ok(shards)
    }

    /// Writes `complete_to` and `flushes`, which a flush changes. `restamp` writes the stamps.
    pub(crate) fn write(&self, sql: &Connection) -> Result<(), Error> {
        let shards: Vec<u8> = self
            .complete_to
            .iter()
            .flat_map(|seq| seq.to_be_bytes())
            .collect();
        sql.prepare_cached("UPDATE esker_event_store SET slices = ?1, flushes = ?2")?
            .execute(params![shards, self.flushes])?;
        Ok(())
    }

    /// The shard that is flushed next.
    pub(crate) fn next(&self) -> usize {
        usize::try_from(self.flushes % SHARDS as u64).expect("a shard is below SHARDS")
    }

    /// The stamp of the shard that has this tag key.
    pub(crate) fn stamp_of(&self, tag: i64) -> i64 {
        self.stamps[shard_of(tag)]
    }

    /// The `seq` up to which every shard is complete.
    pub(crate) fn least(&self) -> i64 {
        self.complete_to.iter().copied().min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_cover_the_whole_range_of_tag_keys() {
        assert_eq!((shard_start(0), shard_of(i64::MIN)), (i64::MIN, 0));
        assert_eq!(shard_of(i64::MAX), SHARDS - 1);
        for shard in 1..SHARDS {
            assert_eq!(shard_of(shard_start(shard)), shard);
            assert_eq!(shard_of(shard_start(shard) - 1), shard - 1);
        }
    }
}
