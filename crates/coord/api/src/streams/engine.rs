//! The internal calls of an engine for streams and their consumers.
//!
//! An *engine* implements the store on one kind of database. A *consumer* is a named reader of a stream, and its saved
//! *offset* is the position of the last event that it has handled.

use crate::{
    BoxFuture, LocalName, Name, Result, StreamInspection,
    streams::status::{ConsumerQuery, ConsumerStatus},
};

/// The part of a [`FullEngine`](crate::internal::FullEngine) for streams.
pub trait StreamEngine: Send + Sync {
    /// Returns the offset of the newest event that was ever published, or 0.
    fn newest_offset(&self, stream: Name) -> BoxFuture<'_, Result<i64>>;

    /// Reads a consumer, or returns `None` if it has no saved offset.
    fn consumer(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<StoredConsumer>>>;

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
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredConsumer {
    /// Its saved offset.
    pub offset: i64,
    /// Its last failure, which may belong to another offset.
    pub failure: Option<StoredFailure>,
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
