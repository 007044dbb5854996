//! The engine's internal calls for streams.
//!
//! An *offset* is an event's position in its stream. A *consumer* is a named reader of a stream, with a saved offset.
//! The statements about consumers are in `consumers.rs`. `StreamEngine` documents each method.
//!
//! `self.run` runs an operation with the database handle, and lets it finish even if the caller drops the future.
//! `write_waiting` is for a statement that may wait for an open transaction, and so must not use the pool's reserved
//! connections.

use esker_coord_api::{
    BoxFuture, LocalName, Name, Result, StreamInspection, channels,
    internal::{
        ConsumerDeletion, ConsumerQuery, ConsumerStatus, StoredConsumer, StoredFailure, StreamEngine,
    },
};
use tokio_postgres::types::Type;

use super::{Consumer, consumers};
use crate::{PostgresEngine, admin::inspect, queues::job::one};

const NEWEST_OFFSET: &str = "SELECT coalesce(max(last_offset), 0) FROM {schema}.streams WHERE name = $1";
const DELETE_STREAM: &str = "SELECT {schema}.delete_stream($1)";

impl StreamEngine for PostgresEngine {
    fn newest_offset(&self, stream: Name) -> BoxFuture<'_, Result<i64>> {
        self.run(move |database| async move {
            let rows = database
                .read(NEWEST_OFFSET, &[(&stream.as_str(), Type::TEXT)])
                .await?;
            Ok(one(&rows)?)
        })
    }

    fn consumer(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<StoredConsumer>>> {
        let consumer = Consumer::new(&stream, &consumer);
        self.run(move |database| async move { consumers::read(&database, &consumer).await })
    }

    fn set_consumer_failure(
        &self,
        stream: Name,
        consumer: LocalName,
        failure: Option<StoredFailure>,
    ) -> BoxFuture<'_, Result<()>> {
        let consumer = Consumer::new(&stream, &consumer);
        self.run(move |database| async move { consumers::set_failure(&database, &consumer, failure).await })
    }

    fn delete_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        lock: Name,
    ) -> BoxFuture<'_, Result<ConsumerDeletion>> {
        let consumer = Consumer::new(&stream, &consumer);
        self.run(move |database| async move { consumers::delete(&database, &consumer, &lock).await })
    }

    fn delete_stream(&self, stream: Name) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move {
            // The statement waits for a transaction that has saved a consumer's offset.
            let rows = database
                .write_waiting(DELETE_STREAM, &[(&stream.as_str(), Type::TEXT)])
                .await?;
            database.wake([channels::stream(&stream)]);
            Ok(one::<i64>(&rows)?.unsigned_abs())
        })
    }

    fn inspect_streams(&self, first: String, limit: u32) -> BoxFuture<'_, Result<Vec<StreamInspection>>> {
        self.run(move |database| async move {
            let parameters = [(&first as _, Type::TEXT), (&i64::from(limit) as _, Type::INT8)];
            Ok(inspect::streams(
                &database.read(inspect::STREAMS, &parameters).await?,
            ))
        })
    }

    fn consumer_statuses(
        &self,
        query: ConsumerQuery,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ConsumerStatus>>> {
        self.run(move |database| async move { consumers::statuses(&database, &query, limit).await })
    }
}
