//! Appends events to streams, with group commit (CS-01, CS-04).
//!
//! An append locks its stream's counter until the commit, so offsets grow in commit order. An application's open transaction that has
//! appended therefore *holds* the stream, possibly for a long time. A batch of [`Publish`] calls skips the held streams, and each
//! skipped call waits in its stream's lane. `stream_locks.sql` explains the locks.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use esker_coord_api::{Name, NewEvent, channels};
use esker_db_postgres::{Call, Database, Error as DatabaseError, Parameter};
use tokio_postgres::{Row, types::Type};

use super::BYTES_PER_ITEM;
use crate::{queues::job::first_value, single_row, text::escape};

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
        let append = append(database, calls, AppendMode::WaitIfHeld);
        let rows = database.write_waiting(Append::SQL, &append.parameters()).await?;
        let answers = wake_and_answer(database, calls, &append.offsets(&rows)?);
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
            return Ok(wake_and_answer(database, calls, &[Some(offset)]));
        }

        let append = append(database, calls, AppendMode::SkipIfHeld);
        let rows = database.write(Append::SQL, &append.parameters()).await?;
        Ok(wake_and_answer(database, calls, &append.offsets(&rows)?))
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
fn wake_and_answer(
    database: &Database,
    calls: &[&Publish],
    offsets: &[Option<i64>],
) -> Vec<Option<Vec<i64>>> {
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
    test_time: Option<i64>,
    published_at: Instant,
}

impl LateEvent {
    pub(crate) fn new(now: Option<i64>, event: NewEvent) -> Self {
        Self {
            event,
            test_time: now,
            published_at: Instant::now(),
        }
    }

    fn age_micros(&self, now: Option<i64>) -> i64 {
        match (self.test_time, now) {
            (Some(then), Some(now)) => now.saturating_sub(then).saturating_mul(1_000_000),
            _ => i64::try_from(self.published_at.elapsed().as_micros()).unwrap_or(i64::MAX),
        }
    }
}

/// The treatment of streams that another transaction holds.
#[derive(Clone, Copy)]
pub(crate) enum AppendMode {
    /// Their events are not appended.
    SkipIfHeld,
    /// The append waits. This is for a caller that commits at once.
    WaitIfHeld,
    /// The append waits, and then holds the streams itself. This is for a transaction that stays open.
    WaitAndHoldUntilCommit,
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
            AppendMode::SkipIfHeld => "skip",
            AppendMode::WaitIfHeld => "wait",
            AppendMode::WaitAndHoldUntilCommit => "hold",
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
            let event = move |late: &'a LateEvent| (stream, &late.event, late.age_micros(now));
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
        let bases: Vec<Option<i64>> = first_value(rows)?;
        let base = |number: i32| bases[usize::try_from(number - 1).expect("numbers begin at 1")];
        Ok(self
            .numbers
            .iter()
            .zip(&self.ranks)
            .map(|(number, rank)| Some(base(*number)? + rank))
            .collect())
    }
}
