//! Plans each filter, and adds the sources of its plan to the merge.

use esker_db_sqlite::Error;
use esker_events_api::{Progress, audience::Reach};

use super::{Merge, MergeSource, ScanParameters, SourceInput};
use crate::{
    keys::Key,
    queries::{
        feed::{Feed, FeedStep},
        index_scan::{Cost, Range},
        lookup::look_up,
        memtable_scan::Stale,
        plan::{Plan, plan},
        proof::{Covers, Proof},
        scan_set::ScanSet,
    },
    view::View,
};

impl Merge {
    /// Adds the sources of the filter at `index`, for each half of the indexes that it searches.
    pub(super) fn add_filter(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        index: usize,
        range: Range,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        let filter = &progress.filters[index];
        let wanted = progress.remaining[index];
        let reach = Reach::at(view.reach, index);

        // A filter that names its events by id or address needs no plan.
        let found = match look_up(view, filter, cost)?.transpose() {
            Ok(found) => found,
            Err(Stale) => {
                self.is_stale = true;
                return Ok(());
            }
        };

        // The conditions of the filter that the rows verify by themselves, according to the plans so far.
        let mut covered = None;
        for &half in view.halves(&reach)? {
            let range = range.within(half);
            // If the reach names certain rooms, they become a tag condition, which gives the planner one more index.
            let narrowed = reach.narrowed(filter, half);
            let planned = match found.clone() {
                Some(entries) => Some(Plan::Scans(ScanSet {
                    entries,
                    ..ScanSet::default()
                })),
                None => plan(view, narrowed.as_ref().unwrap_or(filter), range, wanted, cost)?,
            };

            // A filter has one proof for both halves, so rows prove a match only if both plans verify the same
            // conditions. `Covers::Part` means that the rows do not verify the whole filter.
            let covers = match &planned {
                Some(Plan::Scans(scans)) if covered.is_none_or(|other| other == scans.covers) => scans.covers,
                _ => Covers::Part,
            };
            covered = Some(covers);

            match planned {
                None => self.is_stale = true,
                Some(Plan::Scans(scans)) => self.add_scans(view, progress, index, scans, range)?,
                Some(Plan::Feed { kinds, authors }) => {
                    let feed = Feed::new(kinds, authors, range, wanted);
                    self.add_feed(view, progress, index, feed, cost)?;
                }
            }
        }

        if let Some(proof) = self.proofs.get_mut(index) {
            *proof = Proof::new(view, filter, covered.unwrap_or_default());
        }
        Ok(())
    }

    /// Adds the sources of a plan: the memtable's rows at once, and the file's scans as pending.
    fn add_scans(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        filter: usize,
        mut scans: ScanSet,
        range: Range,
    ) -> Result<(), Error> {
        let wanted = progress.remaining[filter];
        if let Some(mut memtable) = scans.memtable.take() {
            let newest = self.note_if_stale(memtable.next(view)?);
            self.add_source(filter, newest, SourceInput::Memtable(memtable));
        }

        let first_page = first_page_rows(wanted, scans.paths.len() + scans.tags.len());
        self.scan_parameters.push(ScanParameters {
            filter,
            range,
            first_page,
        });
        self.add_file_sources(progress, scans, self.scan_parameters.len() - 1);
        Ok(())
    }

    /// Adds a source for each kind of a feed, and reads its first row.
    fn add_feed(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        filter: usize,
        feed: Feed,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        let slots = feed.slots();
        let below = feed.range().below;
        let feed_number = self.feeds.len();
        self.feeds.push(feed);

        let first = self.sources.len();
        for slot in 0..slots {
            let input = SourceInput::Feed {
                feed: feed_number,
                slot,
            };
            self.sources.push(MergeSource {
                filter,
                // A placeholder until `set_next_entry` sets the first row.
                entry: below.into(),
                input,
            });
        }

        for slot in 0..slots {
            match self.feeds[feed_number].next(view.sql, slot, cost)? {
                FeedStep::Key(key) => self.set_next_entry(first + slot, key.into()),
                FeedStep::Ended => {}
                FeedStep::TooExpensive => {
                    return self.leave_feed(view, progress, filter, feed_number, below, cost);
                }
            }
        }
        Ok(())
    }

    /// Replaces a feed that has become too expensive with a scan for each author, for the keys below `below`.
    pub(super) fn leave_feed(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        filter: usize,
        feed: usize,
        below: Key,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        for source in &mut self.sources {
            if matches!(source.input, SourceInput::Feed { feed: of, .. } if of == feed) {
                source.input = SourceInput::AbandonedFeed;
            }
        }

        let feed = &self.feeds[feed];
        let range = Range {
            below,
            ..feed.range()
        };
        let Some(scans) = feed.leave(view, (range, progress.remaining[filter]), cost)? else {
            self.is_stale = true;
            return Ok(());
        };
        self.add_scans(view, progress, filter, scans, range)
    }
}

/// The rows that each of a filter's scans reads first: twice its even share of the `wanted` events, but from 2 to 128.
fn first_page_rows(wanted: u64, scans: usize) -> usize {
    // A single scan reads one row more than asked, to learn whether it has ended.
    if scans == 1 && wanted < 128 {
        return usize::try_from(wanted).unwrap_or(1) + 1;
    }
    let share = wanted.saturating_mul(2) / scans.max(1) as u64;
    usize::try_from(share).unwrap_or(usize::MAX).clamp(2, 128)
}
