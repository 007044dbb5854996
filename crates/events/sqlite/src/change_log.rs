//! Implements [`ChangeLog`] with the statements of `log.rs` (STORE-L02, L03).
//!
//! Readers save the offsets that they get, so each call waits until the offsets that it returns are durable
//! (STORE-L08). Otherwise a power cut could make the store reuse them.

use std::{sync::Arc, time::Duration};

use esker_db_sqlite::{Error as DatabaseError, Savepoint, Snapshot, epoch, jump};
use esker_events_api::{BoxFuture, Change, ChangeLog, Error, LogPage, LogPosition, PageLimits};

use crate::{SqliteStore, log, store::error, view::newest_offset};

impl SqliteStore {
    /// Saves the position of a consumer within a write of the caller (STORE-L03). It commits together with the work
    /// that the consumer did for the changes up to there, or not at all.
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

            // The read skips damaged events, and notes them in the memtable's record.
            let memtable = Arc::clone(&self.shared.memtable);
            let page = self
                .read_snapshot(move |sql| log::page(sql, memtable.damage(), epoch, after, limits))
                .await?;
            if let LogPage::Changes { next, .. } = &page {
                // Besides its offset, a position may hold the end of the log at the time when its reader began.
                // `removals_after` is the higher of the two, so this wait makes both durable.
                self.flushed(next.removals_after()).await?;
            }
            Ok(page)
        })
    }

    fn accepted_at(&self, offsets: Vec<i64>, bytes: usize) -> BoxFuture<'_, Result<Vec<Change>, Error>> {
        Box::pin(async move {
            let found = self
                .read_snapshot(move |sql| log::accepted_at(sql, &offsets, bytes))
                .await?;
            self.flushed(found.last().and_then(Change::offset).unwrap_or(0))
                .await?;
            Ok(found)
        })
    }

    fn end(&self) -> BoxFuture<'_, Result<LogPosition, Error>> {
        Box::pin(async move {
            let epoch = self.database.epoch().await.map_err(error)?;
            let newest = self.read_snapshot(newest_offset).await?;
            self.flushed(newest).await?;
            Ok(LogPosition::new(epoch, newest))
        })
    }

    fn flushed(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.observers
                .durable
                .wait(&self.database, offset)
                .await
                .map_err(error)
        })
    }

    fn resume_after(&self, seen: LogPosition) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let end = self.end().await?;
            if end.epoch() == seen.epoch() && end.offset() < seen.offset() {
                jump(&self.database).await.map_err(error)?;
                tracing::warn!(
                    offset = end.offset(),
                    "the store has lost the events after this offset; new offsets jump ahead"
                );
            }
            Ok(())
        })
    }

    fn fork(&self, position: LogPosition) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        Box::pin(async move {
            if self.database.epoch().await.map_err(error)? != position.epoch() {
                return Ok(None);
            }
            let last = self
                .read_snapshot(move |sql| log::fork(sql, position.removals_after()))
                .await?;
            Ok(last.map(|last| position.before_fork(last)))
        })
    }

    fn position_of(&self, consumer: String) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        Box::pin(async move {
            let epoch = self.database.epoch().await.map_err(error)?;
            let read = move |snapshot: &mut Snapshot<'_>| {
                let saved = log::position_of(snapshot.connection(), &consumer)?;
                let Some(saved) = saved else { return Ok(None) };
                // A restored backup has a new epoch. A position that was saved in the backup is still valid, because
                // the consumer's work was restored with it. So a position with one of this store's earlier epochs gets
                // the present epoch.
                let is_ancestor = epoch::was(snapshot.connection(), saved.epoch())?;
                Ok::<_, DatabaseError>(Some(if is_ancestor { saved.in_copy(epoch) } else { saved }))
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
        Box::pin(async move { self.database.read_short(Duration::MAX, read).await.map_err(error) })
    }

    fn states_after(
        &self,
        prefix: String,
        after: String,
    ) -> BoxFuture<'_, Result<esker_events_api::States, Error>> {
        let read =
            move |snapshot: &mut Snapshot<'_>| log::states_after(snapshot.connection(), &prefix, &after);
        Box::pin(async move { self.database.read(Duration::MAX, read).await.map_err(error) })
    }

    fn save_state(&self, name: String, state: Option<Vec<u8>>) -> BoxFuture<'_, Result<(), Error>> {
        let save = move |savepoint: &mut Savepoint<'_>| {
            log::save_state(savepoint.connection(), &name, state.as_deref())
        };
        Box::pin(async move { self.database.write(save).await.map_err(error) })
    }
}
