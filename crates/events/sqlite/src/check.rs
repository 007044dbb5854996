//! The check of a store (STORE-K06): the file, the change log, the events with their index rows, the sums and the figures.

mod figures;
mod file;
mod index;
mod log;
mod tags;

use std::time::Duration;

use esker_db_sqlite::{Error as DatabaseError, Savepoint, Snapshot, rusqlite::Connection};
use esker_events_api::{Check, Error, Reporter, check::compare, quarantine};

use crate::{SqliteStore, store::error};

impl SqliteStore {
    /// Runs every check, and reports each problem. With `check.repair`, it also repairs what it can.
    pub(crate) async fn check_all(&self, check: Check, report: Reporter<'_>) -> Result<(), Error> {
        if !file::is_intact(&self.database, report).await.map_err(error)?
            || !self.check_segments(check.repair, report).await?
        {
            // The other checks would fail, or report only consequences of this damage.
            return Ok(());
        }

        self.check_log(check.repair, report).await?;
        let index = index::CheckedTables::new(self).await?;
        compare(&index, check, report).await?;
        if check.repair {
            self.finish_repair().await?;
        }

        quarantine::check(self, check, report).await?;
        self.check_figures(check.repair, report).await
    }

    /// Runs a part of a check in a write if `writes` is true, and otherwise in a snapshot.
    async fn read_or_write<T: Send + 'static>(
        &self,
        writes: bool,
        work: impl FnOnce(&Connection) -> Result<T, DatabaseError> + Send + 'static,
    ) -> Result<T, Error> {
        let done = if writes {
            let write = move |savepoint: &mut Savepoint<'_>| work(savepoint.connection());
            self.database.write(write).await
        } else {
            let read = move |snapshot: &mut Snapshot<'_>| work(snapshot.connection());
            self.database.read(Duration::MAX, read).await
        };
        done.map_err(error)
    }
}
