//! The work on the runs that no insert pays for: packing, and dropping the rows of removed events (STORE-K10).

use std::time::Duration;

use esker_db_sqlite::{
    Error, Savepoint, Snapshot,
    rusqlite::{Connection, OptionalExtension as _},
};

use crate::{
    SqliteStore,
    tag_index::{
        merging::Merger,
        slices::{SLICES, Slices, slice_of},
        unpacked,
    },
};

/// The age in seconds at which a run is rewritten, if it may have rows of removed events.
pub(crate) const PURGE_AFTER: i64 = 86_400;
/// The rows that one write packs.
const PACKED: usize = 16_000;

const LAST_REMOVAL: &str = "SELECT max(forgotten_to, coalesce((SELECT max(seq) FROM esker_event_removals), 0)) FROM esker_event_store";
/// A slice with work, and whether that is a purge.
const DUE: &str = "SELECT slice, state = 'live' FROM esker_tag_runs \
    WHERE state <> 'live' OR began <= ?1 AND clean_to < ?2 LIMIT 1";

impl SqliteStore {
    /// Packs all rows of the plain table, from the last slice to the first.
    pub(crate) async fn pack_tag_rows(&self) -> Result<(), Error> {
        let has_unpacked =
            |snapshot: &mut Snapshot<'_>| Ok::<_, Error>(Slices::read(snapshot.connection())?.has_unpacked);
        let mut tenths = None;
        while self.database.read(Duration::MAX, has_unpacked).await? {
            let reached = self
                .merge(|merger, sql| {
                    let rows = unpacked::take(sql, PACKED)?;
                    for rows in rows.chunk_by(|a, b| slice_of(a.tag) == slice_of(b.tag)) {
                        merger.add(slice_of(rows[0].tag), rows)?;
                    }
                    Ok(rows.get(PACKED - 1).map_or(0, |row| slice_of(row.tag) + 1))
                })
                .await?;
            let done = (SLICES - reached) * 10 / SLICES;
            if tenths.replace(done).map_or(done < 10, |told| told != done) {
                tracing::info!(percent = done * 10, "packing the tag index");
            }
        }
        Ok(())
    }

    /// Finishes all merges, and drops the rows of removed events from the runs that were begun up to a time.
    pub(crate) async fn purge_tag_rows(&self, began: i64) -> Result<(), Error> {
        self.pack_tag_rows().await?;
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
        while self.database.read(Duration::MAX, look).await?.is_some() {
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

    async fn merge<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Merger<'_>, &Connection) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let writer = self.writer.clone();
        let write = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            work(&mut writer.merger(sql)?, sql)
        };
        self.database.write(write).await
    }
}
