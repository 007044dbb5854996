//! Starts the scans of the file as late as possible.
//!
//! Each scan waits with an upper bound of its keys, and starts only when the merge reaches that bound. A query for many
//! authors therefore usually fills its limit without reading the rows of the quiet ones.

use std::collections::BinaryHeap;

use esker_db_sqlite::Error;
use esker_events_api::Progress;

use super::{Merge, SourceInput, sort_key};
use crate::{
    keys::Key,
    queries::{
        index_scan::{Cost, IndexScan, Path, Range},
        scan_set::ScanSet,
    },
    view::View,
};

/// A scan that has not started. It is ordered by its bound first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pending {
    /// An upper bound of the scan's keys.
    pub(super) bound: Key,
    scan: PendingScan,
    /// An index into `Merge::scan_parameters`.
    parameters: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PendingScan {
    Path(Path),
    /// A key of the tag index, whose kinds must be looked up first.
    Tag(i64),
}

/// The parameters for starting a filter's scans.
#[derive(Clone, Copy)]
pub(super) struct ScanParameters {
    pub(super) filter: usize,
    pub(super) range: Range,
    /// The number of rows that a scan reads first.
    pub(super) first_page: usize,
}

impl Merge {
    /// Adds the entries that were already read from the file, and queues the scans that must still read it.
    /// `parameters` is an index into `scan_parameters`.
    pub(super) fn add_file_sources(&mut self, progress: &Progress, mut scans: ScanSet, parameters: usize) {
        let ScanParameters { filter, range, .. } = self.scan_parameters[parameters];

        // An unauthenticated reader sees no private event, so those kinds need no scan.
        if let Some(stranger) = progress.filters[filter]
            .reader
            .as_ref()
            .filter(|reader| reader.keys.is_empty())
        {
            scans.leave_out(&stranger.private_kinds);
        }

        let ScanSet {
            paths,
            tags,
            mut entries,
            ..
        } = scans;
        entries.retain(|entry| range.contains(entry.key));
        let mut entries = BinaryHeap::from(entries);
        self.add_source(filter, entries.pop(), SourceInput::Entries(entries));

        let paths = paths
            .into_iter()
            .map(|(path, bound)| (PendingScan::Path(path), bound));
        let tags = tags
            .into_iter()
            .map(|(tag, bound)| (PendingScan::Tag(tag), bound));
        self.pending
            .extend(paths.chain(tags).map(|(scan, bound)| Pending {
                bound: bound.min(range.below).in_order(),
                scan,
                parameters,
            }));
    }

    /// Starts each pending scan that may have a row at or above the merge's position. That position is `group`, the
    /// key of the group that is being collected, or else the newest of `next_keys`. Without either, any scan
    /// qualifies.
    pub(super) fn start_due_scans(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        group: Option<Key>,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        while let Some(&pending) = self.pending.peek()
            && Some(sort_key(pending.bound))
                >= group.or(self.next_keys.peek().map(|(key, _)| *key)).map(sort_key)
        {
            self.pending.pop();
            self.start_scan(view, progress, pending, cost)?;
        }
        Ok(())
    }

    /// Makes a path a source, and replaces a tag with its rows and paths.
    fn start_scan(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        pending: Pending,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        let ScanParameters {
            filter,
            range,
            first_page,
        } = self.scan_parameters[pending.parameters];

        match pending.scan {
            _ if progress.remaining[filter] == 0 => {}
            PendingScan::Path(path) => {
                let mut scan = IndexScan::new(path, range, first_page, self.needs_ids);
                self.add_source(filter, scan.next(view, cost)?, SourceInput::IndexScan(scan));
            }
            PendingScan::Tag(tag) => {
                let kinds = progress.filters[filter].kinds.as_deref();

                // The cache may know a lower bound for this tag, which then waits again. If the query ends before that
                // bound, the tag is never looked up.
                let cached_bound = view.heads().bound(view.shards()?, tag, kinds, range);
                if let Some(bound) = cached_bound
                    .map(Key::in_order)
                    .filter(|bound| *bound < pending.bound)
                {
                    self.pending.push(Pending { bound, ..pending });
                    return Ok(());
                }

                let mut scans = ScanSet::default();
                scans.look_up(view, (tag, pending.bound), kinds, range, cost)?;
                self.add_file_sources(progress, scans, pending.parameters);
            }
        }
        Ok(())
    }
}
