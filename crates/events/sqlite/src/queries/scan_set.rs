//! The scans and rows that together lead to all matches of a filter.
//!
//! The planner (`plan.rs`) builds a `ScanSet` for a filter. The query then merges the set's sources, newest first.
//!
//! The tag index sorts a tag's rows by kind and then by key, so each kind of a tag needs its own [`Path`]. A tag's
//! [overview](super::overview) tells which kinds it has.
//!
//! In the functions, `kinds` are the filter's sorted kinds, or `None` for any kind.

use esker_db_sqlite::Error;

use crate::{
    keys::Key,
    queries::{
        index_scan::{Cost, IndexEntry, IndexScan, Path, Range},
        memtable_scan::MemtableScan,
        overview::{USUAL_KINDS, overview},
        proof::Covers,
    },
    view::View,
};

/// Up to this many kinds are scanned directly, without an overview of the tag.
pub(crate) const DIRECT_KINDS: usize = 2;
/// Only a filter with at most this many kinds may get a scan for each tag and kind without an overview. The work would
/// otherwise grow with the product of two long lists.
pub(crate) const FEW_KINDS: usize = 16;
/// Up to this many tags are looked up immediately, so that their scans can share the limit.
const FEW_TAGS: usize = 8;
/// The number of rows in the first page of a scan that `rows_up_to` counts.
const COUNTED_PAGE: usize = 32;

/// One filter's sources of rows.
#[derive(Debug, Default)]
pub(crate) struct ScanSet {
    /// The paths to scan, each with an upper bound of its keys.
    pub(crate) paths: Vec<(Path, Key)>,
    /// The tags that were not [looked up](Self::look_up) yet, each with an upper bound of its keys. A query for the
    /// newest events of many authors usually fills its limit from the memtable, and never needs them.
    pub(crate) tags: Vec<(i64, Key)>,
    /// Rows that were looked up. Some may be outside of the range.
    pub(crate) entries: Vec<IndexEntry>,
    /// The scan of the unflushed rows.
    pub(crate) memtable: Option<MemtableScan>,
    /// The conditions of the filter that these rows verify without their events.
    pub(crate) covers: Covers,
}

impl ScanSet {
    /// Builds the sources of the rows with these tags. `wanted` is the number of rows to read from the memtable at
    /// first.
    ///
    /// Returns `None` if the snapshot is too old for the memtable, which has dropped rows that the snapshot does not
    /// see in the file yet.
    pub(crate) fn of_tags(
        view: &View<'_>,
        tags: Vec<i64>,
        kinds: Option<&[u16]>,
        (range, wanted): (Range, u64),
        cost: &mut Cost,
    ) -> Result<Option<Self>, Error> {
        let page = usize::try_from(wanted).unwrap_or(usize::MAX);
        let Some(memtable) = MemtableScan::begin(view, tags.clone(), kinds, range, page)? else {
            return Ok(None);
        };
        let mut scans = Self {
            memtable: Some(memtable),
            ..Self::default()
        };

        let are_few = tags.len() <= FEW_TAGS;
        for tag in tags {
            // No row of this tag in the file has a higher key than `bound`.
            let bound = view.segments()?.bound(tag)?;
            match kinds {
                // The file has no row of this tag that is new enough.
                _ if bound.time < range.since => {}
                Some(kinds) if kinds.len() <= DIRECT_KINDS => scans.add_paths(tag, kinds, bound),
                _ if are_few => scans.look_up(view, (tag, bound), kinds, range, cost)?,
                _ => scans.tags.push((tag, bound)),
            }
        }
        Ok(Some(scans))
    }

    fn add_paths(&mut self, tag: i64, kinds: &[u16], bound: Key) {
        self.paths
            .extend(kinds.iter().map(|&kind| (Path::Tag { tag, kind }, bound)));
    }

    /// Reads a tag's overview. Adds the rows of its rare kinds to `entries`, and a path for each frequent kind. `bound`
    /// is an upper bound of the tag's keys.
    pub(crate) fn look_up(
        &mut self,
        view: &View<'_>,
        (tag, bound): (i64, Key),
        kinds: Option<&[u16]>,
        range: Range,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        // `overview` returns `None` if it finds more than `most` kinds. If the filter names few kinds, a scan for each
        // of those then replaces the overview.
        let are_few = kinds.is_some_and(|kinds| kinds.len() <= FEW_KINDS);
        let most = if are_few { USUAL_KINDS } else { usize::MAX };
        let Some(overview) = overview(view, tag, most, cost)? else {
            self.add_paths(tag, kinds.unwrap_or_default(), bound);
            return Ok(());
        };

        let is_asked = |kind: u16| kinds.is_none_or(|kinds| kinds.binary_search(&kind).is_ok());
        let of_kinds = overview.chunk_by(|a, b| a.kind == b.kind);
        for rows in of_kinds.filter(|rows| is_asked(rows[0].kind)) {
            let path = Path::Tag {
                tag,
                kind: rows[0].kind,
            };
            // A kind's first row is its newest. It has `has_more` set if the overview leaves out rows of that kind.
            let time = rows[0].key.time;
            if rows[0].has_more {
                // The kind is frequent, so it needs a scan. The overview has its newest row in each half, and the newer
                // of those bounds the scan. If `range` covers only the half of rooms, the public row is skipped.
                if let Some(newest) = rows.iter().find(|row| !row.is_in_higher_half(range)) {
                    let time = newest.key.time;
                    self.paths.push((path, Key { time, ..Key::TOP }));
                }
            } else if time >= range.since {
                self.entries
                    .extend(rows.iter().map(|row| path.entry((row.key, row.mark))));
            }
        }
        Ok(())
    }

    /// Drops the rows and paths that are known to have one of these kinds, which are sorted.
    pub(crate) fn leave_out(&mut self, kinds: &[u16]) {
        let stays = |kind: Option<u16>| kind.is_none_or(|kind| kinds.binary_search(&kind).is_err());
        self.entries.retain(|entry| stays(entry.kind));
        self.paths.retain(|(path, _)| stays(path.kind()));
    }

    /// Counts the rows, stopping at `most`. A path that ends earlier is replaced with its entries, so that it
    /// is not read again.
    pub(crate) fn rows_up_to(
        &mut self,
        view: &View<'_>,
        kinds: Option<&[u16]>,
        range: Range,
        most: usize,
        cost: &mut Cost,
    ) -> Result<usize, Error> {
        let memtable = self.memtable.as_ref().map_or(0, MemtableScan::len);
        while memtable + self.entries.len() < most {
            if let Some(&(path, _)) = self.paths.last() {
                // `known` is the number of entries before this path adds any. `false` means that the scan need not read
                // whole event ids.
                let known = self.entries.len();
                let mut scan = IndexScan::new(path, range, COUNTED_PAGE.min(most - memtable - known), false);
                while let Some(entry) = scan.next(view, cost)? {
                    self.entries.push(entry);
                    if memtable + self.entries.len() == most {
                        // The path stays and is scanned again later, so its rows must not be kept too.
                        self.entries.truncate(known);
                        return Ok(most);
                    }
                }
                self.paths.pop();
            } else if let Some(tag) = self.tags.pop() {
                self.look_up(view, tag, kinds, range, cost)?;
            } else {
                break;
            }
        }

        Ok(memtable + self.entries.len())
    }
}
