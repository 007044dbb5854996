//! Streams and the saved offsets of their consumers.

mod engine;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use esker_coord_api::{
    Budget, ConsumerChange, FIRST_CONSUMER_VERSION, LocalName, Name, NewEvent, ReadFrom, SavedOffset,
    StoredFailure, StreamEvent,
};

/// The streams by name.
#[derive(Clone, Default)]
pub(crate) struct Streams(BTreeMap<Name, Stream>);

#[derive(Clone, Default)]
pub(crate) struct Stream {
    /// The offset of the newest event ever published.
    pub(crate) last: i64,
    pub(crate) events: BTreeMap<i64, StreamEvent>,
    /// The saved offset of each consumer.
    pub(crate) consumers: BTreeMap<LocalName, i64>,
    /// The version of each consumer that has been given one.
    versions: BTreeMap<LocalName, i64>,
    paused: BTreeSet<LocalName>,
    /// The latest failure of each consumer's handler.
    failures: BTreeMap<LocalName, StoredFailure>,
    /// A deleted stream keeps its entry, so that its offsets are never reused.
    was_deleted: bool,
}

impl Stream {
    fn version(&self, consumer: &LocalName) -> i64 {
        self.versions
            .get(consumer)
            .copied()
            .unwrap_or(FIRST_CONSUMER_VERSION)
    }

    fn change(&mut self, consumer: LocalName, change: ConsumerChange) -> bool {
        match (change, self.consumers.contains_key(&consumer)) {
            (ConsumerChange::Create { offset, version }, false) => {
                self.consumers.insert(consumer.clone(), offset);
                self.versions.insert(consumer, version);
            }
            (ConsumerChange::Version { from, to, rewinds }, true) if self.version(&consumer) == from => {
                if rewinds {
                    self.consumers.insert(consumer.clone(), 0);
                }
                self.failures.remove(&consumer);
                self.versions.insert(consumer, to);
            }
            (ConsumerChange::Paused(true), true) => _ = self.paused.insert(consumer),
            (ConsumerChange::Paused(false), true) => _ = self.paused.remove(&consumer),
            _ => return false,
        }
        true
    }

    /// True if an inspection lists it (CS-19).
    pub(crate) fn is_listed(&self) -> bool {
        let is_gone = self.was_deleted && self.events.is_empty() && self.consumers.is_empty();
        self.last > 0 && !is_gone
    }
}

impl Streams {
    pub(crate) fn publish(&mut self, name: &Name, event: NewEvent, now: i64) -> i64 {
        let stream = self.stream(name);
        stream.last += 1;
        let (key, payload) = event.into_parts();
        let event = StreamEvent {
            offset: stream.last,
            stream: name.clone(),
            key,
            payload,
            created_at: now,
        };
        stream.events.insert(event.offset, event);
        stream.last
    }

    /// Returns up to `limit` events. `Budget` ends the result earlier if their payloads are large.
    pub(crate) fn read(&self, name: &Name, from: &ReadFrom, limit: usize) -> Vec<StreamEvent> {
        let after = match from {
            ReadFrom::After(offset) => *offset,
            ReadFrom::Saved(consumer) => self.offset(name, consumer),
        };
        Budget::new(limit)
            .take(self.after(name, after).cloned(), |event| {
                event.payload.as_bytes().len()
            })
            .collect()
    }

    /// All events of a stream after an offset.
    pub(crate) fn after(&self, name: &Name, after: i64) -> impl Iterator<Item = &StreamEvent> {
        let stream = self.0.get(name).into_iter();
        let events = stream.flat_map(|stream| stream.events.values());
        events.filter(move |event| event.offset > after)
    }

    /// Saves a consumer's offset if it has none, or if its saved offset is in `from`. Returns the offset that is
    /// saved afterwards. An offset beyond the newest event is refused.
    pub(crate) fn save_offset(
        &mut self,
        name: &Name,
        consumer: LocalName,
        offset: i64,
        from: &RangeInclusive<i64>,
    ) -> SavedOffset {
        let stream = self.stream(name);
        if offset > stream.last {
            return SavedOffset::BeyondNewest(stream.last);
        }
        let offset = offset.max(0);
        let saved = stream.consumers.entry(consumer).or_insert(offset);
        if from.contains(saved) {
            *saved = offset;
        }
        SavedOffset::Now(*saved)
    }

    pub(crate) fn offset(&self, name: &Name, consumer: &LocalName) -> i64 {
        let saved = self.0.get(name).and_then(|stream| stream.consumers.get(consumer));
        saved.copied().unwrap_or(0)
    }

    pub(crate) fn version(&self, name: &Name, consumer: &LocalName) -> Option<i64> {
        let stream = self.0.get(name)?;
        stream
            .consumers
            .contains_key(consumer)
            .then(|| stream.version(consumer))
    }

    /// The offset of the newest event ever published, or 0.
    pub(crate) fn last(&self, name: &Name) -> i64 {
        self.0.get(name).map_or(0, |stream| stream.last)
    }

    /// Deletes the events up to and including the offset `horizon`, and returns their number.
    pub(crate) fn trim_to(&mut self, name: &Name, horizon: i64) -> u64 {
        let Some(stream) = self.0.get_mut(name) else {
            return 0;
        };
        let before = stream.events.len();
        stream.events.retain(|offset, _| *offset > horizon);
        (before - stream.events.len()) as u64
    }

    /// The lowest offset of the stream's consumers, or 0.
    pub(crate) fn consumed(&self, name: &Name) -> i64 {
        let lowest = self
            .0
            .get(name)
            .and_then(|stream| stream.consumers.values().min());
        lowest.copied().unwrap_or(0)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&Name, &Stream)> {
        self.0.iter()
    }

    fn stream(&mut self, name: &Name) -> &mut Stream {
        self.0.entry(name.clone()).or_default()
    }
}
