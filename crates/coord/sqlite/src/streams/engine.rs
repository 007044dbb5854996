//! The engine's calls for streams and their consumers.

use std::ops::RangeInclusive;

use esker_coord_api::{
    BoxFuture, ConsumerChange, ConsumerDeletion, ConsumerQuery, ConsumerStatus, LocalName, Name, NewEvent,
    ReadFrom, Result, SavedOffset, StoredConsumer, StoredFailure, StreamEngine, StreamEvent,
    StreamInspection,
};

use super::{consumer_status, consumers};
use crate::{SqliteEngine, admin::inspect, streams};

/// The aggregate makes the statement return a row, with 0, even if the stream does not exist.
const NEWEST_OFFSET: &str = "SELECT ifnull(max(last_offset), 0) FROM esker_streams WHERE name = ?1";

impl StreamEngine for SqliteEngine {
    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.write_at(move |tx, now| streams::publish(tx, &stream, &events, now))
    }

    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.read_flushed(move |snapshot| streams::read(snapshot.connection(), &stream, &from, limit))
    }

    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.write_at(move |tx, _| streams::save_offset(tx.connection(), &stream, &consumer, offset, &from))
    }

    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.read_at(move |snapshot, _| streams::get_offset(snapshot.connection(), &stream, &consumer))
    }

    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>> {
        self.write_at(move |tx, _| streams::trim_to(tx.connection(), &stream, horizon))
    }

    fn newest_offset(&self, stream: Name) -> BoxFuture<'_, Result<i64>> {
        self.read_at(move |snapshot, _| {
            let mut newest = snapshot.connection().prepare_cached(NEWEST_OFFSET)?;
            Ok(newest.query_one([stream.as_str()], |row| row.get(0))?)
        })
    }

    fn consumer(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<StoredConsumer>>> {
        self.read_at(move |snapshot, _| consumers::read(snapshot.connection(), &stream, &consumer))
    }

    fn change_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        change: ConsumerChange,
    ) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, _| consumers::change(tx, &stream, &consumer, change))
    }

    fn set_consumer_failure(
        &self,
        stream: Name,
        consumer: LocalName,
        failure: Option<StoredFailure>,
    ) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| {
            consumers::set_failure(tx.connection(), &stream, &consumer, failure.as_ref())
        })
    }

    fn delete_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        lock: Name,
    ) -> BoxFuture<'_, Result<ConsumerDeletion>> {
        self.write_at(move |tx, now| consumers::delete(tx.connection(), &stream, &consumer, &lock, now))
    }

    fn delete_stream(&self, stream: Name) -> BoxFuture<'_, Result<u64>> {
        self.write_at(move |tx, _| consumers::delete_with_stream(tx, &stream))
    }

    fn inspect_streams(&self, first: String, limit: u32) -> BoxFuture<'_, Result<Vec<StreamInspection>>> {
        self.read_at(move |snapshot, _| inspect::streams(snapshot.connection(), &first, limit))
    }

    fn consumer_statuses(
        &self,
        query: ConsumerQuery,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ConsumerStatus>>> {
        self.read_at(move |snapshot, now| {
            consumer_status::statuses(snapshot.connection(), &query, limit, now)
        })
    }
}
