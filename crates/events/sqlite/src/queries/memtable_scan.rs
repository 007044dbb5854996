//! A scan of the memtable. It reads in pages, because a busy author has thousands of rows there, and a query
//! usually needs few.

use esker_db_sqlite::Error;

use crate::{
    queries::index_scan::{IndexEntry, Range},
    tag_index::{NewestRows, Row},
    view::View,
};

/// The unflushed rows of some tags and kinds, newest first, a page at a time.
#[derive(Debug)]
pub(crate) struct MemtableScan {
    tags: Vec<i64>,
    kinds: Option<Vec<u16>>,
    /// The buffered rows, the newest last.
    rows: Vec<Row>,
    /// The range of keys that is still to be read. `None` once the scan has read all its rows.
    rest: Option<Range>,
    /// The least number of rows that the next page asks for. It grows, so that a long scan needs few pages.
    page: usize,
}

/// The memtable cannot serve this snapshot, usually because it has dropped rows whose flush the snapshot does not
/// see yet. The query must continue in a newer snapshot.
pub(crate) struct Stale;

impl MemtableScan {
    /// Starts a scan of `range`, and reads its first page of at least `page` rows, if there are so many. Returns `None`
    /// in the case of `Stale`.
    pub(crate) fn begin(
        view: &View<'_>,
        tags: Vec<i64>,
        kinds: Option<&[u16]>,
        range: Range,
        page: usize,
    ) -> Result<Option<Self>, Error> {
        let mut scan = Self {
            tags,
            kinds: kinds.map(<[u16]>::to_vec),
            rows: Vec::new(),
            rest: Some(range),
            page,
        };
        Ok(scan.fill(view)?.ok().map(|()| scan))
    }

    /// The number of buffered rows.
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns the buffered rows, without reading a further page.
    pub(crate) fn into_buffered(self) -> impl Iterator<Item = IndexEntry> {
        self.rows.into_iter().map(IndexEntry::from)
    }

    /// Returns the newest remaining row, or `None` at the end.
    pub(crate) fn next(&mut self, view: &View<'_>) -> Result<Result<Option<IndexEntry>, Stale>, Error> {
        Ok(self.fill(view)?.map(|()| self.rows.pop().map(IndexEntry::from)))
    }

    /// Reads the next page if the buffer is empty.
    fn fill(&mut self, view: &View<'_>) -> Result<Result<(), Stale>, Error> {
        let Some(range) = self.rest.filter(|_| self.rows.is_empty()) else {
            return Ok(Ok(()));
        };

        // Ask for the `least` newest rows with keys in `floor..below`. `gather` may collect more, in any order.
        let mut newest = NewestRows {
            rows: Vec::new(),
            floor: range.floor(),
            below: range.below,
            least: self.page,
        };
        if !view.gather_from_memtable(&self.tags, self.kinds.as_deref(), &mut newest)? {
            return Ok(Err(Stale));
        }

        // `gather` raises the floor if it leaves out older rows. The next page reads those.
        self.rest = (newest.floor > range.floor()).then_some(Range {
            below: newest.floor,
            ..range
        });
        self.rows = newest.rows;
        self.page = self.page.saturating_mul(4);
        self.rows.sort_unstable_by_key(|row| row.key);
        Ok(Ok(()))
    }
}
