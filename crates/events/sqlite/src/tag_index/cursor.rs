//! Reads several segments of the tag index as one sequence in descending order: a k-way merge.
//!
//! A segment has its rows in descending order of tag, kind and [`Key`], so within a *group* (one tag and kind) the
//! newest row comes first.
//!
//! The cursor's position is its `ceiling`. Returning a row or seeking only lowers the ceiling, and the next read
//! advances the sources that are above it. Two things keep reads cheap:
//!
//! - A query starts an older segment only when its rows could be next (see [`StartSources`]).
//! - While one block supplies the next rows, they are decoded without a merge step for each.

use esker_db_sqlite::{Error, rusqlite::Connection};

use crate::{
    keys::Key,
    tag_index::{
        Row, block, damaged,
        segment_cursor::SegmentCursor,
        segments::{Parts, SegmentCache},
        unpacked::UnpackedCursor,
    },
};

/// A cursor over several segments. It only moves down, and returns a row once even if several segments have it.
pub(crate) struct MergeIterator<'c> {
    sql: &'c Connection,
    cache: &'c SegmentCache,
    sources: Vec<RowSource>,
    /// The number of sources that were not read yet. They are `sources[..unread]`, and the last has the newest rows.
    unread: usize,
    /// Each source's current row and its index in `sources`, in ascending order of the rows. Unread and
    /// exhausted sources have no entry.
    current_rows: Vec<(Row, usize)>,
    /// The inclusive upper bound of the next row. `None` at the end.
    ceiling: Option<Row>,
    /// The lowest tag whose rows are returned.
    last_tag: i64,
}

/// One input of the merge.
enum RowSource {
    Segment(SegmentCursor),
    /// The plain table in which an older file format kept the index.
    Unpacked(UnpackedCursor),
}

/// When a read starts the sources that were not read yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartSources {
    All,
    /// They stay unread while the highest current row is in the ceiling's group, and newer than all of their rows. A
    /// query for the newest events then skips old segments.
    WhenNeeded,
}

impl<'c> MergeIterator<'c> {
    /// Creates a cursor from the row `first` down to the rows of `last_tag`. Each segment comes with an upper bound of
    /// its times, and the latest segment must come first. `has_unpacked` adds the table of the older format.
    pub(super) fn new<'r>(
        sql: &'c Connection,
        cache: &'c SegmentCache,
        segments: impl IntoIterator<Item = (i64, &'r Parts)>,
        has_unpacked: bool,
        first: Row,
        last_tag: i64,
    ) -> Result<Self, Error> {
        let mut sources = Vec::new();
        for (newest, parts) in segments {
            let segment = SegmentCursor::open(sql, cache, parts, newest, last_tag..=first.tag)?;
            sources.extend(segment.map(RowSource::Segment));
        }

        // Sources are started from the end, so the latest segment goes there. The old table follows, as its times have
        // no bound.
        sources.reverse();
        sources.extend(has_unpacked.then(|| RowSource::Unpacked(UnpackedCursor::default())));
        Ok(Self {
            sql,
            cache,
            unread: sources.len(),
            current_rows: Vec::with_capacity(sources.len()),
            sources,
            ceiling: Some(first),
            last_tag,
        })
    }

    /// Skips the rows above `ceiling`, or all rows if it is `None`.
    pub(crate) fn seek(&mut self, ceiling: Option<Row>) {
        self.ceiling = self.ceiling.min(ceiling);
    }

    /// Returns the next row, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Row>, Error> {
        self.next_row(StartSources::All)
    }

    /// An upper bound of the keys in the unread sources.
    fn unread_bound(&self) -> Option<Key> {
        Some(match self.sources[..self.unread].last()? {
            RowSource::Segment(segment) => Key {
                time: segment.newest_time,
                ..Key::TOP
            },
            RowSource::Unpacked(_) => Key::TOP,
        })
    }

    /// Returns the highest row that is not above the ceiling, and moves the ceiling below it.
    fn next_row(&mut self, start: StartSources) -> Result<Option<Row>, Error> {
        let Some(ceiling) = self.ceiling.filter(|ceiling| ceiling.tag >= self.last_tag) else {
            return Ok(None);
        };

        // Advances the sources whose current row was returned or skipped.
        while let Some((_, number)) = self.current_rows.pop_if(|(row, _)| *row > ceiling) {
            self.advance(number, &ceiling)?;
        }

        // Starts the unread sources, the one with the newest rows first.
        while let Some(bound) = self.unread_bound() {
            let is_newer = |(row, _): &(Row, usize)| row.group() == ceiling.group() && row.key > bound;
            if start == StartSources::WhenNeeded && self.current_rows.last().is_some_and(is_newer) {
                break;
            }
            self.unread -= 1;
            self.advance(self.unread, &ceiling)?;
        }

        let next = self.current_rows.last().map(|(row, _)| *row);
        self.ceiling = next.and_then(Row::below);
        Ok(next)
    }

    /// Moves the source with this index to its next row that is not above `ceiling`.
    fn advance(&mut self, number: usize, ceiling: &Row) -> Result<(), Error> {
        let row = match &mut self.sources[number] {
            RowSource::Segment(segment) => segment.next(self.sql, self.cache, ceiling)?,
            RowSource::Unpacked(pages) => pages.next(self.sql, ceiling, self.last_tag)?,
        };
        if let Some(row) = row {
            self.add_current_row(row, number);
        }
        Ok(())
    }

    /// Inserts a source's current row into `current_rows`, unless it is past `last_tag`.
    fn add_current_row(&mut self, row: Row, number: usize) {
        if row.tag >= self.last_tag {
            let lower = self.current_rows.iter().rposition(|(other, _)| *other < row);
            self.current_rows
                .insert(lower.map_or(0, |lower| lower + 1), (row, number));
        }
    }

    /// A fast path that reads on in the block of the row that was just returned, without a merge step for each row.
    ///
    /// `read` gets that block and the *runner-up*: the highest current row of the other sources, at which it must stop.
    /// It returns the last row that it has decoded, which becomes the source's current row and the result. The result
    /// is `None`, and `read` is not called, if the source is not a segment.
    fn continue_in_block(
        &mut self,
        read: impl FnOnce(&mut block::BlockDecoder, Option<&Row>) -> Result<Row, block::Malformed>,
    ) -> Result<Option<Row>, Error> {
        let Some((&(_, number), others)) = self.current_rows.split_last() else {
            return Ok(None);
        };
        let RowSource::Segment(SegmentCursor {
            block: Some((_, block)),
            ..
        }) = &mut self.sources[number]
        else {
            return Ok(None);
        };

        let last = read(block, others.last().map(|(row, _)| row)).map_err(|_| damaged())?;
        self.current_rows.pop();
        self.add_current_row(last, number);
        Ok(Some(last))
    }

    /// Appends up to `count` rows to `rows`, and returns their number.
    pub(super) fn take(&mut self, count: usize, rows: &mut Vec<Row>) -> Result<usize, Error> {
        let before = rows.len();
        let max_len = rows.len() + count;
        let last_tag = self.last_tag;
        while rows.len() < max_len
            && let Some(row) = self.next()?
        {
            rows.push(row);
            self.continue_in_block(|block, runner_up| {
                // `upper_bound` raises the fields that do not identify a row to their maximum, so this block's copy of the
                // runner-up also ends the fast path. The row that ends it is decoded but not appended.
                let runner_up = runner_up.copied().map(Row::upper_bound);
                block.extend(rows, |rows, row| {
                    rows.len() < max_len
                        && row.tag >= last_tag
                        && runner_up.as_ref().is_none_or(|runner_up| row > runner_up)
                })
            })?;
            self.ceiling = rows.last().and_then(|row| row.below());
        }
        Ok(rows.len() - before)
    }

    /// Passes the next rows of `group` to `take`, until a key is below `floor` or `take` returns `false`.
    pub(crate) fn take_down_to(
        &mut self,
        group: (i64, u16),
        floor: Key,
        mut take: impl FnMut(&Row) -> bool,
    ) -> Result<(), Error> {
        let mut wants_more = true;
        while wants_more
            && let Some(row) = self
                .next_row(StartSources::WhenNeeded)?
                .filter(|row| row.group() == group && row.key >= floor)
            && take(&row)
        {
            // The same block can supply further rows, down to the highest key that another source may have.
            let floor = self.unread_bound().map_or(floor, |bound| floor.max(bound));
            let last = self.continue_in_block(|block, runner_up| {
                let runner_up = runner_up.filter(|runner_up| runner_up.group() == group);
                block.take_above(
                    runner_up.map_or(floor, |runner_up| floor.max(runner_up.key)),
                    |row| {
                        wants_more = take(row);
                        wants_more
                    },
                )
            })?;

            self.ceiling = last.unwrap_or(row).below();
        }
        Ok(())
    }
}
