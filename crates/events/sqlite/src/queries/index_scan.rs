//! Index scans, which read newest first, a page of keys at a time.
//!
//! Each page is read by a statement that runs to its end. One prepared statement therefore serves any number
//! of scans, and no scan holds a cursor while its keys are used.
//!
//! The indexes by time and by kind are SQL tables, and the other one is the [tag index](tag_index). Newer events have
//! higher [`Key`]s, so scans go down. A page's *floor* is the key below which the next page begins.

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, Row, params_from_iter},
};

use esker_events_api::audience::{Half, created_at};

use crate::{
    keys::Key,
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

/// Reads a page of the index by time. In this and the next two statements, `?1` to `?3` are `Range::below`, `?4` is
/// `Range::since`, `?5` is the size of the page, and `?6` is the kind.
pub(crate) const BY_TIME: &str = "
    SELECT time, id_order, seq FROM esker_events_by_time
    WHERE (time, id_order, seq) < (?1, ?2, ?3) AND time >= ?4
    ORDER BY time DESC, id_order DESC, seq DESC LIMIT ?5";

pub(crate) const BY_KIND: &str = "
    SELECT time, id_order, seq FROM esker_events_by_kind
    WHERE kind = ?6 AND (time, id_order, seq) < (?1, ?2, ?3) AND time >= ?4
    ORDER BY time DESC, id_order DESC, seq DESC LIMIT ?5";

pub(crate) const BY_KIND_WITH_AUTHOR: &str = "
    SELECT time, id_order, seq, author FROM esker_events_by_kind
    WHERE kind = ?6 AND (time, id_order, seq) < (?1, ?2, ?3) AND time >= ?4
    ORDER BY time DESC, id_order DESC, seq DESC LIMIT ?5";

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

/// Passes up to `limit` rows of a path within a range to `each`, newest first. `limit` is not 0.
pub(crate) fn read_keys(
    view: &View<'_>,
    path: Path,
    range: Range,
    limit: usize,
    cost: &mut Cost,
    mut each: impl FnMut(Key, Mark, &IdRest),
) -> Result<(), Error> {
    let plain = |row: &Row<'_>| key_of_row(row).map(|key| each(key, UNMARKED, &NO_REST));
    match path {
        Path::Time => read(view.sql, BY_TIME, &[], range, limit, cost, plain),
        Path::Kind(kind) => read(view.sql, BY_KIND, &[kind.into()], range, limit, cost, plain),
        Path::Tag { tag, kind } => {
            // Start just below the exclusive bound, and take rows until `cost.rows` has grown by `limit`.
            let bound = tag_index::Row::highest(tag, kind, range.below);
            let end = cost.rows + limit as u64;
            let mut rows = view.segments()?.cursor(bound, tag, range.since)?;
            rows.seek(bound.below());
            cost.statements += 1;

            rows.take_down_to((tag, kind), range.floor(), |row| {
                each(row.key, row.mark, &row.id_rest);
                cost.rows += 1;
                cost.rows < end
            })
        }
    }
}

/// Reads up to `limit` rows of the index by kind, and adds to `keys` those whose author is in `authors`, a sorted list
/// of tags. Returns the key below which to continue, or `None` at the end of the range.
pub(crate) fn pick_keys(
    sql: &Connection,
    kind: u16,
    authors: &[i64],
    range: Range,
    limit: usize,
    keys: &mut Vec<Key>,
    cost: &mut Cost,
) -> Result<Option<Key>, Error> {
    let mut rows = 0;
    let mut last = None;
    let each = |row: &Row<'_>| {
        if authors.binary_search(&row.get(3)?).is_ok() {
            keys.push(key_of_row(row)?);
        }
        rows += 1;
        if rows == limit {
            last = Some(key_of_row(row)?);
        }
        Ok(())
    };

    read(sql, BY_KIND_WITH_AUTHOR, &[kind.into()], range, limit, cost, each)?;
    Ok(last)
}

/// Executes one of the scans' statements to its end; `leading` are the values of its leading columns.
fn read(
    sql: &Connection,
    statement: &str,
    leading: &[i64],
    range: Range,
    limit: usize,
    cost: &mut Cost,
    mut each: impl FnMut(&Row<'_>) -> Result<(), rusqlite::Error>,
) -> Result<(), Error> {
    let Key { time, id_order, seq } = range.below;
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    let bounds = [time, id_order, seq, range.since, limit];

    let mut statement = sql.prepare_cached(statement)?;
    let mut rows = statement.query(params_from_iter(bounds.iter().chain(leading)))?;
    cost.statements += 1;

    while let Some(row) = rows.next()? {
        cost.rows += 1;
        each(row)?;
    }
    Ok(())
}

fn key_of_row(row: &Row<'_>) -> Result<Key, rusqlite::Error> {
    Ok(Key {
        time: row.get(0)?,
        id_order: row.get(1)?,
        seq: row.get(2)?,
    })
}

/// A scan of one access path. Its pages start small and grow, because most scans end early.
///
/// A scan of the tag index begins with the rows that earlier scans have cached (`heads.rs`), and extends them
/// if it reads further.
#[derive(Debug)]
pub(crate) struct IndexScan {
    path: Path,
    range: Range,
    next_page_rows: usize,
    /// The number of rows read from the file so far.
    rows_read: usize,
    buffered: KeyPage,
    /// The index of the next key in that page.
    next: usize,
    /// The `id_rest` of each buffered key, if the caller needs whole ids. Heads lack it, so such a scan uses none.
    ids: Option<Vec<IdRest>>,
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
            next: 0,
            ids: needs_ids.then(Vec::new),
        }
    }

    /// Returns the next entry, and skips those whose events are known to be removed.
    pub(crate) fn next(&mut self, view: &View<'_>, cost: &mut Cost) -> Result<Option<IndexEntry>, Error> {
        loop {
            // Read on while the page is used up and the range continues below it.
            while self.next == self.buffered.keys.len() && self.buffered.floor > self.range.floor() {
                self.read_page(view, cost)?;
            }

            // A page from a head may reach below `since`. The first key that does ends the scan.
            let key = self.buffered.keys.get(self.next).copied();
            self.next += 1;
            match key.filter(|(key, _)| key.time >= self.range.since) {
                Some((key, _)) if view.is_known_as_removed(key)? => {}
                key => return Ok(key.map(|_| self.entry(self.next - 1))),
            }
        }
    }

    /// Peeks at the buffered entries, beginning with the one that was returned last.
    ///
    /// It stops before an entry that has the same time and `id_order` as its successor, because only the whole ids
    /// can order those two. It also leaves out the last buffered entry in the range, so `pass` always finds an entry.
    pub(crate) fn ahead(&self) -> impl Iterator<Item = IndexEntry> {
        let pairs = self.buffered.keys[self.next - 1..].windows(2);
        let pairs = pairs
            .take_while(|pair| pair[1].0.time >= self.range.since && !pair[0].0.same_sort_key(pair[1].0));
        pairs.zip(self.next - 1..).map(|(_, index)| self.entry(index))
    }

    /// The buffered keys, from the one returned last.
    pub(crate) fn upcoming(&self) -> &[(Key, Mark)] {
        self.buffered
            .keys
            .get(self.next.saturating_sub(1)..)
            .unwrap_or_default()
    }

    /// Consumes the first `rows` entries of [`ahead`](Self::ahead), and returns the entry after them. For 0, that is
    /// the entry that was returned last.
    pub(crate) fn pass(&mut self, rows: usize) -> IndexEntry {
        self.next += rows;
        self.entry(self.next - 1)
    }

    /// Builds the entry at this index of the buffered page.
    fn entry(&self, index: usize) -> IndexEntry {
        IndexEntry {
            id_rest: self.ids.as_ref().map_or(NO_REST, |ids| ids[index]),
            ..self.path.entry(self.buffered.keys[index])
        }
    }

    /// Replaces the buffered page with the next one, from the cached head if possible and otherwise from the file.
    fn read_page(&mut self, view: &View<'_>, cost: &mut Cost) -> Result<(), Error> {
        let below = self.buffered.floor;
        // The values that identify this scan's head in the cache, or `None` if the scan cannot use one.
        let head = match self.path {
            Path::Tag { tag, kind } if self.ids.is_none() => Some((view.shards()?, (tag, kind))),
            _ => None,
        };
        self.next = 0;

        // Pages from the cache grow fourfold too, but leave the size of a read from the file as it is.
        let wanted = self.next_page_rows.max(4 * self.buffered.keys.len());
        if let Some(known) = head.and_then(|(shards, path)| view.heads().page(shards, path, below, wanted)) {
            self.buffered = known;
            return Ok(());
        }

        let rest = Range { below, ..self.range };
        let keys = &mut self.buffered.keys;
        keys.clear();
        self.ids.iter_mut().for_each(Vec::clear);
        read_keys(
            view,
            self.path,
            rest,
            self.next_page_rows,
            cost,
            |key, mark, id_rest| {
                keys.push((key, mark));
                self.ids.iter_mut().for_each(|ids| ids.push(*id_rest));
            },
        )?;

        // A page that is not full has reached the end of the range.
        let end_of_full_page = keys.get(self.next_page_rows - 1).map(|(key, _)| *key);
        self.buffered.floor = end_of_full_page.unwrap_or(rest.floor());

        // Append the page to the cached head if it continues that head. Then quadruple the page size, up to a limit.
        let is_head =
            head.is_some_and(|(shards, path)| view.heads().extend(shards, path, below, &self.buffered));
        self.rows_read = self.rows_read.saturating_add(self.buffered.keys.len());
        let largest = match self.path {
            Path::Time | Path::Kind(_) => (self.rows_read / 8).clamp(TABLE_PAGE, LARGEST_PAGE),
            Path::Tag { .. } if is_head => LONG_HEAD,
            Path::Tag { .. } => LARGEST_PAGE,
        };
        self.next_page_rows = (self.next_page_rows * 4).min(largest);
        Ok(())
    }
}
