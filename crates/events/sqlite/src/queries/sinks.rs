//! Sinks consume a query's matches: they collect events, count them, or build an index-only result.
//!
//! Index rows usually have all that an [`Outline`] needs, so the events need not be read for it.

use bytes::Bytes;
use esker_db_sqlite::Error;
use esker_events_api::{Outline, Position, sums};
use esker_nostr::Canonical;

use crate::{
    columns::blob,
    queries::index_scan::IndexEntry,
    tag_index::rows::{NO_REST, UNMARKED},
    view::View,
};

/// Finds the last 24 bytes of an id. An index key has only the first 8, as `id_order`.
pub(crate) const ID_REST: &str =
    "SELECT id_rest FROM esker_events_by_time WHERE time = ?1 AND id_order = ?2 AND seq = ?3";

/// Says whether a [`Sink`] has taken a match, and whether it wants more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Take {
    /// The event was taken, and more are wanted.
    More,
    /// The event was taken, and no more are wanted.
    Enough,
    /// The event was not taken, because there is no space for it.
    Full,
}

/// Takes the events of a query, in order.
pub(crate) trait Sink {
    /// True if the sink implements `row`, so that the query may skip reading the events.
    const TAKES_ROWS: bool = false;

    /// Takes a match by its offset and its stored JSON.
    fn event(&mut self, seq: i64, json: Bytes) -> Take;

    /// Returns `true` if the sink needs the whole id of each entry.
    fn needs_ids(&self) -> bool {
        false
    }

    /// Takes a match by its index entry. Returns `None` if the sink needs the event itself.
    fn row(&mut self, _view: &View<'_>, _entry: IndexEntry) -> Result<Option<Take>, Error> {
        Ok(None)
    }
}

/// An ad hoc sink: an accumulator, and a function that adds an event to it.
impl<T, F: FnMut(&mut T, i64, Bytes) -> Take> Sink for (T, F) {
    fn event(&mut self, seq: i64, json: Bytes) -> Take {
        self.1(&mut self.0, seq, json)
    }
}

/// Counts events.
pub(crate) struct Count(pub(crate) u64);

impl Sink for Count {
    const TAKES_ROWS: bool = true;

    fn event(&mut self, _: i64, _: Bytes) -> Take {
        self.0 += 1;
        Take::More
    }

    fn row(&mut self, _: &View<'_>, _: IndexEntry) -> Result<Option<Take>, Error> {
        self.0 += 1;
        Ok(Some(Take::More))
    }
}

/// Builds an index-only result of up to `most` matches.
pub(crate) struct OutlineSink {
    pub(crate) outline: Outline,
    pub(crate) most: usize,
}

impl OutlineSink {
    /// The result of adding a match.
    fn taken(&self) -> Take {
        if self.outline.offsets.len() < self.most {
            Take::More
        } else {
            Take::Enough
        }
    }
}

impl Sink for OutlineSink {
    const TAKES_ROWS: bool = true;

    fn event(&mut self, seq: i64, json: Bytes) -> Take {
        self.outline.add(seq, Canonical::new(&json));
        self.taken()
    }

    fn needs_ids(&self) -> bool {
        self.outline.positions.is_some()
    }

    fn row(
        &mut self,
        view: &View<'_>,
        IndexEntry {
            key, mark, id_rest, ..
        }: IndexEntry,
    ) -> Result<Option<Take>, Error> {
        if let Some(authors) = &mut self.outline.authors {
            // A mark is the author's two-byte contribution to the estimate of distinct authors (a HyperLogLog). Without
            // one, the event must be read.
            if mark == UNMARKED {
                return Ok(None);
            }
            authors.add_mark(mark);
        }

        if let Some(positions) = &mut self.outline.positions {
            // Only some index entries carry the rest of the id. For the others, the index by time has it.
            let id = if id_rest == NO_REST {
                let mut statement = view.sql.prepare_cached(ID_REST)?;
                let mut rows = statement.query([key.time, key.id_order, key.seq])?;
                let Some(row) = rows.next()? else { return Ok(None) };
                sums::id(key.id_order, blob(row, 0)?)
            } else {
                sums::id(key.id_order, &id_rest)
            };
            positions.push(Position {
                created_at: key.in_order().time,
                id,
            });
        }

        self.outline.offsets.push(key.seq);
        Ok(Some(self.taken()))
    }
}
