//! Adds segments to a shard and merges them, so that a shard has few (STORE-K09).
//!
//! A [part](mod@part) is the piece of a segment that one write adds. `catalog.rs` has the table of segments, in which a
//! shard is called `slice`.
//!
//! A *merge* (`Compaction`) combines several input segments into one output segment, and drops the rows of removed
//! events. It proceeds in *steps*, each of which writes one part. Its progress is stored, so a large merge can span
//! transactions, and any process may take the next step. Readers use the inputs until the output is complete. Then the
//! inputs are obsolete, and their blocks are deleted as later parts need the space.
//!
//! A segment is `Building` while it is an incomplete output, then `Live`, and at last `Obsolete`. A live segment that is
//! an input of a merge names that merge's `output`.
//!
//! Work is measured in rows, and is done in three ways:
//!
//! - A flush merges in proportion to the rows that it adds (`add`).
//! - A background task takes the steps of small merges inside a write (`perform`).
//! - For a large merge, a reader thread computes a step in a snapshot (`prepare`), and a short write stores it
//!   (`apply`).

mod catalog;

use std::mem::take;

use esker_db_sqlite::{Error, rusqlite::Connection};

use self::catalog::{Segment, SegmentState};
use crate::{
    tag_index::{
        Row,
        part::{self, PART_ROWS, PartBuilder},
        policy::CompactionStrategy,
        removed::{CachedBits, Removed},
        segments::SegmentCache,
        shards::{self, shard_of},
        step::{Compaction, CompactionStep},
    },
    view::newest_offset,
};

/// The rows that a flush may merge for each row that it adds. Merging keeps up with the inserts as long as a row
/// takes part in fewer merges than this.
pub(super) const EFFORT: usize = 16;
/// A merge takes at most this many steps, unless its parts would be too large.
const MAX_STEPS: usize = 16;
/// A maintenance task does not read a merge with more rows than this inside a write. A reader thread prepares its
/// steps instead, so that other writes need not wait.
const LARGE_MERGE_ROWS: usize = PART_ROWS / 4;
/// The work of deleting a block, in rows.
const BLOCK_DELETION_COST: usize = 25;

/// How much merging one call may do.
#[derive(Clone, Copy)]
struct MergeLimits {
    /// About this many rows are read.
    rows: usize,
    /// A merge with more rows than this is left to a reader thread.
    largest_merge: usize,
}

impl MergeLimits {
    const OF_TASK: Self = Self {
        rows: PART_ROWS,
        largest_merge: LARGE_MERGE_ROWS,
    };

    fn of_flush(added_rows: usize) -> Self {
        Self {
            rows: EFFORT * added_rows,
            largest_merge: usize::MAX,
        }
    }
}

/// Background work on the segments, beyond the merges that flushes do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MaintenanceTask {
    /// A merge has begun, or is due. `policy` decides which segments to merge: `Eager` merges sooner than `Lazy`.
    Compaction {
        shard: usize,
        policy: CompactionStrategy,
    },
    /// All segments are to be merged into one, which drops the rows of removed events. A merge that has begun ends
    /// first.
    Purge { shard: usize },
    /// The segment is obsolete, and its blocks are to be deleted.
    Delete { segment: i64 },
}

/// Changes the segments within one write, or prepares that in a snapshot.
pub(crate) struct Compactor<'c> {
    sql: &'c Connection,
    /// This process's cache of parts, which must forget those that are merged or deleted.
    cache: &'c SegmentCache,
    /// The bitmap of removed events, whose rows are dropped.
    removed: Removed<'c>,
    /// The newest offset in the store's log of events and removals. A new segment records it as `clean_to`: the segment
    /// has no rows of events that were removed by then.
    newest_offset: i64,
    /// The time in unix seconds, which a new segment records as `began`.
    now: i64,
    /// The work so far, in rows.
    pub(super) spent: usize,
    /// True if a task has stopped at a merge of more than `LARGE_MERGE_ROWS` rows.
    needs_reader: bool,
    /// The fewest segments with which a merge begins.
    pub(super) least_inputs: usize,
}

impl<'c> Compactor<'c> {
    pub(crate) fn new(sql: &'c Connection, cache: &'c SegmentCache, now: i64) -> Result<Self, Error> {
        let newest_offset = newest_offset(sql)?;
        Ok(Self {
            sql,
            cache,
            removed: Removed::new(sql, newest_offset),
            newest_offset,
            now,
            spent: 0,
            needs_reader: false,
            least_inputs: 2,
        })
    }

    /// Adds rows of a shard, which are in descending order, and merges in proportion to their number.
    pub(crate) fn add(&mut self, shard: usize, rows: &[Row]) -> Result<(), Error> {
        debug_assert!(
            rows.is_sorted_by(|a, b| a > b),
            "a run has each row once, in descending order"
        );
        debug_assert!(
            rows.iter().all(|row| shard_of(row.tag) == shard),
            "a run has the rows of one shard"
        );

        let mut live = rows.to_vec();
        self.removed.drop_from(&mut live)?;
        if live.is_empty() {
            return Ok(());
        }

        let segment = self.create_segment(shard)?;
        for rows in live.chunks(PART_ROWS) {
            let mut packed = PartBuilder::default();
            let are_last = true;
            packed.add(rows, are_last);
            self.append_part(segment, packed)?;
        }
        self.publish(shard, segment, live.len())?;

        self.merge_due(shard, CompactionStrategy::Lazy, MergeLimits::of_flush(live.len()))
    }

    /// Adds rows of any shards, in any order.
    pub(crate) fn add_all(&mut self, mut rows: Vec<Row>) -> Result<(), Error> {
        rows.sort_unstable_by(|a, b| b.cmp(a));
        // Of the rows with the same tag, kind and event, the highest stays.
        rows.dedup_by_key(|row| row.identity());
        rows.chunk_by(|a, b| shard_of(a.tag) == shard_of(b.tag))
            .try_for_each(|rows| self.add(shard_of(rows[0].tag), rows))
    }

    /// Repairs a shard by rewriting its segments from the rows that are still readable. It leaves out the rows in
    /// `without`, which must be in ascending order.
    pub(crate) fn rewrite(&mut self, shard: usize, without: &[Row]) -> Result<(), Error> {
        let segments = self.segments_of(shard)?;
        let mut parts = Vec::new();
        for segment in &segments {
            parts.extend(
                part::list(self.sql, segment.number)?
                    .into_iter()
                    .map(|part| (part, segment.state)),
            );
        }

        // The old segments move to the unused shard -1, so that the new ones are not merged with them. They are deleted
        // last, so that no new segment gets one of their numbers.
        self.sql
            .execute("UPDATE esker_tag_runs SET slice = -1 WHERE slice = ?1", [shard])?;
        for (part, state) in parts {
            let mut rows = Vec::new();
            if state == SegmentState::Live {
                // No valid part has more than `PART_ROWS` blocks, so that bounds a damaged one.
                for block in part.blocks.clone().take(PART_ROWS) {
                    rows.extend(part::readable_rows(self.sql, block)?);
                }
            }
            rows.retain(|row| shard_of(row.tag) == shard && without.binary_search(row).is_err());
            self.add_all(rows)?;
            part::delete(self.sql, &part, usize::MAX)?;
        }

        self.sql
            .execute("DELETE FROM esker_tag_runs WHERE slice = -1", [])?;
        shards::restamp(self.sql, shard)
    }

    /// Returns `true` while this write may do more work: it has done less than one full part, and has not met a merge
    /// that needs a reader thread.
    pub(crate) fn has_time(&self) -> bool {
        self.spent < PART_ROWS && !self.needs_reader
    }

    /// Reads the next step of a task's merge, if one has begun. It changes nothing.
    /// `cached_bits` carries the bitmap of removed events from one step to the next.
    pub(super) fn prepare(
        &self,
        task: MaintenanceTask,
        cached_bits: &mut CachedBits,
    ) -> Result<Option<CompactionStep>, Error> {
        let (MaintenanceTask::Compaction { shard, .. } | MaintenanceTask::Purge { shard }) = task else {
            return Ok(None);
        };
        let Some(merge) = self.newest_merge(shard, &self.segments_of(shard)?)? else {
            return Ok(None);
        };

        // The identity tells this merge from any other, so that the bitmap of another merge is not reused.
        let identity = merge.identity();
        let mut removed = Removed::resume(self.sql, self.newest_offset, take(cached_bits), &identity);
        let step = merge.step(self.sql, self.cache, &mut removed, PART_ROWS)?;
        *cached_bits = removed.into_known(identity);
        Ok(Some(step))
    }

    /// Writes a step that was prepared in an earlier snapshot. It drops the step if another write has advanced or
    /// replaced that merge meanwhile.
    pub(super) fn apply(&mut self, step: CompactionStep) -> Result<(), Error> {
        let shard = step.merge.shard;
        match self.newest_merge(shard, &self.segments_of(shard)?)? {
            Some(merge) if merge.is_level_with(&step.merge) => self.write_step(step),
            _ => Ok(()),
        }
    }

    /// Takes a step of a task.
    pub(super) fn perform(&mut self, task: MaintenanceTask) -> Result<(), Error> {
        match task {
            MaintenanceTask::Compaction { shard, policy } => {
                self.merge_due(shard, policy, MergeLimits::OF_TASK)
            }
            MaintenanceTask::Purge { shard } => {
                let mut segments = self.segments_of(shard)?;
                segments.retain(|segment| segment.state != SegmentState::Obsolete);
                // If a merge is under way, it is finished first.
                if segments.iter().all(|segment| segment.state == SegmentState::Live) {
                    self.begin_merge(shard, &segments)?;
                }
                self.merge_due(shard, CompactionStrategy::Eager, MergeLimits::OF_TASK)
            }
            MaintenanceTask::Delete { segment } => {
                // This deletes the segment's last part. All its blocks but one count as work.
                let blocks = self.delete_blocks(segment, usize::MAX)?;
                self.spent += blocks.saturating_sub(1) * BLOCK_DELETION_COST;
                Ok(())
            }
        }
    }

    /// Begins each merge that is due, and then advances the newest. So a small merge overtakes a large one that is
    /// under way, which keeps the segments few.
    fn merge_due(
        &mut self,
        shard: usize,
        policy: CompactionStrategy,
        limits: MergeLimits,
    ) -> Result<(), Error> {
        let mut budget = limits.rows;
        while budget > 0 {
            let segments = self.segments_of(shard)?;
            let is_free =
                |segment: &&Segment| segment.state == SegmentState::Live && segment.output.is_none();
            let free: Vec<&Segment> = segments.iter().filter(is_free).collect();
            // The policy says how many of the smallest segments should be merged, and those come first.
            let due = &free[..policy.due(shard, free.iter().map(|segment| segment.rows))];
            if due.len() >= self.least_inputs {
                self.begin_merge(shard, due.iter().copied())?;
                continue;
            }

            let Some(merge) = self.newest_merge(shard, &segments)? else {
                break;
            };
            if merge.total > limits.largest_merge {
                self.needs_reader = true;
                break;
            }

            // A step uses the budget, but takes its share of `MAX_STEPS` at least, and one part at most. The `+ 1`
            // keeps the step from being empty.
            let fewest_rows = merge.total / MAX_STEPS;
            let step_rows = budget.max(fewest_rows).min(merge.total + 1).min(PART_ROWS);
            let step = merge.step(self.sql, self.cache, &mut self.removed, step_rows)?;
            budget = budget.saturating_sub(step.read);
            self.write_step(step)?;
        }
        Ok(())
    }

    /// The unfinished merge that began last among a shard's segments.
    fn newest_merge(&self, shard: usize, segments: &[Segment]) -> Result<Option<Compaction>, Error> {
        let in_state = |state| segments.iter().filter(move |segment| segment.state == state);
        let Some(output) = in_state(SegmentState::Building).max_by_key(|segment| segment.number) else {
            return Ok(None);
        };

        let inputs = in_state(SegmentState::Live).filter(|segment| segment.output == Some(output.number));
        let parts = |segment: &Segment| part::list(self.sql, segment.number).map(Into::into);
        Ok(Some(Compaction {
            shard,
            output: output.number,
            written: output.rows,
            total: inputs.clone().map(|segment| segment.rows).sum(),
            inputs: inputs.map(parts).collect::<Result<_, _>>()?,
            first: output.rest.map_or(Row::FIRST, Row::from_bytes),
        }))
    }

    /// Writes the next part of a merge. After the last, the output replaces the inputs.
    fn write_step(&mut self, step: CompactionStep) -> Result<(), Error> {
        let merge = &step.merge;
        let rows = step.merge.written + step.packed.rows;
        self.spent += step.read;
        self.append_part(merge.output, step.packed)?;

        if let Some(first_unmerged) = step.rest {
            return self.save_progress(merge.output, rows, first_unmerged);
        }

        for part in merge.inputs.iter().flat_map(|segment| &**segment) {
            self.cache.forget(part);
        }
        self.publish(merge.shard, merge.output, rows)
    }
}
