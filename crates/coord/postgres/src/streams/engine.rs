//! The engine's calls for streams and their consumers.

use std::ops::RangeInclusive;

use esker_coord_api::{
    BoxFuture, ConsumerChange, ConsumerDeletion, ConsumerQuery, ConsumerStatus, LocalName, Name, NewEvent,
    ReadFrom, Result, SavedOffset, StoredConsumer, StoredFailure, StreamEngine, StreamEvent,
    StreamInspection, channels,
};
use tokio_postgres::types::Type;

use super::{consumers, newest_offsets::NewestOffset};
use crate::{
    PostgresEngine,
    admin::inspect,
    engine::submit,
    queues::job::first_value,
    streams::{
        self, StreamRead,
        append::Publish,
        offsets::{ConsumerKey, GET_OFFSET, SAVE_OFFSET, read_save_result, read_saved_offset},
    },
};

const DELETE_STREAM: &str = "SELECT {schema}.delete_stream($1)";

impl StreamEngine for PostgresEngine {
    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        submit(&self.publishes, Publish { stream, events })
    }

    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.run(move |database| async move {
            let reading = StreamRead::new(stream, from, limit);
            let rows = database.read(StreamRead::SQL, &reading.parameters()).await?;
            Ok(reading.events(&rows))
        })
    }

    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.run(move |database| async move {
            let consumer = ConsumerKey::new(&stream, &consumer);
            let saving = consumer.save_parameters(&offset, &from);
            let rows = database.write_waiting(SAVE_OFFSET, &saving).await?;
            Ok(read_save_result(&rows, offset)?)
        })
    }

    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.run(move |database| async move {
            let consumer = ConsumerKey::new(&stream, &consumer);
            Ok(read_saved_offset(
                &database.read(GET_OFFSET, &consumer.parameters()).await?,
            ))
        })
    }

    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { streams::trim(&database, &stream, horizon).await })
    }

    fn newest_offset(&self, stream: Name) -> BoxFuture<'_, Result<i64>> {
        submit(&self.newest_offsets, NewestOffset(stream))
    }

    fn consumer(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<StoredConsumer>>> {
        let consumer = ConsumerKey::new(&stream, &consumer);
        self.run(move |database| async move { consumers::read(&database, &consumer).await })
    }

    fn change_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        change: ConsumerChange,
    ) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move {
            let has_applied =
                consumers::change(&database, &ConsumerKey::new(&stream, &consumer), change).await?;
            database.wake([channels::stream(&stream)]);
            Ok(has_applied)
        })
    }

    fn set_consumer_failure(
        &self,
        stream: Name,
        consumer: LocalName,
        failure: Option<StoredFailure>,
    ) -> BoxFuture<'_, Result<()>> {
        let consumer = ConsumerKey::new(&stream, &consumer);
        self.run(move |database| async move { consumers::set_failure(&database, &consumer, failure).await })
    }

    fn delete_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        lock: Name,
    ) -> BoxFuture<'_, Result<ConsumerDeletion>> {
        let consumer = ConsumerKey::new(&stream, &consumer);
        self.run(move |database| async move { consumers::delete(&database, &consumer, &lock).await })
    }

    fn delete_stream(&self, stream: Name) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move {
            // The statement waits for a transaction that has saved a consumer's offset.
            let rows = database
                .write_waiting(DELETE_STREAM, &[(&stream.as_str(), Type::TEXT)])
                .await?;
            database.wake([channels::stream(&stream)]);
            Ok(first_value::<i64>(&rows)?.unsigned_abs())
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
