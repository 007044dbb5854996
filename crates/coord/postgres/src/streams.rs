//! Streams: appends with group commit, reads, and saved offsets (CS-*).
//!
//! A *stream* is a named log of events. An *offset* is an event's position in its stream, and a *consumer* is a named
//! reader that saves its offset. An append locks its stream's counter until the commit, so offsets grow in commit order
//! (CS-04). An application's open transaction that has appended therefore *holds* the stream, possibly for a long time.
//!
//! Concurrent `Publish` calls form a *batch*, which shares one statement and one commit. A batch first tries
//! `run_unless_held`, which skips the held streams. Each skipped call moves to its stream's own queue, its *lane*.
//! There, `run` waits for the lock without delaying other streams. `streams/stream_locks.sql` explains the locks.
//!
//! In the statements, `{schema}` stands for the store's schema.
//! `database.now()` is the time of a test's clock, or `None`, for which the SQL function `clock` reads the server's
//! time.

pub(crate) mod consumers;
mod engine;
pub(crate) mod newest_offsets;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Instant,
};

use esker_coord_api::{
    Budget, LocalName, Name, NewEvent, Payload, ReadFrom, SavedOffset, StreamEvent, channels,
};
use esker_db_postgres::{Call, Database, Error as DatabaseError, Parameter};
use tokio_postgres::{Row, types::Type};

use crate::{
    Error,
    queues::job::one,
    single_row,
    text::{escape, key, unescape},
};

/// A batch has a limited weight. Each event or job weighs 1, and so do this many bytes of payload.
pub(crate) const BYTES_PER_ITEM: usize = 4096;

/// The most payload bytes that one reply or transaction collects before it stops (CX-05, CD-03).
#[expect(clippy::cast_possible_wrap, reason = "the limit is small")]
pub(crate) const MAX_BYTES: i64 = Budget::BYTES as i64;

/// The events that one caller publishes.
pub(crate) struct Publish {
    pub(crate) stream: Name,
    pub(crate) events: Vec<NewEvent>,
}

impl Call for Publish {
    /// The offsets of the caller's events.
    type Answer = Vec<i64>;

    /// One batch commits while the next is written.
    const IN_FLIGHT: usize = 2;

    fn weight(&self) -> usize {
        let bytes: usize = self
            .events
            .iter()
            .map(|event| event.payload().as_bytes().len())
            .sum();
        self.events.len() + bytes / BYTES_PER_ITEM
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<Vec<i64>>, DatabaseError> {
        let append = append(database, calls, AppendMode::Wait);
        let rows = database.write_waiting(Append::SQL, &append.parameters()).await?;
        let answers = answers(database, calls, &append.offsets(&rows)?);
        answers
            .into_iter()
            .map(|answer| answer.ok_or(DatabaseError::Lost))
            .collect()
    }

    async fn run_unless_held(
        database: &Database,
        calls: &[&Self],
    ) -> Result<Vec<Option<Vec<i64>>>, DatabaseError> {
        // A single event first tries a cheaper statement, which works only if its stream exists and is not held.
        if let [call] = calls
            && let [event] = &call.events[..]
            && let Some(offset) = single_row::publish(database, &call.stream, event).await?
        {
            return Ok(answers(database, calls, &[Some(offset)]));
        }

        let append = append(database, calls, AppendMode::Skip);
        let rows = database.write(Append::SQL, &append.parameters()).await?;
        Ok(answers(database, calls, &append.offsets(&rows)?))
    }

    fn lane(&self) -> Option<Cow<'_, str>> {
        Some(self.stream.as_str().into())
    }
}

/// Builds the append for a batch of calls. Their events have the age 0, because no transaction has kept them back.
fn append<'a>(database: &Database, calls: &[&'a Publish], mode: AppendMode) -> Append<'a> {
    let events = calls
        .iter()
        .flat_map(|call| call.events.iter().map(|event| (&call.stream, event, 0)));
    Append::new(database.now(), mode, events)
}

/// Notifies the listeners of the streams that were appended to. Returns each call's offsets, or `None` if its stream
/// was skipped. `offsets` has one entry for each event of all calls.
fn answers(database: &Database, calls: &[&Publish], offsets: &[Option<i64>]) -> Vec<Option<Vec<i64>>> {
    // Each call's offsets are split off first, because collecting into an `Option` stops at the first `None`.
    let mut remaining = offsets;
    let mut answers: Vec<Option<Vec<i64>>> = Vec::new();
    for call in calls {
        let (own, later) = remaining.split_at(call.events.len());
        answers.push(own.iter().copied().collect());
        remaining = later;
    }

    let appended = calls.iter().zip(&answers).filter(|(_, answer)| answer.is_some());
    let streams: BTreeSet<&Name> = appended.map(|(call, _)| &call.stream).collect();
    database.wake(streams.into_iter().map(channels::stream));
    answers
}

/// An event that a transaction keeps back, and appends at its commit, so that it holds the stream only briefly.
pub(crate) struct LateEvent {
    event: NewEvent,
    /// The time of its publication by a test's manual clock, in seconds, if the store has such a clock.
    now: Option<i64>,
    /// The real time of its publication.
    called: Instant,
}

impl LateEvent {
    pub(crate) fn new(now: Option<i64>, event: NewEvent) -> Self {
        Self {
            event,
            now,
            called: Instant::now(),
        }
    }

    /// The time since its publication, in microseconds.
    fn age(&self, now: Option<i64>) -> i64 {
        match (self.now, now) {
            (Some(then), Some(now)) => now.saturating_sub(then).saturating_mul(1_000_000),
            _ => i64::try_from(self.called.elapsed().as_micros()).unwrap_or(i64::MAX),
        }
    }
}

/// The treatment of streams that another transaction holds.
#[derive(Clone, Copy)]
pub(crate) enum AppendMode {
    /// Their events are not appended.
    Skip,
    /// The append waits. This is for a caller that commits at once.
    Wait,
    /// The append waits, and then holds the streams itself. This is for a transaction that stays open.
    Hold,
}

/// The parameters of an append. `names` and `counts` have one element for each stream, and the other arrays one for
/// each event.
pub(crate) struct Append<'a> {
    now: Option<i64>,
    mode: &'static str,
    /// The streams are sorted, so that concurrent appends lock them in the same order and cannot deadlock.
    names: Vec<&'a str>,
    /// The number of new events in each stream.
    counts: Vec<i64>,
    /// The position of each event's stream in `names`, counted from 1.
    numbers: Vec<i32>,
    /// The position of each event among the new events of its stream, counted from 1.
    ranks: Vec<i64>,
    /// The microseconds since each event was published. The server dates the event back by that much.
    ages: Vec<i64>,
    keys: Vec<Option<String>>,
    payloads: Vec<&'a [u8]>,
}

impl<'a> Append<'a> {
    pub(crate) const SQL: &'static str = "SELECT {schema}.publish($1, $2, $3, $4, $5, $6, $7, $8, $9, NULL)";

    /// Builds the parameters for these events, each with its stream and its age.
    pub(crate) fn new(
        now: Option<i64>,
        mode: AppendMode,
        events: impl Iterator<Item = (&'a Name, &'a NewEvent, i64)> + Clone,
    ) -> Self {
        // For each stream: its number in sorted order, and the count of its events so far.
        let mut counts: BTreeMap<&Name, (i32, i64)> =
            events.clone().map(|(stream, _, _)| (stream, (0, 0))).collect();
        for ((number, _), next) in counts.values_mut().zip(1..) {
            *number = next;
        }

        let mut numbers = Vec::new();
        let mut ranks = Vec::new();
        let mut ages = Vec::new();
        let mut keys = Vec::new();
        let mut payloads = Vec::new();
        for (stream, event, age) in events {
            let (number, count) = counts.get_mut(stream).expect("every stream was counted");
            *count += 1;
            numbers.push(*number);
            ranks.push(*count);
            ages.push(age);
            keys.push(event.key().map(|key| escape(key).into_owned()));
            payloads.push(event.payload().as_bytes());
        }

        let (names, counts) = counts
            .into_iter()
            .map(|(stream, (_, count))| (stream.as_str(), count))
            .unzip();
        let mode = match mode {
            AppendMode::Skip => "skip",
            AppendMode::Wait => "wait",
            AppendMode::Hold => "hold",
        };

        Self {
            now,
            mode,
            names,
            counts,
            numbers,
            ranks,
            ages,
            keys,
            payloads,
        }
    }

    /// Builds the parameters for the events that a transaction has kept back.
    pub(crate) fn late(
        now: Option<i64>,
        mode: AppendMode,
        late: impl Iterator<Item = (&'a Name, &'a Vec<LateEvent>)> + Clone,
    ) -> Self {
        let events = late.flat_map(|(stream, events)| {
            let event = move |late: &'a LateEvent| (stream, &late.event, late.age(now));
            events.iter().map(event)
        });
        Self::new(now, mode, events)
    }

    pub(crate) fn parameters(&self) -> [Parameter<'_>; 9] {
        [
            (&self.now, Type::INT8),
            (&self.mode, Type::TEXT),
            (&self.names, Type::TEXT_ARRAY),
            (&self.counts, Type::INT8_ARRAY),
            (&self.numbers, Type::INT4_ARRAY),
            (&self.ranks, Type::INT8_ARRAY),
            (&self.ages, Type::INT8_ARRAY),
            (&self.keys, Type::TEXT_ARRAY),
            (&self.payloads, Type::BYTEA_ARRAY),
        ]
    }

    /// The offset of each event, in their order; `None` if it was not appended.
    pub(crate) fn offsets(&self, rows: &[Row]) -> Result<Vec<Option<i64>>, DatabaseError> {
        // For each stream, the offset before its first new event, or null if the stream was skipped.
        let bases: Vec<Option<i64>> = one(rows)?;
        let base = |number: i32| bases[usize::try_from(number - 1).expect("numbers begin at 1")];
        Ok(self
            .numbers
            .iter()
            .zip(&self.ranks)
            .map(|(number, rank)| Some(base(*number)? + rank))
            .collect())
    }
}

/// Reads a page of one job's changes from its queue's journal.
/// A *journal* is a stream that records every state change of a queue's jobs.
const JOB_CHANGES: &str = "SELECT e.event_offset, e.created_at, e.key, e.payload FROM {schema}.stream_events e \
    WHERE e.job_id = $2 AND e.event_offset > $3 AND e.stream = $1 ORDER BY e.event_offset LIMIT 256";

pub(crate) async fn job_changes(
    database: &Database,
    journal: Name,
    job: i64,
    after: i64,
) -> Result<Vec<StreamEvent>, Error> {
    let parameters = [
        (&journal.as_str() as _, Type::TEXT),
        (&job as _, Type::INT8),
        (&after as _, Type::INT8),
    ];
    let rows = database.read(JOB_CHANGES, &parameters).await?;
    Ok(StreamRead::new(journal.clone(), ReadFrom::After(after), rows.len()).events(&rows))
}

/// A read of a stream, for [`Database::read`] or a transaction.
pub(crate) struct StreamRead {
    stream: Name,
    /// The stream's name as a parameter of the statement.
    name: String,
    /// The offset after which the read begins.
    after: i64,
    /// The `key` of a `Consumer`. If it is set, the read begins after that consumer's saved offset instead.
    consumer: Option<String>,
    limit: i64,
}

impl StreamRead {
    pub(crate) const SQL: &'static str = "SELECT * FROM {schema}.read_events($1, $2, $3, $4, $5)";

    pub(crate) fn new(stream: Name, from: ReadFrom, limit: usize) -> Self {
        let (after, consumer) = match from {
            ReadFrom::After(offset) => (offset, None),
            ReadFrom::Saved(consumer) => (0, Some(key(consumer.as_str()).0.into_owned())),
        };
        Self {
            name: stream.to_string(),
            stream,
            after,
            consumer,
            limit: i64::try_from(limit).unwrap_or(i64::MAX),
        }
    }

    pub(crate) fn parameters(&self) -> [Parameter<'_>; 5] {
        [
            (&self.name, Type::TEXT),
            (&self.after, Type::INT8),
            (&self.consumer, Type::TEXT),
            (&self.limit, Type::INT8),
            (&MAX_BYTES, Type::INT8),
        ]
    }

    pub(crate) fn events(&self, rows: &[Row]) -> Vec<StreamEvent> {
        let event = |row: &Row| StreamEvent {
            offset: row.get(0),
            stream: self.stream.clone(),
            created_at: row.get(1),
            key: row.get::<_, Option<String>>(2).map(unescape),
            payload: Payload::from(row.get::<_, Vec<u8>>(3)),
        };
        rows.iter().map(event).collect()
    }
}

/// Saves a consumer's offset. Returns the stream's newest offset, and the offset that the consumer has afterwards.
pub(crate) const SAVE_OFFSET: &str =
    "SELECT newest, saved FROM {schema}.save_consumer($1, $2, $3, $4, $5, $6)";

pub(crate) const GET_OFFSET: &str =
    "SELECT saved_offset FROM {schema}.consumers WHERE stream = $1 AND consumer = $2";

/// A consumer as the database knows it. A name that is too long for an index has a short `key`, and is stored whole
/// as `long_name`.
pub(crate) struct Consumer {
    stream: String,
    key: String,
    long_name: Option<String>,
}

impl Consumer {
    pub(crate) fn new(stream: &Name, consumer: &LocalName) -> Self {
        let (key, long_name) = key(consumer.as_str());
        let long_name = long_name.map(Cow::into_owned);
        Self {
            stream: stream.to_string(),
            key: key.into_owned(),
            long_name,
        }
    }

    /// The parameters of [`GET_OFFSET`].
    pub(crate) fn parameters(&self) -> [Parameter<'_>; 2] {
        [(&self.stream, Type::TEXT), (&self.key, Type::TEXT)]
    }

    /// The parameters of [`SAVE_OFFSET`], which saves an offset if the one that was saved before is in
    /// `from`, or if there is none (CS-06).
    pub(crate) fn saving<'p>(&'p self, offset: &'p i64, from: &'p RangeInclusive<i64>) -> [Parameter<'p>; 6] {
        [
            (&self.stream, Type::TEXT),
            (&self.key, Type::TEXT),
            (&self.long_name, Type::TEXT),
            (offset, Type::INT8),
            (from.start(), Type::INT8),
            (from.end(), Type::INT8),
        ]
    }
}

/// Decodes the result of [`SAVE_OFFSET`].
pub(crate) fn save_answer(rows: &[Row], offset: i64) -> Result<SavedOffset, DatabaseError> {
    let row = rows.first().ok_or(DatabaseError::Lost)?;
    let newest = row.get(0);
    if offset > newest {
        return Ok(SavedOffset::BeyondNewest(newest));
    }
    Ok(SavedOffset::Now(row.get(1)))
}

/// Decodes the result of [`GET_OFFSET`]. It is 0 if no offset was saved.
pub(crate) fn saved(rows: &[Row]) -> i64 {
    rows.first().map_or(0, |row| row.get(0))
}

const TRIM: &str = "WITH trimmed AS (DELETE FROM {schema}.stream_events WHERE stream = $1 AND event_offset <= $2 RETURNING 1) \
    SELECT count(*) FROM trimmed";

/// Deletes the stream's events up to an offset.
pub(crate) async fn trim(database: &Database, stream: &Name, horizon: i64) -> Result<u64, Error> {
    let rows = database
        .write(TRIM, &[(&stream.as_str(), Type::TEXT), (&horizon, Type::INT8)])
        .await?;
    Ok(u64::try_from(one::<i64>(&rows)?).unwrap_or(0))
}
