//! Bulk operations that commit in slices, so that other writers get in between (CX-16, CX-17).
//!
//! An operation selects its jobs once, and keeps their ids. It then reads the sizes of the next jobs, and
//! hands the engine as many as fit into a slice. Only that last call writes.
//!
//! Jobs and events move from `unmeasured` to `measured`, and leave that only after their slice has committed.

mod pacer;

use std::{collections::VecDeque, fmt, sync::Arc};

use self::pacer::Pacer;
use crate::{BulkAction, Engine, ItemSize, JobSlice, Name, Queue, Result, Stream};

/// The most jobs in a slice.
const MAX_JOBS: usize = 250;

/// The most rows in a slice: its events, or the saved workflow steps and child jobs of its jobs.
const MAX_ROWS: u32 = 5000;

/// The most bytes of payloads, errors and results in a slice.
const MAX_BYTES: u64 = 4 << 20;

/// A redrive, purge, sweep or trim that commits in slices, so that it does not hold up other writers (CX-16).
///
/// It covers the jobs or events that qualified when it was created, and handles each of them once. Call
/// [`finish`](Self::finish), or [`next_slice`](Self::next_slice) in a loop to show progress. If you drop it
/// early, the finished slices stay committed.
#[must_use = "nothing changes until you call `finish` or `next_slice`"]
pub struct BulkOperation {
    engine: Arc<dyn Engine>,
    /// The queue or the stream.
    name: Name,
    unmeasured: Unmeasured,
    /// The next jobs or events, whose sizes are known.
    measured: VecDeque<ItemSize>,
    /// Inserts pauses between slices, in which other writers get SQLite's write lock.
    pacer: Pacer,
    changed: u64,
    blocked: u64,
    is_finished: bool,
}

/// The jobs or events whose sizes have not been read yet.
enum Unmeasured {
    Jobs {
        action: BulkAction,
        ids: VecDeque<i64>,
        /// The time at which the jobs were selected, which becomes the start time of redriven jobs.
        selected_at: i64,
    },
    Events {
        /// The offset of the last event whose size was read.
        after: i64,
        /// The highest offset that the trim may delete.
        horizon: i64,
        trim: Trim,
    },
}

/// The events that a trim deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trim {
    /// Those up to and including an offset (CS-08).
    UpTo(i64),
    /// Those up to the lowest offset that any of the stream's consumers has saved (CS-17).
    Consumed,
    /// All of them, and in the end the consumers too (CS-19).
    WholeStream,
}

impl Queue {
    /// Prepares a [`redrive_all`](Self::redrive_all) that lets other writers in (CX-16).
    pub async fn redrive_in_slices(&self) -> Result<BulkOperation> {
        self.select_for(BulkAction::Redrive).await
    }

    /// Prepares a [`purge_dead`](Self::purge_dead) that lets other writers in (CX-16).
    pub async fn purge_in_slices(&self) -> Result<BulkOperation> {
        self.select_for(BulkAction::Purge).await
    }

    /// Prepares a [`sweep_expired`](Self::sweep_expired) that lets other writers in (CX-16).
    pub async fn sweep_in_slices(&self) -> Result<BulkOperation> {
        self.select_for(BulkAction::Sweep).await
    }

    async fn select_for(&self, action: BulkAction) -> Result<BulkOperation> {
        let (mut ids, selected_at) = self.engine.select_jobs(self.name.clone(), action).await?;
        ids.sort_unstable();
        ids.dedup();

        let unmeasured = Unmeasured::Jobs {
            action,
            ids: ids.into(),
            selected_at,
        };
        Ok(BulkOperation::new(&self.engine, &self.name, unmeasured))
    }
}

impl Stream {
    /// Prepares a [`trim_to`](Self::trim_to) that lets other writers in (CX-16). Events that are published
    /// after this call stay, whatever the horizon is.
    pub async fn trim_in_slices(&self, horizon: i64) -> Result<BulkOperation> {
        prepare_trim(self, Trim::UpTo(horizon)).await
    }
}

/// Prepares a trim of the events that a stream has now.
pub async fn prepare_trim(stream: &Stream, trim: Trim) -> Result<BulkOperation> {
    let horizon = match trim {
        Trim::UpTo(horizon) => horizon,
        Trim::Consumed | Trim::WholeStream => i64::MAX,
    };
    let horizon = horizon.min(stream.newest_offset().await?);

    let unmeasured = Unmeasured::Events {
        after: 0,
        horizon,
        trim,
    };
    Ok(BulkOperation::new(&stream.engine, &stream.name, unmeasured))
}

/// Limits an operation that has not begun to the jobs that pass a test.
pub fn retain_jobs(operation: &mut BulkOperation, is_kept: impl Fn(i64) -> bool) {
    if let Unmeasured::Jobs { ids, .. } = &mut operation.unmeasured {
        ids.retain(|id| is_kept(*id));
    }
}

impl BulkOperation {
    fn new(engine: &Arc<dyn Engine>, name: &Name, unmeasured: Unmeasured) -> Self {
        Self {
            engine: Arc::clone(engine),
            name: name.clone(),
            unmeasured,
            measured: VecDeque::new(),
            pacer: Pacer::default(),
            changed: 0,
            blocked: 0,
            is_finished: false,
        }
    }

    /// Commits all remaining slices, and returns the final value of [`changed`](Self::changed).
    pub async fn finish(&mut self) -> Result<u64> {
        while self.next_slice().await? {}
        Ok(self.changed)
    }

    /// Commits the next slice, or returns `false` if none is left. On SQLite, it may pause first.
    ///
    /// After an error or a dropped future, the next call repeats the slice. If that slice was committed
    /// after all (CX-07, CX-10), the counts lack it.
    pub async fn next_slice(&mut self) -> Result<bool> {
        if self.is_finished {
            return Ok(false);
        }
        if self.measured.is_empty() {
            self.measured = self.measure_next().await?.into();
        }
        let keys = fitting_keys(&self.measured);
        if keys.is_empty() {
            if let Unmeasured::Events {
                trim: Trim::WholeStream,
                ..
            } = self.unmeasured
            {
                // The consumers go together with the last events. Otherwise one could read an event again.
                self.changed += self.engine.delete_stream(self.name.clone()).await?;
            }
            self.is_finished = true;
            return Ok(false);
        }

        if self.engine.has_single_writer() {
            self.pacer.wait().await;
        }
        let length = keys.len();
        self.commit(keys).await?;
        self.measured.drain(..length);
        // `commit` lowers the horizon if a consumer is behind it. The events after the new horizon must stay.
        if let Unmeasured::Events { horizon, .. } = self.unmeasured {
            self.measured.retain(|event| event.key <= horizon);
        }
        Ok(true)
    }

    /// The number of jobs or events that were redriven or deleted so far. For a sweep, it is the number of
    /// jobs that were marked as dead.
    pub fn changed(&self) -> u64 {
        self.changed
    }

    /// The number of jobs that a redrive has left dead so far, because other jobs have their unique keys.
    pub fn blocked(&self) -> u64 {
        self.blocked
    }

    /// The number of jobs that are still to be handled. It is `None` for a trim.
    pub fn remaining(&self) -> Option<u64> {
        match &self.unmeasured {
            Unmeasured::Jobs { ids, .. } => Some((ids.len() + self.measured.len()) as u64),
            Unmeasured::Events { .. } => None,
        }
    }

    /// Takes the next items out of `unmeasured`, and returns their sizes. The result is empty at the end.
    async fn measure_next(&mut self) -> Result<Vec<ItemSize>> {
        match &mut self.unmeasured {
            Unmeasured::Jobs { ids, .. } if ids.is_empty() => Ok(Vec::new()),
            Unmeasured::Jobs { action, ids, .. } => {
                let next = ids.iter().copied().take(MAX_JOBS).collect();
                let sizes = self.engine.job_sizes(*action, next).await?;
                ids.drain(..sizes.len());
                Ok(sizes)
            }
            Unmeasured::Events { after, horizon, .. } => {
                let stream = self.name.clone();
                let sizes = self
                    .engine
                    .event_sizes(stream, *after, *horizon, MAX_ROWS)
                    .await?;
                *after = sizes.last().map_or(*after, |last| last.key);
                Ok(sizes)
            }
        }
    }

    /// Applies the operation to one slice. `keys` has its job ids or event offsets in ascending order, and is not
    /// empty.
    async fn commit(&mut self, keys: Vec<i64>) -> Result<()> {
        let offsets = keys[0]..=keys[keys.len() - 1];
        match self.unmeasured {
            Unmeasured::Jobs {
                action, selected_at, ..
            } => {
                let slice = JobSlice {
                    queue: self.name.clone(),
                    action,
                    ids: keys,
                    selected_at,
                };
                let counts = self.engine.change_jobs(slice).await?;
                self.changed += counts.changed;
                self.blocked += counts.blocked;
            }
            Unmeasured::Events {
                ref mut horizon,
                trim: Trim::Consumed,
                ..
            } => {
                // Each slice checks the consumers itself, because one can be added or moved back meanwhile.
                let (deleted, consumed) = self
                    .engine
                    .trim_consumed_slice(self.name.clone(), offsets)
                    .await?;
                self.changed += deleted;
                *horizon = consumed.min(*horizon);
            }
            Unmeasured::Events { .. } => {
                self.changed += self.engine.trim_slice(self.name.clone(), offsets).await?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for BulkOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BulkOperation")
            .field("name", &self.name)
            .field("changed", &self.changed)
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}

/// Returns the keys of the first items that fit into a slice. An item that is too large goes alone.
fn fitting_keys(items: &VecDeque<ItemSize>) -> Vec<i64> {
    let mut keys = Vec::new();
    let mut rows = 0;
    let mut bytes = 0;

    for item in items {
        rows += item.rows;
        bytes += item.bytes;
        if !keys.is_empty() && (rows > u64::from(MAX_ROWS) || bytes > MAX_BYTES) {
            break;
        }
        keys.push(item.key);
    }
    keys
}
