//! Reads several runs as one, in descending order.

use std::sync::Arc;

use esker_db_sqlite::{Error, rusqlite::Connection};

use crate::{
    keys::Key,
    tag_index::{
        Row, block, damaged,
        part::{self, Directory, Fence},
        runs::{Parts, RunCache},
        unpacked::Pages,
    },
};

/// A place among the rows of some runs. It only moves down, and gives a row once even if several runs have it.
pub(crate) struct Cursor<'c> {
    sql: &'c Connection,
    cache: &'c RunCache,
    /// The sources that have not ended, each with the row that it gave last.
    sources: Vec<(Option<Row>, Source)>,
    /// The next row is not above this one. `None` at the end.
    most: Option<Row>,
    last_tag: i64,
}

enum Source {
    Run(Run),
    Unpacked(Pages),
}

struct Run {
    parts: Parts,
    /// The next block to read is at least this one: a part, and a block within it.
    next: (usize, usize),
    directory: Option<(usize, Arc<Directory>)>,
    /// The block at hand, with its fence.
    block: Option<(Fence, block::Reader)>,
}

impl<'c> Cursor<'c> {
    pub(super) fn new(
        sql: &'c Connection,
        cache: &'c RunCache,
        runs: &[Parts],
        has_unpacked: bool,
        first: Row,
        last_tag: i64,
    ) -> Result<Self, Error> {
        let mut sources = Vec::new();
        for parts in runs {
            // The rows of a tag begin in this part, if there are any.
            let number = parts.partition_point(|part| part.last > Fence::of(&Row::first_of(first.tag)));
            let Some(part) = parts.get(number) else { continue };
            let directory = cache.directory(sql, part)?;
            if first.tag != last_tag || directory.may_have(last_tag) {
                let run = Run {
                    parts: Arc::clone(parts),
                    next: (number, 0),
                    directory: Some((number, directory)),
                    block: None,
                };
                sources.push((None, Source::Run(run)));
            }
        }
        sources.extend(has_unpacked.then(|| (None, Source::Unpacked(Pages::default()))));
        Ok(Self {
            sql,
            cache,
            sources,
            most: Some(first),
            last_tag,
        })
    }

    /// Skips the rows above this one.
    pub(crate) fn seek(&mut self, most: Option<Row>) {
        self.most = self.most.min(most);
    }

    pub(crate) fn next(&mut self) -> Result<Option<Row>, Error> {
        let Some(most) = self.most.filter(|most| most.tag >= self.last_tag) else {
            return Ok(None);
        };
        let (mut next, mut number) = (None, 0);
        while let Some((row, source)) = self.sources.get_mut(number) {
            if row.is_none_or(|row| row > most) {
                *row = match source {
                    Source::Run(run) => run.next(self.sql, self.cache, &most)?,
                    Source::Unpacked(pages) => pages.next(self.sql, &most, self.last_tag)?,
                };
            }
            if row.is_some_and(|row| row.tag >= self.last_tag) {
                (next, number) = (next.max(*row), number + 1);
            } else {
                self.sources.swap_remove(number);
            }
        }
        self.most = next.and_then(Row::below);
        Ok(next)
    }

    /// The next rows, up to a number.
    pub(super) fn take(&mut self, most: usize) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::with_capacity(most);
        while rows.len() < most
            && let Some(row) = self.next()?
        {
            rows.push(row);
            // One run is much larger than the others, so it often has the next rows too.
            let (mut first, mut second) = (None, None);
            for source in &mut self.sources {
                if first.is_none() && source.0 == Some(row) {
                    first = Some(source);
                } else {
                    second = second.max(source.0);
                }
            }
            let second = second.map(Row::at_most);
            if let Some((
                last,
                Source::Run(Run {
                    block: Some((_, block)),
                    ..
                }),
            )) = first
            {
                let wants = |rows: &[Row], row: &Row| {
                    rows.len() < most
                        && row.tag >= self.last_tag
                        && second.as_ref().is_none_or(|second| row > second)
                };
                *last = Some(block.extend(&mut rows, wants).map_err(|_| damaged())?);
                self.most = rows.last().and_then(|row| row.below());
            }
        }
        Ok(rows)
    }

    /// Gives the next rows of a tag and kind to `take`, while they are not below `floor` and it wants more.
    pub(crate) fn take_down_to(
        &mut self,
        group: (i64, u16),
        floor: Key,
        mut take: impl FnMut(&Row) -> bool,
    ) -> Result<(), Error> {
        let mut wants_more = true;
        while wants_more
            && let Some(row) = self
                .next()?
                .filter(|row| row.group() == group && row.key >= floor)
            && take(&row)
        {
            // Runs mostly have different times, so the one with this row probably has the next ones too.
            let (mut first, mut floor) = (None, floor);
            for (last, source) in &mut self.sources {
                match (*last, source) {
                    (
                        Some(own),
                        Source::Run(Run {
                            block: Some((_, block)),
                            ..
                        }),
                    ) if own == row && first.is_none() => {
                        first = Some((last, block));
                    }
                    (Some(other), _) if other.group() == group => floor = floor.max(other.key),
                    _ => {}
                }
            }
            if let Some((last, block)) = first {
                let take = |row: &Row| {
                    wants_more = take(row);
                    wants_more
                };
                *last = Some(block.take_above(floor, take).map_err(|_| damaged())?);
                self.most = last.and_then(Row::below);
            }
        }
        Ok(())
    }
}

impl Run {
    /// The next row that is not above `most`.
    fn next(&mut self, sql: &Connection, cache: &RunCache, most: &Row) -> Result<Option<Row>, Error> {
        let wanted = Fence::of(most);
        loop {
            if let Some((_, block)) = self.block.as_mut().filter(|(fence, _)| *fence <= wanted)
                && let Some(row) = block.next(most).map_err(|_| damaged())?
            {
                return Ok(Some(row));
            }
            if !self.read_block(sql, cache, wanted)? {
                return Ok(None);
            }
        }
    }

    /// Reads the next block that reaches down to a fence. Returns `false` if there is none.
    fn read_block(&mut self, sql: &Connection, cache: &RunCache, wanted: Fence) -> Result<bool, Error> {
        self.next = self
            .next
            .max((self.parts.partition_point(|part| part.last > wanted), 0));
        let (number, least) = self.next;
        let Some(part) = self.parts.get(number) else {
            return Ok(false);
        };
        let directory = match self.directory.take() {
            Some((own, directory)) if own == number => directory,
            _ => cache.directory(sql, part)?,
        };
        let place = directory
            .fences
            .partition_point(|fence| *fence > wanted)
            .max(least);
        let (fence, block) = directory
            .fences
            .get(place)
            .zip(part.blocks.clone().nth(place))
            .ok_or_else(damaged)?;
        self.block = Some((*fence, part::read_block(sql, block)?.ok_or_else(damaged)?));
        self.next = if place + 1 < directory.fences.len() {
            (number, place + 1)
        } else {
            (number + 1, 0)
        };
        self.directory = Some((number, directory));
        Ok(true)
    }
}
