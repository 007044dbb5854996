//! The task that indexes in memory the changes that the folder lacks, and publishes a [`Snapshot`] of both parts.
//!
//! It works only when a search asks for it. The in-memory index begins where the folder ends, so it is built anew each
//! time that the folder has advanced.

use std::{sync::Arc, time::Duration};

use esker_events_api::{Error, EventStore, LogPosition};
use tokio::time::sleep;

use super::{Indexer, NEWEST_MEMORY, RETRY_DELAY, Snapshot};
use crate::{
    blocking,
    index::EventIndex,
    writer::{LogRead, Writer, tail},
};

/// The time between two checks of the folder, while a search waits for the folder to catch up.
const CATCH_UP_POLL: Duration = Duration::from_millis(20);

/// The most changes that are read into memory for a search. Beyond that, searches wait for the folder.
const NEWEST_MAX: i64 = 50_000;

/// The newest events, in memory.
struct NewestEvents {
    /// The position that the folder had reached. This index has the changes after it.
    after: LogPosition,
    index: EventIndex,
    writer: Writer,
}

impl Indexer {
    /// Reads the newest events when they are wanted, until the store is closed.
    pub(crate) async fn keep_newest(self: Arc<Self>) {
        let mut newest = None;
        while self.while_open(self.wake_newest.notified()).await.is_ok() {
            match self.read_newest(newest.take()).await {
                Ok((kept, snapshot)) => {
                    newest = Some(kept);
                    self.snapshot.send_replace(Some(Arc::new(snapshot)));
                }
                Err(Error::Closed) => return,
                Err(error) => {
                    tracing::warn!(%error, "the search index could not be read; retrying");
                    // The folder's files may be lost, and must then be rebuilt.
                    self.wake_folder.notify_one();
                    sleep(RETRY_DELAY).await;
                    self.wake_newest.notify_one();
                }
            }
        }
    }

    /// Waits until the folder is near the end of the log, and indexes the remaining changes in memory.
    ///
    /// `previous` is the in-memory index that the last call has returned. It is continued if the folder has not
    /// advanced since.
    async fn read_newest(
        &self,
        mut previous: Option<NewestEvents>,
    ) -> Result<(NewestEvents, Snapshot), Error> {
        let mut has_waited = false;
        loop {
            let folder = self.folder();
            let (folder_searcher, state) = blocking(move || folder.last_commit()).await?;
            let end = self.store.log().end().await?;

            let is_near = |at: &LogPosition| {
                at.epoch() == end.epoch() && (0..=NEWEST_MAX).contains(&(end.offset() - at.offset()))
            };
            if let Some(folder_at) = state.map(|state| state.at).filter(is_near) {
                let newest = match previous.take().filter(|previous| previous.after == folder_at) {
                    Some(previous) => previous,
                    None => NewestEvents::after(folder_at)?,
                };

                if let Some(mut newest) = newest.read_log_to_end(&*self.store).await? {
                    if end.offset() > folder_at.offset() {
                        self.wake_folder.notify_one();
                    }
                    newest.writer = newest.writer.commit().await?;
                    let index = newest.index.clone();
                    let (newest_searcher, _) = blocking(move || index.last_commit()).await?;
                    let snapshot = Snapshot {
                        at: newest.writer.at().unwrap_or(folder_at),
                        searchers: [folder_searcher, newest_searcher],
                    };
                    return Ok((newest, snapshot));
                }
            }

            // The folder is too far behind, or must be rebuilt.
            if !has_waited {
                tracing::info!("searches wait until the search index is complete");
                has_waited = true;
            }
            self.wake_folder.notify_one();
            sleep(CATCH_UP_POLL).await;
        }
    }
}

impl NewestEvents {
    /// Creates an empty index for the changes after `at`.
    fn after(at: LogPosition) -> Result<Self, Error> {
        let index = EventIndex::in_memory()?;
        let writer = index
            .writer(NEWEST_MEMORY)?
            .expect("nobody else knows this index");
        Ok(Self {
            after: at,
            index,
            writer: writer.beginning_at(at),
        })
    }

    /// Returns `None` if the log cannot continue at the folder's position, so that the folder must be rebuilt first.
    async fn read_log_to_end(mut self, store: &dyn EventStore) -> Result<Option<Self>, Error> {
        loop {
            let (writer, step) = self.writer.read(&mut tail(store)).await?;
            self.writer = writer;
            match step {
                LogRead::More => {}
                LogRead::End => return Ok(Some(self)),
                LogRead::StartAgain => return Ok(None),
            }
        }
    }
}
