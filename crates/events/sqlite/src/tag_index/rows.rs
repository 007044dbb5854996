//! The rows of the tag index, and those that an event has.

use esker_events_api::{check::IndexRow, indexes::IndexStates};
use esker_nostr::EventFields;

use crate::{
    keys::{self, Key, Secret},
    rows::BY_TAG,
};

/// A row of the tag index. Runs have them in descending order, so the newest event of a tag and kind comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    pub(crate) tag: i64,
    pub(crate) kind: u16,
    pub(crate) key: Key,
}

impl Row {
    /// The highest possible row.
    pub(crate) const FIRST: Self = Self::first_of(i64::MAX);
    pub(super) const BYTES: usize = 40;

    /// The highest possible row of a tag.
    pub(crate) const fn first_of(tag: i64) -> Self {
        Self {
            tag,
            kind: u16::MAX,
            key: Key::TOP,
        }
    }

    pub(super) fn group(&self) -> (i64, u16) {
        (self.tag, self.kind)
    }

    /// The highest row that can follow this one.
    pub(crate) fn below(self) -> Option<Self> {
        let Key { time, id_order, seq } = self.key;
        let key = match (seq.checked_sub(1), id_order.checked_sub(1), time.checked_sub(1)) {
            (Some(seq), ..) => Key { seq, ..self.key },
            (_, Some(id_order), _) => Key {
                time,
                id_order,
                ..Key::TOP
            },
            (.., Some(time)) => Key { time, ..Key::TOP },
            _ => return self.below_kind(),
        };
        Some(Self { key, ..self })
    }

    /// The highest row that can follow all of this tag and kind.
    pub(crate) fn below_kind(self) -> Option<Self> {
        match self.kind.checked_sub(1) {
            Some(kind) => Some(Self {
                kind,
                ..Self::first_of(self.tag)
            }),
            None => self.tag.checked_sub(1).map(Self::first_of),
        }
    }

    fn numbers(self) -> [i64; 5] {
        [
            self.tag,
            self.kind.into(),
            self.key.time,
            self.key.id_order,
            self.key.seq,
        ]
    }

    fn of_numbers([tag, kind, time, id_order, seq]: [i64; 5]) -> Self {
        Self {
            tag,
            kind: u16::try_from(kind).unwrap_or(u16::MAX),
            key: Key { time, id_order, seq },
        }
    }

    pub(super) fn bytes(self) -> Vec<u8> {
        self.numbers().into_iter().flat_map(i64::to_be_bytes).collect()
    }

    pub(super) fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self::of_numbers(std::array::from_fn(|number| {
            i64::from_be_bytes(bytes.as_chunks().0[number])
        }))
    }

    pub(crate) fn to_index_row(self) -> IndexRow {
        let [columns @ .., seq] = self.numbers();
        IndexRow::new(BY_TAG, seq, columns)
    }

    pub(crate) fn of_index_row(row: &IndexRow) -> Self {
        let [tag, kind, time, id_order, ..] = row.columns;
        Self::of_numbers([tag, kind, time, id_order, row.seq])
    }
}

/// The keys of an event's tags, author and id, each once, in order, with the columns that its rows share.
#[derive(Debug, Clone)]
pub(crate) struct TagRows {
    pub(crate) kind: u16,
    pub(crate) key: Key,
    pub(crate) tags: Box<[i64]>,
}

impl TagRows {
    pub(crate) fn of(event: &impl EventFields, seq: i64, secret: Secret, indexes: &IndexStates) -> Self {
        let mut tags = indexes.keys(secret, event, seq);
        for key in [keys::author(event.pubkey()), keys::id(event.id())] {
            if let Err(place) = tags.binary_search(&key) {
                tags.insert(place, key);
            }
        }
        Self {
            kind: event.kind(),
            key: Key::of(event, seq),
            tags: tags.into(),
        }
    }
}
