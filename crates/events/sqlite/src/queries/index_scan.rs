//! [`IndexScan`] reads one [`Path`] of an index within a [`Range`], newest first, and yields an [`IndexEntry`] for each
//! row.
//!
//! It buffers a page of keys at a time, from the cache or from the file (`index_pages.rs`). Newer events have higher
//! [`Key`]s, so scans go down. A page's *floor* is the key below which the next page begins.

use esker_db_sqlite::Error;
use esker_events_api::audience::{Half, created_at};

use crate::{
    keys::Key,
    queries::index_pages::read_keys,
    tag_index::{
        self,
        heads::{KeyPage, LONG_HEAD},
        rows::{IdRest, Mark, NO_REST, UNMARKED},
    },
    view::View,
};

/// An access path: an index, and the values of its leading columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Path {
    /// All events, in the index by time.
    Time,
    /// The events of one kind, in the index by kind.
    Kind(u16),
    /// The events of one kind with one tag value or author, in the tag index.
    Tag { tag: i64, kind: u16 },
}

/// An index row that points to an event. Outside the tag index, `tag` is 0 and the row has no mark. `kind` is `None`
/// for a row of the index by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IndexEntry {
    pub(crate) key: Key,
    pub(crate) tag: i64,
    pub(crate) kind: Option<u16>,
    pub(crate) mark: Mark,
    pub(crate) id_rest: IdRest,
}

impl From<Key> for IndexEntry {
    fn from(key: Key) -> Self {
        Self {
            key,
            tag: 0,
            kind: None,
            mark: UNMARKED,
            id_rest: NO_REST,
        }
    }
}

impl From<tag_index::Row> for IndexEntry {
    fn from(
        tag_index::Row {
            tag,
            kind,
            key,
            mark,
            id_rest,
        }: tag_index::Row,
    ) -> Self {
        Self {
            key,
            tag,
            kind: Some(kind),
            mark,
            id_rest,
        }
    }
}

impl Path {
    pub(crate) fn kind(self) -> Option<u16> {
        match self {
            Self::Time => None,
            Self::Kind(kind) | Self::Tag { kind, .. } => Some(kind),
        }
    }

    /// Builds the entry for a row that was read on this path.
    pub(crate) fn entry(self, (key, mark): (Key, Mark)) -> IndexEntry {
        match self {
            Self::Time => key.into(),
            Self::Kind(kind) => IndexEntry {
                kind: Some(kind),
                ..key.into()
            },
            Self::Tag { tag, kind } => tag_index::Row {
                tag,
                kind,
                key,
                mark,
                id_rest: NO_REST,
            }
            .into(),
        }
    }
}

/// The bounds of a scan.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Range {
    /// The exclusive upper bound of the keys.
    pub(crate) below: Key,
    /// The inclusive lower bound of the times.
    pub(crate) since: i64,
}

impl Range {
    pub(crate) const ALL: Self = Self {
        below: Key::TOP,
        since: i64::MIN,
    };

    /// Converts this range of `created_at` values to the times under which one half of the index has those events.
    pub(crate) fn within(self, half: Half) -> Self {
        let (since, time) = half.times(self.since, self.below.time);

        // `created_at` undoes the shift. If that gives the original time, the bound keeps its `id_order` and `seq`.
        // Otherwise the time was clamped to the edge of the half, and `Key::TOP` includes every key at that time.
        let below = if created_at(time) == self.below.time {
            self.below
        } else {
            Key::TOP
        };
        Self {
            below: Key { time, ..below },
            since,
        }
    }

    pub(crate) fn contains(&self, key: Key) -> bool {
        key < self.below && key.time >= self.since
    }

    /// The inclusive lower bound of the keys.
    pub(crate) fn floor(&self) -> Key {
        Key {
            time: self.since,
            id_order: i64::MIN,
            seq: i64::MIN,
        }
    }
}

/// The cost of one query's scans. Tests assert it, so that no query shape grows with the store unnoticed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cost {
    /// Statements run, and look-ups in the tag index.
    pub statements: u64,
    /// Index rows read.
    pub rows: u64,
    /// Events read from the file.
    pub events: u64,
}

/// A scan of one access path. Its pages start small and grow, because most scans end early.
///
/// A scan of the tag index begins with the path's *head*, the rows that earlier scans have cached, and extends it
/// if it reads further.
#[derive(Debug)]
pub(crate) struct IndexScan {
    path: Path,
    range: Range,
    next_page_rows: usize,
    /// The number of rows read from the file so far.
    rows_read: usize,
    buffered: KeyPage,
    /// The index of the next key in `buffered`.
    position: usize,
    /// The `id_rest` of each buffered key, if the caller needs whole ids. Heads lack it, so such a scan uses none.
    id_rests: Option<Vec<IdRest>>,
}

/// The most rows of any page.
const LARGEST_PAGE: usize = 2_048;
/// The pages of a scan by time or kind grow to this size, or to an eighth of the rows read so far if that is more. A
/// seek in a table costs only as much as a few rows, so reading far ahead does not pay.
const TABLE_PAGE: usize = 64;

impl IndexScan {
    /// Creates a scan whose first page has `first_page` rows. With `needs_ids`, entries keep their `id_rest`.
    pub(crate) fn new(path: Path, range: Range, first_page: usize, needs_ids: bool) -> Self {
        Self {
            path,
            range,
            next_page_rows: first_page.clamp(1, LARGEST_PAGE),
            rows_read: 0,
            buffered: KeyPage {
                keys: Vec::new(),
                floor: range.below,
            },
            position: 0,
            id_rests: needs_ids.then(Vec::new),
        }
    }

    /// Returns the next entry, and skips those whose events are known to be removed.
    pub(crate) fn next(&mut self, view: &View<'_>, cost: &mut Cost) -> Result<Option<IndexEntry>, Error> {
        loop {
            // Read on while the page is used up and the range continues below it.
            while self.position == self.buffered.keys.len() && self.buffered.floor > self.range.floor() {
                self.read_page(view, cost)?;
            }

            // A page from a head may reach below `since`. The first key that does ends the scan.
            let key = self.buffered.keys.get(self.position).copied();
            self.position += 1;
            match key.filter(|(key, _)| key.time >= self.range.since) {
                Some((key, _)) if view.is_known_as_removed(key)? => {}
                key => return Ok(key.map(|_| self.entry(self.position - 1))),
            }
        }
    }

    /// Peeks at the buffered entries, beginning with the one that was returned last.
    ///
    /// It stops before an entry that has the same time and `id_order` as its successor, because only the whole ids
    /// can order those two. It also leaves out the last buffered entry in the range, so that
    /// `skip_buffered` always finds an entry.
    pub(crate) fn peek_while_sort_key_is_unique(&self) -> impl Iterator<Item = IndexEntry> {
        let pairs = self.buffered.keys[self.position - 1..].windows(2);
        let pairs = pairs
            .take_while(|pair| pair[1].0.time >= self.range.since && !pair[0].0.same_sort_key(pair[1].0));
        pairs.zip(self.position - 1..).map(|(_, index)| self.entry(index))
    }

    /// The buffered keys, from the one returned last.
    pub(crate) fn upcoming(&self) -> &[(Key, Mark)] {
        self.buffered
            .keys
            .get(self.position.saturating_sub(1)..)
            .unwrap_or_default()
    }

    /// Consumes the first `rows` [peeked](Self::peek_while_sort_key_is_unique) entries, and returns the entry after them.
    /// For 0, that is the entry that was returned last.
    pub(crate) fn skip_buffered(&mut self, rows: usize) -> IndexEntry {
        self.position += rows;
        self.entry(self.position - 1)
    }

    /// Builds the entry at this index of the buffered page.
    fn entry(&self, index: usize) -> IndexEntry {
        IndexEntry {
            id_rest: self.id_rests.as_ref().map_or(NO_REST, |ids| ids[index]),
            ..self.path.entry(self.buffered.keys[index])
        }
    }

    /// Replaces the buffered page with the next one, from the cached head if possible and otherwise from the file.
    fn read_page(&mut self, view: &View<'_>, cost: &mut Cost) -> Result<(), Error> {
        let below = self.buffered.floor;
        let cache_key = match self.path {
            Path::Tag { tag, kind } if self.id_rests.is_none() => Some((view.shards()?, (tag, kind))),
            _ => None,
        };
        self.position = 0;

        // Pages from the cache grow fourfold too, but leave the size of a read from the file as it is.
        let wanted = self.next_page_rows.max(4 * self.buffered.keys.len());
        if let Some(known) =
            cache_key.and_then(|(shards, path)| view.heads().page(shards, path, below, wanted))
        {
            self.buffered = known;
            return Ok(());
        }

        let rest = Range { below, ..self.range };
        let keys = &mut self.buffered.keys;
        keys.clear();
        self.id_rests.iter_mut().for_each(Vec::clear);
        read_keys(
            view,
            self.path,
            rest,
            self.next_page_rows,
            cost,
            |key, mark, id_rest| {
                keys.push((key, mark));
                self.id_rests.iter_mut().for_each(|ids| ids.push(*id_rest));
            },
        )?;

        // A page that is not full has reached the end of the range.
        let end_of_full_page = keys.get(self.next_page_rows - 1).map(|(key, _)| *key);
        self.buffered.floor = end_of_full_page.unwrap_or(rest.floor());

        // Append the page to the cached head if it continues that head.
        let has_extended_head =
            cache_key.is_some_and(|(shards, path)| view.heads().extend(shards, path, below, &self.buffered));
        self.grow_page(has_extended_head);
        Ok(())
    }

    /// Quadruples the size of the next page after a read from the file, up to a limit.
    fn grow_page(&mut self, has_extended_head: bool) {
        self.rows_read = self.rows_read.saturating_add(self.buffered.keys.len());
        let largest = match self.path {
            Path::Time | Path::Kind(_) => (self.rows_read / 8).clamp(TABLE_PAGE, LARGEST_PAGE),
            Path::Tag { .. } if has_extended_head => LONG_HEAD,
            Path::Tag { .. } => LARGEST_PAGE,
        };
        self.next_page_rows = (self.next_page_rows * 4).min(largest);
    }
}
