//! The change log as its readers use it (STORE-L02, L03).

use std::time::Duration;

use esker_db_sqlite::{Error as DatabaseError, Savepoint, Snapshot, epoch};
use esker_events_api::{BoxFuture, Change, ChangeLog, Error, LogPage, LogPosition, PageLimits};

use crate::{SqliteStore, log, store::error, view::newest_offset};

impl SqliteStore {
    /// Saves the position of a consumer within a write of the caller (STORE-L03). It commits together with the work that the
    /// consumer did for the changes up to there, or not at all.
    pub fn save_position_in(
        savepoint: &mut Savepoint<'_>,
        consumer: &str,
        position: LogPosition,
    ) -> Result<(), DatabaseError> {
        log::save_position(savepoint.connection(), consumer, position)
    }
}

impl ChangeLog for SqliteStore {
    fn changes(
        &self,
        after: Option<LogPosition>,
        limits: PageLimits,
    ) -> BoxFuture<'_, Result<LogPage, Error>> {
        Box::pin(async move {
            let epoch = self.database.epoch().await.map_err(error)?;
            let read =
                move |snapshot: &mut Snapshot<'_>| log::page(snapshot.connection(), epoch, after, limits);
            self.database.read(Duration::MAX, read).await.map_err(error)
        })
    }

    fn accepted_at(&self, offsets: Vec<i64>, bytes: usize) -> BoxFuture<'_, Result<Vec<Change>, Error>> {
        let read =
            move |snapshot: &mut Snapshot<'_>| log::accepted_at(snapshot.connection(), &offsets, bytes);
        Box::pin(async move { self.database.read(Duration::MAX, read).await.map_err(error) })
    }

    fn end(&self) -> BoxFuture<'_, Result<LogPosition, Error>> {
        Box::pin(async move {
            let epoch = self.database.epoch().await.map_err(error)?;
            let read = |snapshot: &mut Snapshot<'_>| newest_offset(snapshot.connection());
            let newest = self.database.read(Duration::MAX, read).await.map_err(error)?;
            Ok(LogPosition::new(epoch, newest))
        })
    }

    fn position_of(&self, consumer: String) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        Box::pin(async move {
            let epoch = self.database.epoch().await.map_err(error)?;
            let read = move |snapshot: &mut Snapshot<'_>| {
                let saved = log::position_of(snapshot.connection(), &consumer)?;
                let Some(saved) = saved else { return Ok(None) };
                // A restored backup has what the consumer had done by then, and its position too.
                let was_here = epoch::was(snapshot.connection(), saved.epoch())?;
                Ok::<_, DatabaseError>(Some(if was_here { saved.in_copy(epoch) } else { saved }))
            };
            self.database.read(Duration::MAX, read).await.map_err(error)
        })
    }

    fn save(&self, consumer: String, position: LogPosition) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let save =
                move |savepoint: &mut Savepoint<'_>| Self::save_position_in(savepoint, &consumer, position);
            self.database.write(save).await.map_err(error)
        })
    }

    fn forget(&self, consumer: String) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let forget =
                move |savepoint: &mut Savepoint<'_>| log::forget_consumer(savepoint.connection(), &consumer);
            self.database.write(forget).await.map_err(error)
        })
    }

    fn state_of(&self, name: String) -> BoxFuture<'_, Result<Option<Vec<u8>>, Error>> {
        let read = move |snapshot: &mut Snapshot<'_>| log::state_of(snapshot.connection(), &name);
        Box::pin(async move { self.database.read(Duration::MAX, read).await.map_err(error) })
    }

    fn save_state(&self, name: String, state: Option<Vec<u8>>) -> BoxFuture<'_, Result<(), Error>> {
        let save = move |savepoint: &mut Savepoint<'_>| {
            log::save_state(savepoint.connection(), &name, state.as_deref())
        };
        Box::pin(async move { self.database.write(save).await.map_err(error) })
    }
}
