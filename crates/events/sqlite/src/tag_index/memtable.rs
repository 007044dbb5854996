//! The data structures of the memtable. The fields that an event's rows share are stored once, in [`Events`].
//!
//! The memtable has a hash table for each shard. Events enter it in the order of their offsets, which need not be that
//! of their times.

use std::collections::{HashMap, VecDeque};

use quick_cache::DefaultHashBuilder;
use smallvec::SmallVec;

use crate::{
    keys::Key,
    tag_index::{
        Row,
        rows::{EventColumns, Mark},
    },
};

/// The memory to allow for each row of the memtable, in bytes: the row, its share of the event, the spare
/// capacity of the hash tables, and as much again for flushes and merges.
pub const WAITING_ROW_BYTES: u64 = 128;
/// The memory for caching the block directories of the flushed rows, in bytes for each row of the memtable's
/// capacity.
pub(crate) const DIRECTORY_BYTES: u64 = 64;

/// The events that have unflushed rows, in the order of `seq`. Rows refer to an event by its *number*, a counter that
/// stays valid when earlier events are forgotten.
#[derive(Debug, Default)]
pub(crate) struct Events {
    /// The number of the first event. Numbers wrap around.
    first: u32,
    /// Each event with the latest time among it and the events before it. This running maximum lets a backward search
    /// stop early.
    events: VecDeque<(EventColumns, i64)>,
}

impl Events {
    /// Adds the newest event, and returns its number.
    pub(crate) fn push(&mut self, event: EventColumns) -> u32 {
        let index = u32::try_from(self.events.len()).expect("few events wait");
        debug_assert!(
            self.events
                .back()
                .is_none_or(|(last, _)| last.key.seq < event.key.seq),
            "events come in the order of the log"
        );

        let latest = self.events.back().map_or(i64::MIN, |(_, latest)| *latest);
        self.events.push_back((event, latest.max(event.key.time)));
        self.first.wrapping_add(index)
    }

    /// Forgets the events up to a `seq`.
    pub(crate) fn forget_up_to(&mut self, seq: i64) {
        while self.events.front().is_some_and(|(event, _)| event.key.seq <= seq) {
            self.events.pop_front();
            self.first = self.first.wrapping_add(1);
        }

        // A forgotten event may have set the running maximum of those after it.
        let mut greatest = i64::MIN;
        for (event, latest) in &mut self.events {
            greatest = greatest.max(event.key.time);
            // Once a maximum is unchanged, all later ones are too.
            if std::mem::replace(latest, greatest) == greatest {
                break;
            }
        }
    }

    /// The event with this number, and the latest time among it and the events before it.
    fn get(&self, event: u32) -> &(EventColumns, i64) {
        &self.events[event.wrapping_sub(self.first) as usize]
    }
}

/// Collects one page of a scan: the newest unflushed rows whose `Key` is in `floor..below`.
#[derive(Debug)]
pub(crate) struct NewestRows {
    /// The rows, in no order.
    pub(crate) rows: Vec<Row>,
    /// The inclusive lower bound of the keys. It rises whenever there are too many rows.
    pub(crate) floor: Key,
    /// The exclusive upper bound of the keys.
    pub(crate) below: Key,
    /// The number of newest rows that trimming must keep. It starts as the size of the page.
    pub(crate) least: usize,
}

impl NewestRows {
    /// Adds those of a tag's rows that are in the range of keys, and have one of the kinds and a `seq` up to `last`.
    pub(crate) fn gather(
        &mut self,
        (tag, rows): (i64, &[Posting]),
        kinds: &Kinds<'_>,
        last: i64,
        events: &Events,
    ) {
        for &Posting {
            event_number,
            kind,
            mark,
        } in rows.iter().rev().filter(|row| kinds.contains(row.kind))
        {
            let (event, latest) = events.get(event_number);
            // Neither this event nor any earlier one reaches the floor.
            if *latest < self.floor.time {
                break;
            }
            if event.key.seq <= last && (self.floor..self.below).contains(&event.key) {
                self.add(event.row(tag, kind, mark));
            }
        }
    }

    /// Adds a row. Once there are about twice as many as `least`, it keeps the newest and raises the floor.
    fn add(&mut self, row: Row) {
        self.rows.push(row);
        if self.rows.len() / 2 > self.least {
            // The new floor is the key at index `least`, counted from the newest row.
            self.floor = self
                .rows
                .select_nth_unstable_by(self.least, |a, b| b.key.cmp(&a.key))
                .1
                .key;
            self.rows.retain(|row| row.key >= self.floor);
            // An event that has many of the scan's tags has many rows with the same key, which all stay. Raising
            // `least` avoids trimming again after every row.
            self.least = self.least.max(self.rows.len() - 1);
        }
    }
}

/// A row of a tag.
#[derive(Debug)]
pub(crate) struct Posting {
    event_number: u32,
    kind: u16,
    mark: Mark,
}

/// The kinds of a query. A busy author has thousands of unflushed rows, and the bit mask rules out most of
/// them without a search.
pub(crate) struct Kinds<'k> {
    /// The wanted kinds. `None` stands for all.
    sorted: Option<&'k [u16]>,
    /// Bit `kind % 64` is set for each wanted kind.
    mask: u64,
}

impl<'k> Kinds<'k> {
    pub(crate) fn new(sorted: Option<&'k [u16]>) -> Self {
        let mask = sorted.map_or(u64::MAX, |kinds| {
            kinds.iter().fold(0, |mask, kind| mask | 1 << (kind % 64))
        });
        Self { sorted, mask }
    }

    fn contains(&self, kind: u16) -> bool {
        self.mask >> (kind % 64) & 1 != 0
            && self.sorted.is_none_or(|kinds| kinds.binary_search(&kind).is_ok())
    }
}

/// The rows of one shard.
#[derive(Debug, Default)]
pub(crate) struct ShardMemtable {
    /// Rows up to this `seq` were dropped, because the file has them.
    pub(crate) dropped_up_to: i64,
    /// The rows of each tag, in the order of their events' offsets.
    tags: HashMap<i64, SmallVec<Posting, 1>, DefaultHashBuilder>,
    /// The number of rows of all tags.
    len: usize,
}

impl ShardMemtable {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a row of the newest event. `event` is the number that `Events::push` has returned for it.
    pub(crate) fn add(&mut self, row: Row, event: u32) {
        self.tags.entry(row.tag).or_default().push(Posting {
            event_number: event,
            kind: row.kind,
            mark: row.mark,
        });
        self.len += 1;
    }

    /// The rows of a tag, the newest last.
    pub(crate) fn of(&self, tag: i64) -> &[Posting] {
        self.tags.get(&tag).map_or(&[], SmallVec::as_slice)
    }

    /// The `seq` of each event that has a row with this tag.
    pub(crate) fn seqs(&self, tag: i64, events: &Events) -> Vec<i64> {
        self.of(tag)
            .iter()
            .map(|row| events.get(row.event_number).0.key.seq)
            .collect()
    }

    /// The rows of events after a `seq`, in no order.
    pub(crate) fn after(&self, seq: i64, events: &Events) -> Vec<Row> {
        let mut found = Vec::with_capacity(self.len);
        for (&tag, rows) in &self.tags {
            for &Posting {
                event_number,
                kind,
                mark,
            } in rows
            {
                let (event, _) = events.get(event_number);
                if event.key.seq > seq {
                    found.push(event.row(tag, kind, mark));
                }
            }
        }
        found
    }

    /// Drops the rows up to `seq`, because the file has them.
    pub(crate) fn drop_up_to(&mut self, seq: i64, events: &Events) {
        if seq <= self.dropped_up_to {
            return;
        }

        self.dropped_up_to = seq;
        self.tags.retain(|_, rows| {
            rows.retain(|row| events.get(row.event_number).0.key.seq > seq);
            !rows.is_empty()
        });

        self.tags.shrink_to_fit();
        self.len = self.tags.values().map(SmallVec::len).sum();
    }
}
