//! The waiting rows of the tag index. An event's rows share its sort key, which is kept once.

use std::collections::{HashMap, VecDeque};

use quick_cache::DefaultHashBuilder;
use smallvec::SmallVec;

use crate::{
    keys::Key,
    tag_index::{Row, rows::Mark},
};

/// The bytes of the tag index for each row that may wait: the row, its part of the event, the room in which the tables grow, and
/// a share of the directories of runs.
pub const WAITING_ROW_BYTES: u64 = 64 + DIRECTORY_BYTES;
/// That share.
pub(crate) const DIRECTORY_BYTES: u64 = 64;

/// The events that have waiting rows, in order.
#[derive(Debug, Default)]
pub(crate) struct Events {
    /// The number of the first. Numbers begin again after the largest.
    first: u32,
    keys: VecDeque<Key>,
}

impl Events {
    /// Adds the newest event, and gives its number.
    pub(crate) fn push(&mut self, key: Key) -> u32 {
        let place = u32::try_from(self.keys.len()).expect("few events wait");
        self.keys.push_back(key);
        self.first.wrapping_add(place)
    }

    /// Forgets the events up to a `seq`.
    pub(crate) fn forget_up_to(&mut self, seq: i64) {
        while self.keys.front().is_some_and(|key| key.seq <= seq) {
            self.keys.pop_front();
            self.first = self.first.wrapping_add(1);
        }
    }

    fn get(&self, event: u32) -> Key {
        self.keys[event.wrapping_sub(self.first) as usize]
    }
}

/// A row of a tag: the number of its event, the kind, and the mark.
type Posting = (u32, u16, Mark);

/// The rows of one slice.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// Rows up to this `seq` were dropped, because the file has them.
    pub(crate) given_up_to: i64,
    tags: HashMap<i64, SmallVec<[Posting; 1]>, DefaultHashBuilder>,
    len: usize,
}

impl Waiting {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a row of the newest event.
    pub(crate) fn add(&mut self, row: Row, event: u32) {
        self.tags
            .entry(row.tag)
            .or_default()
            .push((event, row.kind, row.mark));
        self.len += 1;
    }

    /// A tag's rows that have one of the kinds, which are sorted.
    pub(crate) fn of(&self, tag: i64, kinds: Option<&[u16]>, events: &Events) -> impl Iterator<Item = Row> {
        let rows = self.tags.get(&tag).map_or(&[][..], SmallVec::as_slice);
        rows.iter()
            .filter(move |(_, kind, _)| kinds.is_none_or(|kinds| kinds.binary_search(kind).is_ok()))
            .map(move |&(event, kind, mark)| Row {
                tag,
                kind,
                key: events.get(event),
                mark,
            })
    }

    /// The rows of events after a `seq`, in no order.
    pub(crate) fn after(&self, seq: i64, events: &Events) -> Vec<Row> {
        let mut found = Vec::with_capacity(self.len);
        for (&tag, rows) in &self.tags {
            for &(event, kind, mark) in rows {
                let key = events.get(event);
                if key.seq > seq {
                    found.push(Row { tag, kind, key, mark });
                }
            }
        }
        found
    }

    /// Drops the rows up to `seq`, because the file has them.
    pub(crate) fn give_up_to(&mut self, seq: i64, events: &Events) {
        if seq <= self.given_up_to {
            return;
        }
        self.given_up_to = seq;
        self.tags.retain(|_, rows| {
            rows.retain(|(event, ..)| events.get(*event).seq > seq);
            !rows.is_empty()
        });
        self.tags.shrink_to_fit();
        self.len = self.tags.values().map(SmallVec::len).sum();
    }
}
