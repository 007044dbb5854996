//! The in-memory implementation of `StreamEngine`: the state of consumers, and the inspection and deletion of streams.
//!
//! A consumer saves the *offset* (position) of the last event that it has processed.
//!
//! `self.view` and `self.write` run a closure atomically on the store's state, with the current time in unix seconds.
//! The third argument of a `write` closure collects the channels whose listeners are woken afterwards.
//! `self.write_holding` first waits until no transaction holds the stream, and afterwards wakes the given channel.

use esker_coord_api::{
    BoxFuture, ConsumerFailure, LocalName, Name, Result, StreamInspection, channels,
    internal::{
        ConsumerDeletion, ConsumerQuery, ConsumerStatus, StoredConsumer, StoredFailure, StreamEngine,
    },
};

use super::{Stream, Streams};
use crate::{MemoryEngine, admin::inspect, transactions::lock_manager::Resource};

impl StreamEngine for MemoryEngine {
    fn newest_offset(&self, stream: Name) -> BoxFuture<'_, Result<i64>> {
        self.view(|state, _| state.streams.last(&stream))
    }

    fn consumer(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<StoredConsumer>>> {
        self.view(|state, _| {
            let stream = state.streams.0.get(&stream)?;
            Some(StoredConsumer {
                offset: *stream.consumers.get(&consumer)?,
                failure: stream.failures.get(&consumer).cloned(),
            })
        })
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
                // A failure no longer counts once the consumer has moved on.
                failure: failure
                    .filter(|failure| failure.saved_offset == offset)
                    .and_then(|failure| ConsumerFailure::from_json(&failure.json)),
            });
        }
    }
    statuses
}
