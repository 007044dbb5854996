//! The rows of the tag index, and how they are derived from an event.
//!
//! An event has one row for each indexed tag, for its author and for its id. [`Row::tag`] is that value's
//! [lookup key](keys).
//!
//! Segments are sorted in descending order. So the *first* row is the highest, and a row *follows* those above it.

use esker_events_api::{check::IndexRow, indexes::IndexStates};
use esker_nostr::{DistinctAuthors, EventFields};

use crate::{
    keys::{self, Key, Secret},
    rows::BY_TAG,
};

/// Sixteen bits about the author of a row's event, so that a count need not read the event (STORE-C03). This is part
/// of the file format.
///
/// | the row of | its mark | its purpose |
/// |---|---|---|
/// | a tag | [`DistinctAuthors::mark`] | estimates the number of distinct authors |
/// | an author | [`Secret::author_mark`] | tells apart authors with the same `Row::tag` |
/// | an id | 1 | only differs from `UNMARKED` |
pub(crate) type Mark = u16;
/// The mark of a row that was written by an older version of Esker, which had no marks.
pub(crate) const UNMARKED: Mark = 0;

/// The id of a row's event after its first 64 bits, so that a set reconciliation (NIP-77) can list the ids of an
/// author's events from the index alone.
pub(crate) type IdRest = [u8; 24];
/// The placeholder in rows that lack the rest of the id. Only the marked rows of authors have a real one.
pub(crate) const NO_REST: IdRest = [0; 24];

/// A row of the tag index. Segments have them in descending order, so the newest event of a tag and kind comes first.
/// The tag, the kind and the key identify a row. If two copies differ in `mark` or `id_rest`, readers use the
/// higher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    pub(crate) tag: i64,
    pub(crate) kind: u16,
    pub(crate) key: Key,
    pub(crate) mark: Mark,
    pub(crate) id_rest: IdRest,
}

impl Row {
    /// The highest possible row.
    pub(crate) const FIRST: Self = Self::first_of(i64::MAX);
    /// The length of the encoding that `bytes` returns.
    pub(super) const BYTES: usize = 40;

    /// The highest possible row of a tag.
    pub(crate) const fn first_of(tag: i64) -> Self {
        Self::highest(tag, u16::MAX, Key::TOP)
    }

    /// The highest possible row with a tag, a kind and a key.
    pub(crate) const fn highest(tag: i64, kind: u16, key: Key) -> Self {
        Self {
            tag,
            kind,
            key,
            mark: Mark::MAX,
            id_rest: [u8::MAX; 24],
        }
    }

    /// The lowest possible row with a tag, a kind and a key, which is how an older version wrote it.
    pub(crate) const fn unmarked(tag: i64, kind: u16, key: Key) -> Self {
        Self {
            tag,
            kind,
            key,
            mark: UNMARKED,
            id_rest: NO_REST,
        }
    }

    /// The fields that all copies of a row share.
    pub(crate) fn identity(self) -> (i64, u16, Key) {
        (self.tag, self.kind, self.key)
    }

    /// The highest possible row with the same tag, kind and key.
    pub(crate) fn upper_bound(self) -> Self {
        Self::highest(self.tag, self.kind, self.key)
    }

    /// The tag and the kind, which the rows of one scan share.
    pub(super) fn group(&self) -> (i64, u16) {
        (self.tag, self.kind)
    }

    /// The highest possible row below this tag, kind and key, where a scan continues. `None` if no row can be lower.
    pub(crate) fn below(self) -> Option<Self> {
        let Key { time, id_order, seq } = self.key;
        // Subtract one from the key as from a number with the digits `time`, `id_order` and `seq`. A digit at its
        // minimum borrows from the one before it, and becomes the maximum, which `Key::TOP` has in each field.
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
        Some(Self {
            key,
            ..self.upper_bound()
        })
    }

    /// The highest possible row below all rows of this tag and kind. `None` if no row can be lower.
    pub(crate) fn below_kind(self) -> Option<Self> {
        match self.kind.checked_sub(1) {
            Some(kind) => Some(Self {
                kind,
                ..Self::first_of(self.tag)
            }),
            None => self.tag.checked_sub(1).map(Self::first_of),
        }
    }

    /// The fields that identify the row, in the order in which they are compared.
    fn numbers(self) -> [i64; 5] {
        [
            self.tag,
            self.kind.into(),
            self.key.time,
            self.key.id_order,
            self.key.seq,
        ]
    }

    /// The highest possible row with these `numbers`.
    fn of_numbers([tag, kind, time, id_order, seq]: [i64; 5]) -> Self {
        Self::highest(
            tag,
            u16::try_from(kind).unwrap_or(u16::MAX),
            Key { time, id_order, seq },
        )
    }

    /// Encodes the identifying fields, so that an unfinished merge of segments can save its position.
    pub(super) fn bytes(self) -> Vec<u8> {
        self.numbers().into_iter().flat_map(i64::to_be_bytes).collect()
    }

    /// Decodes the result of `bytes`, as the highest possible row with those fields.
    pub(super) fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self::of_numbers(std::array::from_fn(|number| {
            i64::from_be_bytes(bytes.as_chunks().0[number])
        }))
    }

    /// Converts to the generic row that integrity checks use. The mark goes above the 16 bits of the kind, so that
    /// an unmarked row has the same columns as in the table of the older format. `id_rest` fills the last three
    /// columns, and `BY_TAG` says which index the row belongs to.
    pub(crate) fn to_index_row(self) -> IndexRow {
        let [tag, kind, time, id_order, seq] = self.numbers();
        let [a, b, c] = std::array::from_fn(|number| i64::from_be_bytes(self.id_rest.as_chunks().0[number]));
        IndexRow::new(
            BY_TAG,
            seq,
            [tag, i64::from(self.mark) << 16 | kind, time, id_order, a, b, c],
        )
    }

    /// The inverse of `to_index_row`.
    pub(crate) fn of_index_row(row: &IndexRow) -> Self {
        let [tag, kind, time, id_order, rest @ ..] = row.columns;
        let rest = rest.map(i64::to_be_bytes);
        Self {
            mark: Mark::try_from(kind >> 16).unwrap_or(UNMARKED),
            id_rest: rest
                .as_flattened()
                .try_into()
                .expect("three numbers have 24 bytes"),
            ..Self::of_numbers([tag, kind & 0xffff, time, id_order, row.seq])
        }
    }
}

/// The fields common to all of an event's rows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EventColumns {
    pub(crate) key: Key,
    /// The `Row::tag` of the author's row.
    author: i64,
    id_rest: IdRest,
}

impl EventColumns {
    /// Builds the event's row for a tag. Only a marked row of the author gets the rest of the id.
    pub(crate) fn row(&self, tag: i64, kind: u16, mark: Mark) -> Row {
        let has_id = tag == self.author && mark != UNMARKED;
        Row {
            tag,
            kind,
            key: self.key,
            mark,
            id_rest: if has_id { self.id_rest } else { NO_REST },
        }
    }
}

/// All rows of one event, with their common fields stored once.
#[derive(Debug, Clone)]
pub(crate) struct TagRows {
    pub(crate) kind: u16,
    pub(crate) shared: EventColumns,
    /// The `tag` and the `mark` of each row, sorted by `tag` and without duplicates.
    pub(crate) tags: Box<[(i64, Mark)]>,
}

impl TagRows {
    /// Derives the rows of an event. `indexes` says which optional rows it has.
    pub(crate) fn of(event: &impl EventFields, seq: i64, secret: Secret, indexes: &IndexStates) -> Self {
        let author = event.pubkey();
        let mut tags = vec![
            (keys::author(author), secret.author_mark(author)),
            (keys::id(event.id()), 1),
        ];
        indexes.each_tag(secret, event, seq, &mut |tag, value| {
            tags.push((tag, DistinctAuthors::mark(value, author)));
        });
        tags.sort_unstable();
        tags.dedup_by_key(|(tag, _)| *tag);

        // An event that an older version indexed has rows without marks, and the derived rows must equal those.
        if !indexes.has_marks(seq) {
            for (_, mark) in &mut tags {
                *mark = UNMARKED;
            }
        }

        Self {
            kind: event.kind(),
            shared: EventColumns {
                key: Key::of(event, seq),
                author: keys::author(author),
                id_rest: *event.id().0.last_chunk().expect("an id has 32 bytes"),
            },
            tags: tags.into(),
        }
    }

    /// The rows, in ascending order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        self.tags
            .iter()
            .map(|&(tag, mark)| self.shared.row(tag, self.kind, mark))
    }
}
