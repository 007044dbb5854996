//! Applies the change log to an index. Each commit records its position in the log, so indexing can resume.
//!
//! The async methods take the writer by value and return it, because they move it to a blocking thread.

use std::ops::Deref;

use esker_events_api::{Change, Error, EventStore, LogPosition, LogTail, PageLimits, Tailed};
use tantivy::IndexWriter;

use crate::{blocking, failed, index::CommitState, removal::RemovalQuery, schema::Fields};

/// The most changes that one read takes from the log.
const PAGE: usize = 2_000;

/// The reader of a store's log for [`Writer::read`].
pub(crate) fn tail<S: Deref<Target = dyn EventStore>>(store: S) -> LogTail<S> {
    LogTail::new(store, None).with_limits(PageLimits {
        events: PAGE,
        ..PageLimits::default()
    })
}

/// The only writer of an index.
pub(crate) struct Writer {
    documents: IndexWriter,
    fields: Fields,
    /// The state of the last commit.
    committed: Option<CommitState>,
    /// The position in the log up to which changes were applied. `None` before the first change.
    at: Option<LogPosition>,
    /// True from `clear` until the writer has reached the end of the log.
    is_rebuilding: bool,
    /// The number of changes since the last commit.
    pending: usize,
}

/// The result of reading from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogRead {
    /// There are more changes.
    More,
    /// The read has reached the end of the log.
    End,
    /// The log cannot continue at the index's position, so the index must be cleared and rebuilt.
    StartAgain,
}

impl Writer {
    /// Continues after the last commit. An index without a commit in a known format is cleared.
    pub(crate) fn new(
        documents: IndexWriter,
        fields: Fields,
        committed: Option<CommitState>,
    ) -> Result<Self, Error> {
        let mut writer = Self {
            documents,
            fields,
            committed,
            at: committed.map(|state| state.at),
            is_rebuilding: committed.is_some_and(|state| state.is_rebuilding),
            pending: 0,
        };
        if committed.is_none() {
            writer.clear()?;
        }
        Ok(writer)
    }

    /// Makes an empty index begin at this position in the log, so that it gets only the later changes.
    pub(crate) fn beginning_at(mut self, at: LogPosition) -> Self {
        self.at = Some(at);
        self
    }

    /// Removes everything, so that the index is built from the start of the log.
    pub(crate) fn clear(&mut self) -> Result<(), Error> {
        self.documents.delete_all_documents().map_err(failed)?;
        // The next commit is needed even if it reaches the same position.
        self.committed = None;
        self.at = None;
        self.is_rebuilding = true;
        Ok(())
    }

    /// The state of this writer's last commit. The index on disk differs only if its files were replaced.
    pub(crate) fn committed(&self) -> Option<CommitState> {
        self.committed
    }

    pub(crate) fn at(&self) -> Option<LogPosition> {
        self.at
    }

    pub(crate) fn is_rebuilding(&self) -> bool {
        self.is_rebuilding
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending
    }

    /// Reads the next page of the log, and applies its changes.
    pub(crate) async fn read(
        mut self,
        tail: &mut LogTail<impl Deref<Target = dyn EventStore>>,
    ) -> Result<(Self, LogRead), Error> {
        tail.seek(self.at);

        // Any other result is a gap in the log or a fail-over. A fail-over needs a rebuild too: it may have lost
        // removals, whose events are then stored but not indexed.
        let Tailed::Changes(changes) = tail.read().await? else {
            return Ok((self, LogRead::StartAgain));
        };

        let next = tail.position();
        let is_end = tail.is_at_end();
        // Adding a document blocks while tantivy's queue is full.
        blocking(move || {
            changes.iter().try_for_each(|change| self.apply(change))?;
            self.pending += changes.len();
            self.at = next;
            self.is_rebuilding &= !is_end;
            Ok((self, if is_end { LogRead::End } else { LogRead::More }))
        })
        .await
    }

    fn apply(&self, change: &Change) -> Result<(), Error> {
        match change {
            Change::Accepted(accepted) => {
                if let Some(document) = self.fields.document(&accepted.event) {
                    self.documents.add_document(document).map_err(failed)?;
                }
            }
            Change::Removed(removal) => {
                let removal = Box::new(RemovalQuery(self.fields.with_id(&removal.id)));
                self.documents.delete_query(removal).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Waits until no segments are left to merge. Dropping the writer would discard the running merges.
    pub(crate) async fn finish_merges(self) -> Result<(), Error> {
        blocking(move || self.documents.wait_merging_threads().map_err(failed)).await
    }

    /// Makes the changes visible to searches, unless there are none.
    pub(crate) async fn commit(mut self) -> Result<Self, Error> {
        let state = self.at.map(|at| CommitState {
            at,
            is_rebuilding: self.is_rebuilding,
        });
        let Some(state) = state.filter(|_| state != self.committed) else {
            return Ok(self);
        };

        blocking(move || {
            let mut commit = self.documents.prepare_commit().map_err(failed)?;
            commit.set_payload(&state.to_text());
            commit.commit().map_err(failed)?;
            self.committed = Some(state);
            self.pending = 0;
            Ok(self)
        })
        .await
    }
}
