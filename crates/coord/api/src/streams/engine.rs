//! The calls of an engine for streams and their consumers.

use std::ops::RangeInclusive;

use crate::{
    BoxFuture, Error, LocalName, Name, NewEvent, ReadFrom, Result, StreamEvent, StreamInspection,
    streams::status::{ConsumerQuery, ConsumerStatus},
};

/// The part of an [`Engine`](crate::Engine) for streams.
pub trait StreamEngine: Send + Sync {
    /// Appends events, in order, and returns their offsets (CS-01, CS-03, CS-04).
    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>>;

    /// Reads up to `limit` events in ascending order (CS-05), within a [`Budget`](crate::Budget).
    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>>;

    /// Saves a consumer's offset if the previously saved offset is in `from`, or if there is none (CS-06). A
    /// negative offset is treated as 0.
    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>>;

    /// A consumer's saved offset, or 0 (CS-06).
    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>>;

    /// Deletes the events up to and including `horizon`, and returns how many were deleted (CS-08).
    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>>;

    /// Returns the offset of the newest event that was ever published, or 0.
    fn newest_offset(&self, stream: Name) -> BoxFuture<'_, Result<i64>>;

    /// Reads a consumer, or returns `None` if it has no saved offset.
    fn consumer(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<StoredConsumer>>>;

    /// Changes a consumer, wakes its stream, and returns whether the change has applied. It waits for a transaction that
    /// has saved a batch.
    fn change_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        change: ConsumerChange,
    ) -> BoxFuture<'_, Result<bool>>;

    /// Stores or removes a consumer's failure (CS-15). It does not wait for a transaction that has locked the
    /// consumer's offset.
    fn set_consumer_failure(
        &self,
        stream: Name,
        consumer: LocalName,
        failure: Option<StoredFailure>,
    ) -> BoxFuture<'_, Result<()>>;

    /// Deletes a consumer's offset and failure, unless somebody holds `lock`, as a worker does while it runs the
    /// consumer (CS-18).
    fn delete_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        lock: Name,
    ) -> BoxFuture<'_, Result<ConsumerDeletion>>;

    /// Deletes a stream's events and consumers in one transaction, wakes the stream, and returns the number of
    /// events. The stream keeps its newest offset (CS-19).
    fn delete_stream(&self, stream: Name) -> BoxFuture<'_, Result<u64>>;

    /// Returns up to `limit` of the streams that an inspection lists, from the name `first` on (CI-22).
    fn inspect_streams(&self, first: String, limit: u32) -> BoxFuture<'_, Result<Vec<StreamInspection>>>;

    /// Returns up to `limit` consumers (CI-23).
    fn consumer_statuses(
        &self,
        query: ConsumerQuery,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ConsumerStatus>>>;
}

/// The stored state of a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredConsumer {
    /// Its saved offset.
    pub offset: i64,
    /// The version of the workers that may run it (CS-28).
    pub version: i64,
    /// True if no worker may begin a batch (CS-30).
    pub is_paused: bool,
    /// Its last failure, which may belong to another offset.
    pub failure: Option<StoredFailure>,
}

/// The version of a consumer that has never been given one.
pub const FIRST_CONSUMER_VERSION: i64 = 1;

/// A change of a consumer other than a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerChange {
    /// Stores a consumer that does not exist.
    Create {
        /// Its saved offset, which is at most the newest.
        offset: i64,
        /// Its version.
        version: i64,
    },
    /// Replaces its version, and removes its failure.
    Version {
        /// The version that it must have.
        from: i64,
        /// The new version.
        to: i64,
        /// True to move it to offset 0 in the same commit.
        rewinds: bool,
    },
    /// Pauses or resumes a consumer that exists.
    Paused(bool),
}

/// A failure of a consumer's handler. It counts only while the consumer stays at its offset, so neither a save
/// nor a seek has to remove it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFailure {
    /// The offset at which the consumer has failed.
    pub saved_offset: i64,
    /// A [`ConsumerFailure`](crate::ConsumerFailure) as JSON.
    pub json: String,
}

/// The result of deleting a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerDeletion {
    /// The consumer is gone.
    Deleted,
    /// It had no saved offset.
    Missing,
    /// A worker runs it, so it stays.
    Running,
}

/// The result of saving a consumer's offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SavedOffset {
    /// The offset that is saved now.
    Now(i64),
    /// The offset is beyond the stream's newest offset, which this variant holds. Nothing was saved.
    BeyondNewest(i64),
}

impl SavedOffset {
    /// Returns the range of lower offsets. Pass it to [`save_offset`](crate::StreamEngine::save_offset) so that a saved offset never
    /// decreases.
    pub fn below(offset: i64) -> RangeInclusive<i64> {
        0..=offset.saturating_sub(1)
    }

    /// Returns the offset that is now saved, or an error if `offset` was rejected.
    pub fn check(self, stream: &Name, offset: i64) -> Result<i64> {
        match self {
            Self::Now(saved) => Ok(saved),
            Self::BeyondNewest(newest) => Err(Error::OffsetBeyondNewest {
                stream: stream.to_string(),
                offset,
                newest,
            }),
        }
    }
}
