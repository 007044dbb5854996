//! The store's implementation of [`ChangeLog`] (STORE-L02, L03). The statements are in `log.rs`.

use esker_db_postgres::{Error as DatabaseError, OpenTransaction};
use esker_events_api::{BoxFuture, Change, ChangeLog, Error, LogPage, LogPosition, PageLimits};

use crate::{PostgresStore, fail_over, log, store::error};

impl PostgresStore {
    /// Saves the position of a consumer within the caller's transaction (STORE-L03). It commits together with the work
    /// that the consumer did for the changes up to there, or not at all.
    pub async fn save_position_in(
        transaction: &mut OpenTransaction,
        consumer: &str,
        position: LogPosition,
    ) -> Result<(), DatabaseError> {
        log::save_position(transaction, consumer, position).await
    }
}

impl ChangeLog for PostgresStore {
    fn changes(
        &self,
        after: Option<LogPosition>,
        limits: PageLimits,
    ) -> BoxFuture<'_, Result<LogPage, Error>> {
        Box::pin(async move { log::page(&self.shared, after, limits).await.map_err(error) })
    }

    fn accepted_at(&self, offsets: Vec<i64>, bytes: usize) -> BoxFuture<'_, Result<Vec<Change>, Error>> {
        Box::pin(async move {
            log::accepted_at(&self.shared, offsets, bytes)
                .await
                .map_err(error)
        })
    }

    fn end(&self) -> BoxFuture<'_, Result<LogPosition, Error>> {
        Box::pin(async move { log::end(self.database()).await.map_err(error) })
    }

    fn position_of(&self, consumer: String) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        Box::pin(async move { log::position_of(self.database(), &consumer).await.map_err(error) })
    }

    fn save(&self, consumer: String, position: LogPosition) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let save = async {
                let mut transaction = self.database().begin_short().await?;
                Self::save_position_in(&mut transaction, &consumer, position).await?;
                transaction.commit().await
            };
            save.await.map_err(error)
        })
    }

    fn forget(&self, consumer: String) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            log::forget_consumer(self.database(), &consumer)
                .await
                .map_err(error)
        })
    }

    fn resume_after(&self, seen: LogPosition) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let end = self.end().await?;
            // A reader that has seen more than the log has is proof of a fail-over or a restore.
            if end.epoch() == seen.epoch() && end.offset() < seen.offset() {
                fail_over::resume(self.database(), seen.offset())
                    .await
                    .map_err(error)?;
                self.shared.warn_if_lost(seen.offset()).await;
            }
            Ok(())
        })
    }

    fn fork(&self, position: LogPosition) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        Box::pin(async move {
            if self.end().await?.epoch() != position.epoch() {
                return Ok(None);
            }
            fail_over::fork(self.database(), position).await.map_err(error)
        })
    }

    fn state_of(&self, name: String) -> BoxFuture<'_, Result<Option<Vec<u8>>, Error>> {
        Box::pin(async move { log::state_of(self.database(), &name).await.map_err(error) })
    }

    fn states_after(
        &self,
        prefix: String,
        after: String,
    ) -> BoxFuture<'_, Result<esker_events_api::States, Error>> {
        Box::pin(async move {
            log::states_after(self.database(), &prefix, &after)
                .await
                .map_err(error)
        })
    }

    fn save_state(&self, name: String, state: Option<Vec<u8>>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            log::save_state(self.database(), &name, state.as_deref())
                .await
                .map_err(error)
        })
    }

    /// PostgreSQL shows a commit only after it has flushed it.
    fn flushed(&self, _: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}
