//! The work on the runs that no insert pays for: finishing merges, and dropping the rows of removed events (STORE-K10).

use std::time::Duration;

use esker_db_sqlite::{
    Error, Savepoint, Snapshot,
    rusqlite::{Connection, OptionalExtension as _},
};

use crate::{SqliteStore, tag_index::merging::Merger};

/// The age in seconds at which a run is rewritten, if it may have rows of removed events.
pub(crate) const PURGE_AFTER: i64 = 86_400;
/// The most writes with which a sweep purges, about a million rows. A large index would otherwise keep the disk busy for minutes.
pub(crate) const SWEEP_STEPS: u32 = 16;

const LAST_REMOVAL: &str = "SELECT max(forgotten_to, coalesce((SELECT max(seq) FROM esker_event_removals), 0)) FROM esker_event_store";
/// A slice with work, and whether that is a purge.
const DUE: &str = "SELECT slice, state = 'live' FROM esker_tag_runs \
    WHERE state <> 'live' OR began <= ?1 AND clean_to < ?2 LIMIT 1";

impl SqliteStore {
    /// Finishes merges, and drops the rows of removed events from the runs that were begun up to a time, in at most some writes.
    pub(crate) async fn purge_tag_rows(&self, began: i64, steps: u32) -> Result<(), Error> {
        let last_removal = |snapshot: &mut Snapshot<'_>| {
            Ok::<i64, Error>(
                snapshot
                    .connection()
                    .query_row(LAST_REMOVAL, [], |row| row.get(0))?,
            )
        };
        let removed_to = self.database.read(Duration::MAX, last_removal).await?;
        let due = move |sql: &Connection| -> Result<Option<(usize, bool)>, Error> {
            let mut statement = sql.prepare_cached(DUE)?;
            Ok(statement
                .query_row([began, removed_to], |row| row.try_into())
                .optional()?)
        };
        let look = move |snapshot: &mut Snapshot<'_>| due(snapshot.connection());
        for _ in 0..steps {
            if self.database.read(Duration::MAX, look).await?.is_none() {
                break;
            }
            self.merge(move |merger, sql| {
                // Many small slices share a commit.
                while let Some((slice, is_purge)) = due(sql)?
                    && merger.has_time()
                {
                    merger.purge(slice, is_purge)?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Changes the runs in a write of its own.
    pub(crate) async fn merge<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Merger<'_>, &Connection) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let writer = self.writer.clone();
        let write = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            work(&mut writer.merger(sql)?, sql)
        };
        self.database.checkpoint_early();
        self.database.write(write).await
    }
}
