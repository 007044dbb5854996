//! Writes the unflushed rows to the file, as a new segment of their shard.
//!
//! A flush writes the segment and raises the shard's [`complete_to`](Shards::complete_to) in one transaction.

use std::sync::Arc;

use esker_db_sqlite::{Error, Savepoint, rusqlite::Connection};

use crate::{
    tag_index::{compaction::Compactor, shards::Shards},
    writing::{SharedState, added::Added},
};

impl SharedState {
    /// Flushes shards in round-robin order, until it has written `most` shards or at least `due` rows.
    pub(crate) fn flush(&self, savepoint: &mut Savepoint<'_>, most: usize, due: usize) -> Result<(), Error> {
        Added::of(savepoint, &self.memtable)?;
        let sql = savepoint.connection();
        let mut shards = Shards::read(sql)?;
        let mut compactor = self.compactor(sql)?;
        compactor.least_inputs = self.memtable.bulk_load.least_inputs();

        let mut flushed = Vec::new();
        let mut done = 0;
        while flushed.len() < most && done < due {
            let shard = shards.next();
            // The memtable has the rows of all events up to the offset `derived_to`.
            let (derived_to, mut rows) = self.memtable.unflushed(shard, shards.complete_to[shard]);
            debug_assert!(
                rows.iter()
                    .all(|row| (shards.complete_to[shard] + 1..=derived_to).contains(&row.key.seq)),
                "a flush writes only rows that the file lacks, and all are within the new bound"
            );

            // A segment has its rows in descending order.
            rows.sort_unstable_by(|a, b| b.cmp(a));
            compactor.add(shard, &rows)?;

            shards.complete_to[shard] = derived_to;
            shards.flushes += 1;
            flushed.push((shard, derived_to));
            done += rows.len();
        }

        shards.write(sql)?;
        self.memtable.bulk_load.count(done);

        // Readers need these rows in the memtable until the new segments are committed.
        let memtable = Arc::clone(&self.memtable);
        savepoint.after_commit(move || memtable.drop_flushed(flushed));
        Ok(())
    }

    /// Returns a `Compactor`, which adds and merges segments on this connection.
    pub(crate) fn compactor<'c>(&'c self, sql: &'c Connection) -> Result<Compactor<'c>, Error> {
        Compactor::new(sql, &self.memtable.segments, self.options.clock.now())
    }
}
