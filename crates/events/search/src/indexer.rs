//! The two tasks that keep the search index up to date from the change log.
//!
//! - The folder is normally on disk, but keeps this name if it is in memory. Its commits are slow, so the task
//!   [`Indexer::keep_folder`] makes them in the background, and lags behind the store.
//! - When somebody searches, the task [`Indexer::keep_newest`] indexes the changes that the folder lacks in memory
//!   (`newest.rs`).
//!
//! A [`Snapshot`] combines both parts for a search. Several processes may share the folder, and only the one that holds
//! its write lock has a [`Writer`].

mod newest;

use std::{
    convert::Infallible,
    ops::Deref,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use esker_events_api::{Error, EventStore, LogPosition, LogTail};
use tantivy::{Searcher, Term};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use crate::{
    blocking, failed,
    index::EventIndex,
    writer::{LogRead, Writer, tail},
};

/// The time between two commits of the folder. Each takes some 40 ms and flushes several files.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before retrying after a failure, or asking again for the right to write the folder.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The time after which an idle index in `Client` mode looks for the commits of other processes.
const IDLE_POLL: Duration = Duration::from_secs(30);

/// The number of changes after which a long catch-up commits.
const COMMIT_AFTER: usize = 200_000;

/// The memory budget of the folder's writer, in bytes.
const FOLDER_MEMORY: usize = 30_000_000;
/// The memory budget of the writer for the newest events. This is tantivy's minimum.
const NEWEST_MEMORY: usize = 15_000_000;

/// The memory that the writers of an index take at most, in bytes.
pub const MEMORY: u64 = (FOLDER_MEMORY + NEWEST_MEMORY) as u64;

/// The way in which the index learns of the store's commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexerMode {
    /// For a relay: the index observes the store, which notifies it of each commit.
    Server,
    /// For an app: inserts and searches wake the index. An observer would make an idle store poll (STORE-I04).
    Client,
}

/// A view of both parts of the index at one position of the log.
pub(crate) struct Snapshot {
    /// The folder, and the newest events.
    pub(crate) searchers: [Searcher; 2],
    /// The position in the log up to which both parts together are complete.
    at: LogPosition,
}

impl Snapshot {
    /// True if either part of the index has this term.
    pub(crate) fn has_term(&self, term: &Term) -> Result<bool, Error> {
        let [folder, newest] = self
            .searchers
            .each_ref()
            .map(|searcher| searcher.doc_freq(term).map_err(failed));
        Ok(folder? + newest? > 0)
    }

    /// True if everything up to this position of the log is in the index.
    pub(crate) fn covers(&self, end: LogPosition) -> bool {
        self.at.epoch() == end.epoch() && self.at.offset() >= end.offset()
    }
}

/// The state that searches and both tasks share.
pub(crate) struct Indexer {
    pub(crate) store: Arc<dyn EventStore>,
    /// The folder's directory. `None` if the index is in memory.
    path: Option<PathBuf>,
    folder: RwLock<EventIndex>,
    /// Notified when a search finds the folder behind the log or damaged, and after inserts in `Client` mode.
    pub(crate) wake_folder: Notify,
    mode: IndexerMode,
    /// Notified when a search needs a newer snapshot.
    pub(crate) wake_newest: Notify,
    /// The latest snapshot, on which searches wait. `None` before the first, and after the folder was reopened.
    pub(crate) snapshot: watch::Sender<Option<Arc<Snapshot>>>,
}

impl Indexer {
    /// Opens the index in a folder, or in memory if there is none or it cannot be used.
    ///
    /// Also returns the index's writer, unless another process holds the write lock.
    pub(crate) async fn open(
        store: Arc<dyn EventStore>,
        path: Option<PathBuf>,
        mode: IndexerMode,
    ) -> Result<(Arc<Self>, Option<Writer>), Error> {
        let opened = match path.clone() {
            None => None,
            Some(path) => match blocking(move || EventIndex::open_to_write(&path, FOLDER_MEMORY)).await {
                Ok(opened) => Some(opened),
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "building the search index in memory because its folder cannot be used"
                    );
                    None
                }
            },
        };

        let path = path.filter(|_| opened.is_some());
        let (folder, writer) = match opened {
            Some(opened) => opened,
            None => {
                let index = EventIndex::in_memory()?;
                let writer = index.writer(FOLDER_MEMORY)?;
                (index, writer)
            }
        };

        // If the index is ahead of the store, the store has lost commits. `resume_after` then makes it skip their
        // offsets, so that it uses none twice. That fails harmlessly on a read-only store, which assigns no offsets.
        if let Ok(Some(state)) = folder.state()
            && let Err(error) = store.log().resume_after(state.at).await
        {
            tracing::debug!(%error, "the search index is ahead of the store");
        }

        let indexer = Self {
            store,
            path,
            folder: RwLock::new(folder),
            wake_folder: Notify::new(),
            mode,
            wake_newest: Notify::new(),
            snapshot: watch::Sender::new(None),
        };
        Ok((Arc::new(indexer), writer))
    }

    pub(crate) fn folder(&self) -> EventIndex {
        self.folder.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Keeps the folder up to date, until the store is closed. If its files are lost, the index is built
    /// again.
    pub(crate) async fn keep_folder(self: Arc<Self>, mut writer: Option<Writer>) {
        loop {
            if let Some(writer) = writer.take() {
                match self.write_folder(writer).await {
                    Err(Error::Closed) => return,
                    Err(error) => {
                        tracing::warn!(%error, "the search index could not be written; reopening it");
                    }
                }
            }

            let retry = async {
                if self.mode == IndexerMode::Client {
                    self.wait_for_client_work().await;
                }
                sleep(RETRY_DELAY).await;
            };
            if self.while_open(retry).await.is_err() {
                return;
            }
            match self.open_again().await {
                // There is no writer while another process holds the folder, so the loop keeps asking.
                Ok(opened) => writer = opened,
                Err(error) => tracing::warn!(%error, "the search index could not be opened"),
            }
        }
    }

    async fn wait_for_client_work(&self) {
        let _ = timeout(IDLE_POLL, self.wake_folder.notified()).await;
    }

    /// Waits for a future, and fails if the store is closed first.
    async fn while_open(&self, wait: impl Future<Output = ()>) -> Result<(), Error> {
        tokio::select! {
            biased;
            () = self.store.closed() => Err(Error::Closed),
            () = wait => Ok(()),
        }
    }

    /// Reopens the folder, and tries to take its write lock. The open index is replaced if this process gets the lock,
    /// or if the old index is unreadable.
    async fn open_again(&self) -> Result<Option<Writer>, Error> {
        let Some(path) = self.path.clone() else {
            return self.folder().writer(FOLDER_MEMORY);
        };
        let (folder, writer) = blocking(move || EventIndex::open_to_write(&path, FOLDER_MEMORY)).await?;
        if writer.is_some() || self.folder().state().is_err() {
            *self.folder.write().unwrap_or_else(PoisonError::into_inner) = folder;
            // The last snapshot may refer to damaged files.
            self.snapshot.send_replace(None);
        }
        Ok(writer)
    }

    /// Applies the log to the folder, with a pause between commits, until an error occurs.
    async fn write_folder(&self, mut writer: Writer) -> Result<Infallible, Error> {
        let mut tail = tail(Arc::clone(&self.store));
        loop {
            let before = writer.at();
            writer = catch_up(writer, &mut tail, |_| ()).await?;

            // Wait until the log may have more changes.
            match self.mode {
                IndexerMode::Server => tokio::select! {
                    () = tail.wait() => {}
                    () = self.wake_folder.notified() => {}
                },
                IndexerMode::Client if writer.at() == before => {
                    self.while_open(self.wait_for_client_work()).await?;
                }
                // The log has advanced, and another process may still be writing, so read again after the pause.
                IndexerMode::Client => {}
            }
            self.while_open(sleep(COMMIT_INTERVAL)).await?;

            // Only this writer commits, so any other state means that the folder's files were replaced.
            if self.folder().state()? != writer.committed() {
                return Err(Error::Engine("the search index was replaced externally".into()));
            }
        }
    }
}

/// Reads the log to its end, and commits. `report` gets each position on the way.
async fn catch_up(
    mut writer: Writer,
    tail: &mut LogTail<impl Deref<Target = dyn EventStore>>,
    mut report: impl FnMut(LogPosition),
) -> Result<Writer, Error> {
    loop {
        let (next, step) = writer.read(tail).await?;
        writer = next;
        writer.at().into_iter().for_each(&mut report);
        match step {
            LogRead::StartAgain => writer.clear()?,
            LogRead::End => return writer.commit().await,
            LogRead::More if writer.pending() >= COMMIT_AFTER => writer = writer.commit().await?,
            LogRead::More => {}
        }
    }
}

/// Rebuilds the index in a folder, or resumes an interrupted rebuild. `report` gets the current offset and the
/// last one. Returns `false`, and changes nothing, if another process holds the folder's write lock.
pub async fn rebuild(
    store: &dyn EventStore,
    folder: &Path,
    mut report: impl FnMut(i64, i64),
) -> Result<bool, Error> {
    let path = folder.to_owned();
    let opened = blocking(move || EventIndex::open_to_write(&path, FOLDER_MEMORY));
    let (_, Some(mut writer)) = opened.await? else {
        return Ok(false);
    };
    if !writer.is_rebuilding() {
        writer.clear()?;
    }

    let end = store.log().end().await?.offset();
    let writer = catch_up(writer, &mut tail(store), |at| {
        report(at.offset(), end.max(at.offset()));
    })
    .await?;

    // Finish merging the index's segments. Otherwise the relay would do that after its first write, while it serves
    // clients.
    writer.finish_merges().await?;
    Ok(true)
}
