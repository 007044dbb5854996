//! The engine's calls for streams and their consumers.

use std::ops::RangeInclusive;

use esker_coord_api::{
    BoxFuture, ConsumerChange, ConsumerDeletion, ConsumerFailure, ConsumerQuery, ConsumerStatus, LocalName,
    Name, NewEvent, ReadFrom, Result, SavedOffset, StoredConsumer, StoredFailure, StreamEngine, StreamEvent,
    StreamInspection, channels,
};

use super::{Stream, Streams};
use crate::{MemoryEngine, admin::inspect, transactions::lock_manager::Resource};

impl StreamEngine for MemoryEngine {
    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        let resource = Resource::Stream(stream.clone());
        self.write_holding(
            vec![resource],
            Some(channels::stream(&stream)),
            move |state, now| {
                let publish = |event| state.streams.publish(&stream, event, now);
                events.into_iter().map(publish).collect()
            },
        )
    }

    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.view(|state, _| state.streams.read(&stream, &from, limit))
    }

    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.write(|state, _, _| state.streams.save_offset(&stream, consumer, offset, &from))
    }

    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.view(|state, _| state.streams.offset(&stream, &consumer))
    }

    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, _, _| state.streams.trim_to(&stream, horizon))
    }

    fn newest_offset(&self, stream: Name) -> BoxFuture<'_, Result<i64>> {
        self.view(|state, _| state.streams.last(&stream))
    }

    fn consumer(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<StoredConsumer>>> {
        self.view(|state, _| {
            let stream = state.streams.0.get(&stream)?;
            Some(StoredConsumer {
                offset: *stream.consumers.get(&consumer)?,
                version: stream.version(&consumer),
                is_paused: stream.paused.contains(&consumer),
                failure: stream.failures.get(&consumer).cloned(),
            })
        })
    }

    fn change_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        change: ConsumerChange,
    ) -> BoxFuture<'_, Result<bool>> {
        let resource = Resource::Consumer(stream.clone(), consumer.clone());
        self.write_holding(
            vec![resource],
            Some(channels::stream(&stream)),
            move |state, _| state.streams.stream(&stream).change(consumer, change),
        )
    }

    fn set_consumer_failure(
        &self,
        stream: Name,
        consumer: LocalName,
        failure: Option<StoredFailure>,
    ) -> BoxFuture<'_, Result<()>> {
        self.write(|state, _, _| {
            let failures = &mut state.streams.stream(&stream).failures;
            match failure {
                Some(failure) => failures.insert(consumer, failure),
                None => failures.remove(&consumer),
            };
        })
    }

    fn delete_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        lock: Name,
    ) -> BoxFuture<'_, Result<ConsumerDeletion>> {
        self.write(|state, now, _| {
            // A worker holds this lock while it runs the consumer.
            if state.locks.held(now).any(|(name, _)| *name == lock) {
                return ConsumerDeletion::Running;
            }

            let stream = state.streams.stream(&stream);
            stream.failures.remove(&consumer);
            stream.versions.remove(&consumer);
            stream.paused.remove(&consumer);
            match stream.consumers.remove(&consumer) {
                Some(_) => ConsumerDeletion::Deleted,
                None => ConsumerDeletion::Missing,
            }
        })
    }

    fn delete_stream(&self, name: Name) -> BoxFuture<'_, Result<u64>> {
        let wake = channels::stream(&name);
        self.write_holding(
            vec![Resource::Stream(name.clone())],
            Some(wake),
            move |state, _| {
                let stream = state.streams.stream(&name);
                let deleted = stream.events.len() as u64;
                // The last offset stays, so that offsets are never reused.
                *stream = Stream {
                    last: stream.last,
                    was_deleted: stream.last > 0,
                    ..Stream::default()
                };
                deleted
            },
        )
    }

    fn inspect_streams(&self, first: String, limit: u32) -> BoxFuture<'_, Result<Vec<StreamInspection>>> {
        self.view(|state, _| {
            let from_first = inspect::streams(state).filter(|stream| stream.name >= first);
            from_first.take(limit as usize).collect()
        })
    }

    fn consumer_statuses(
        &self,
        query: ConsumerQuery,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ConsumerStatus>>> {
        self.view(|state, now| {
            let mut found = statuses(&state.streams, now);
            match query {
                ConsumerQuery::OfStream { stream, after } => {
                    found.retain(|status| status.stream == stream.as_str() && status.name > after);
                }
                ConsumerQuery::Failing => found.retain(|status| status.failure.is_some()),
                ConsumerQuery::Slowest => {
                    // Failing consumers come first, then those with unread events. Within each group, the longest lag
                    // leads.
                    found.sort_by_key(|status| (status.failure.is_none(), status.unread == 0, -status.lag_s));
                }
            }
            found.truncate(limit as usize);
            found
        })
    }
}

/// All consumers, by stream and name.
fn statuses(streams: &Streams, now: i64) -> Vec<ConsumerStatus> {
    let mut statuses = Vec::new();
    for (name, stream) in streams.all() {
        for (consumer, &offset) in &stream.consumers {
            let next = streams.after(name, offset).next();
            let unread = next.map_or(0, |event| stream.last - event.offset + 1);
            let failure = stream.failures.get(consumer);

            statuses.push(ConsumerStatus {
                stream: name.to_string(),
                name: consumer.to_string(),
                offset,
                unread,
                // The events that were trimmed before the consumer read them.
                missed: stream.last - offset - unread,
                lag_s: next.map_or(0, |event| now.saturating_sub(event.created_at).max(0)),
                version: stream.version(consumer),
                is_paused: stream.paused.contains(consumer),
                // A failure no longer counts once the consumer has moved on.
                failure: failure
                    .filter(|failure| failure.saved_offset == offset)
                    .and_then(|failure| ConsumerFailure::from_json(&failure.json)),
            });
        }
    }
    statuses
}
