//! Writes the waiting rows to the file, as a new run of their slice.

use std::sync::Arc;

use esker_db_sqlite::{Error, Savepoint, rusqlite::Connection};

use crate::{
    tag_index::{compaction::Compactor, slices::Slices},
    writing::{EventWriter, added::Added},
};

impl EventWriter {
    /// Flushes up to `most` slices in turn, until `due` rows have stopped waiting.
    pub(crate) fn flush(&self, savepoint: &mut Savepoint<'_>, most: usize, due: usize) -> Result<(), Error> {
        Added::of(savepoint, &self.tag_cache)?;
        let sql = savepoint.connection();
        let (mut slices, mut merger) = (Slices::read(sql)?, self.merger(sql)?);
        merger.least_inputs = self.tag_cache.bulk_load.least_inputs();
        let (mut flushed, mut done) = (Vec::new(), 0);
        while flushed.len() < most && done < due {
            let slice = slices.next();
            let (derived_to, mut rows) = self.tag_cache.waiting(slice, slices.complete_to[slice]);
            debug_assert!(
                rows.iter()
                    .all(|row| (slices.complete_to[slice] + 1..=derived_to).contains(&row.key.seq)),
                "a flush writes only rows that the file lacks, and all are within the new bound"
            );
            rows.sort_unstable_by(|a, b| b.cmp(a));
            merger.add(slice, &rows)?;
            (slices.complete_to[slice], slices.flushes) = (derived_to, slices.flushes + 1);
            flushed.push((slice, derived_to));
            done += rows.len();
        }
        slices.write(sql)?;
        self.tag_cache.bulk_load.count(done);
        let tag_cache = Arc::clone(&self.tag_cache);
        savepoint.after_commit(move || tag_cache.flushed(flushed));
        Ok(())
    }

    pub(crate) fn merger<'c>(&'c self, sql: &'c Connection) -> Result<Compactor<'c>, Error> {
        Compactor::new(sql, &self.tag_cache.runs, self.options.clock.now())
    }
}
