//! Adds segments to a shard and merges them, so that a shard has few (STORE-K09).
//!
//! The SQL calls a shard `slice`. A [part](mod@part) is the piece of a segment that one write adds.
//!
//! A *merge* (`Compaction`) combines several input segments into one output segment, and drops the rows of removed
//! events. It proceeds in *steps*, each of which writes one part. Its progress is stored, so a large merge can span
//! transactions, and any process may take the next step. Readers use the inputs until the output is complete. Then the
//! inputs are obsolete, and their blocks are deleted as later parts need the space.
//!
//! Work is measured in rows, and is done in three ways:
//!
//! - A flush merges in proportion to the rows that it adds (`add`).
//! - A background task takes the steps of small merges inside a write (`perform`).
//! - For a large merge, a reader thread computes a step in a snapshot (`prepare`), and a short write stores it
//!   (`apply`).

use std::mem::take;

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, OptionalExtension as _, params},
};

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

/// A row of `esker_tag_runs`.
struct Segment {
    number: i64,
    state: SegmentState,
    /// The number of rows written so far.
    rows: usize,
    /// The segment into which this one is being merged.
    output: Option<i64>,
    /// For the output of an unfinished merge, the first input row that was not read yet.
    rest: Option<[u8; Row::BYTES]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentState {
    /// The output of an unfinished merge, which readers ignore.
    Building,
    /// Readers use the segment, even while it is the input of a merge.
    Live,
    /// The segment was replaced, and its blocks wait for deletion.
    Obsolete,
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
    newest: i64,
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
        let newest = newest_offset(sql)?;
        Ok(Self {
            sql,
            cache,
            removed: Removed::new(sql, newest),
            newest,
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

        let segment = self.create(shard)?;
        for rows in live.chunks(PART_ROWS) {
            let mut packed = PartBuilder::default();
            let are_last = true;
            packed.add(rows, are_last);
            self.append(segment, packed)?;
        }
        self.publish(shard, segment, live.len())?;

        self.merge_due(shard, CompactionStrategy::Lazy, EFFORT * live.len(), usize::MAX)
    }

    /// Adds rows of any shards, in any order.
    pub(crate) fn add_all(&mut self, mut rows: Vec<Row>) -> Result<(), Error> {
        rows.sort_unstable_by(|a, b| b.cmp(a));
        // Of the rows with the same tag, kind and event, the highest stays.
        rows.dedup_by_key(|row| row.at_most());
        rows.chunk_by(|a, b| shard_of(a.tag) == shard_of(b.tag))
            .try_for_each(|rows| self.add(shard_of(rows[0].tag), rows))
    }

    /// Repairs a shard by rewriting its segments from the rows that are still readable. It leaves out the rows in
    /// `without`, which must be in ascending order.
    pub(crate) fn rewrite(&mut self, shard: usize, without: &[Row]) -> Result<(), Error> {
        let segments = self.list(shard)?;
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
            // Only live segments are copied. No valid part has more than `PART_ROWS` blocks, so that bounds a damaged
            // one.
            for block in part
                .blocks
                .clone()
                .take(PART_ROWS)
                .filter(|_| state == SegmentState::Live)
            {
                rows.extend(part::readable_rows(self.sql, block)?);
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
    /// `known` carries the bitmap of removed events from one step to the next.
    pub(super) fn prepare(
        &self,
        task: MaintenanceTask,
        known: &mut CachedBits,
    ) -> Result<Option<CompactionStep>, Error> {
        let (MaintenanceTask::Compaction { shard, .. } | MaintenanceTask::Purge { shard }) = task else {
            return Ok(None);
        };
        let Some(merge) = self.newest_merge(shard, &self.list(shard)?)? else {
            return Ok(None);
        };

        // The identity tells this merge from any other, so that the bitmap of another merge is not reused.
        let identity = merge.identity();
        let mut removed = Removed::resume(self.sql, self.newest, take(known), &identity);
        let step = merge.step(self.sql, self.cache, &mut removed, PART_ROWS)?;
        *known = removed.into_known(identity);
        Ok(Some(step))
    }

    /// Writes a step that was prepared in an earlier snapshot. It drops the step if another write has advanced or
    /// replaced that merge meanwhile.
    pub(super) fn apply(&mut self, step: CompactionStep) -> Result<(), Error> {
        let shard = step.merge.shard;
        match self.newest_merge(shard, &self.list(shard)?)? {
            Some(merge) if merge.is_level_with(&step.merge) => self.write(step),
            _ => Ok(()),
        }
    }

    /// Takes a step of a task.
    pub(super) fn perform(&mut self, task: MaintenanceTask) -> Result<(), Error> {
        match task {
            MaintenanceTask::Compaction { shard, policy } => {
                self.merge_due(shard, policy, PART_ROWS, LARGE_MERGE_ROWS)
            }
            MaintenanceTask::Purge { shard } => {
                let mut segments = self.list(shard)?;
                segments.retain(|segment| segment.state != SegmentState::Obsolete);
                // If a merge is under way, it is finished first.
                if segments.iter().all(|segment| segment.state == SegmentState::Live) {
                    self.begin(shard, &segments)?;
                }
                self.merge_due(shard, CompactionStrategy::Eager, PART_ROWS, LARGE_MERGE_ROWS)
            }
            MaintenanceTask::Delete { segment } => {
                // This deletes the segment's last part. All its blocks but one count as work.
                self.spent +=
                    self.delete_blocks(segment, usize::MAX)?.saturating_sub(1) * BLOCK_DELETION_COST;
                Ok(())
            }
        }
    }

    /// Merges about `budget` rows, but stops at a merge of more than `largest` rows.
    ///
    /// It begins each merge that is due, and then advances the newest. So a small merge overtakes a large one that is
    /// under way, which keeps the segments few.
    fn merge_due(
        &mut self,
        shard: usize,
        policy: CompactionStrategy,
        mut budget: usize,
        largest: usize,
    ) -> Result<(), Error> {
        while budget > 0 {
            let segments = self.list(shard)?;
            let is_free =
                |segment: &&Segment| segment.state == SegmentState::Live && segment.output.is_none();
            let free: Vec<&Segment> = segments.iter().filter(is_free).collect();
            // The policy says how many of the smallest segments should be merged.
            let due = &free[..policy.due(shard, free.iter().map(|segment| segment.rows))];
            if due.len() >= self.least_inputs {
                self.begin(shard, due.iter().copied())?;
                continue;
            }

            let Some(merge) = self.newest_merge(shard, &segments)? else {
                break;
            };
            if merge.total > largest {
                self.needs_reader = true;
                break;
            }

            // A step uses the budget, but takes its share of `MAX_STEPS` at least, and one part at most. The `+ 1`
            // keeps the step from being empty.
            let most = budget
                .max(merge.total / MAX_STEPS)
                .min(merge.total + 1)
                .min(PART_ROWS);
            let step = merge.step(self.sql, self.cache, &mut self.removed, most)?;
            budget = budget.saturating_sub(step.read);
            self.write(step)?;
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

    /// The segments of a shard, the smallest first.
    fn list(&self, shard: usize) -> Result<Vec<Segment>, Error> {
        let segment = |row: &rusqlite::Row<'_>| {
            let state = match row.get_ref(1)?.as_str()? {
                "building" => SegmentState::Building,
                "live" => SegmentState::Live,
                _ => SegmentState::Obsolete,
            };
            Ok(Segment {
                number: row.get(0)?,
                state,
                rows: row.get(2)?,
                output: row.get(3)?,
                rest: row.get(4)?,
            })
        };

        let mut statement = self
            .sql
            .prepare_cached("SELECT run, state, rows, output, rest FROM esker_tag_runs WHERE slice = ?1")?;
        let mut segments: Vec<Segment> = statement.query_map([shard], segment)?.collect::<Result<_, _>>()?;
        segments.sort_unstable_by_key(|segment| (segment.rows, segment.number));
        Ok(segments)
    }

    /// Creates an empty segment in the state `Building`, and returns its number. The column `newest` is the latest time
    /// of any row in the segment, so it starts at the minimum.
    fn create(&self, shard: usize) -> Result<i64, Error> {
        self.sql
            .prepare_cached("INSERT INTO esker_tag_runs (slice, state, rows, began, clean_to, newest) VALUES (?1, 'building', 0, ?2, ?3, ?4)")?
            .execute(params![shard, self.now, self.newest, i64::MIN])?;
        Ok(self.sql.last_insert_rowid())
    }

    /// Begins a merge by creating its output segment, and assigning the inputs to it.
    fn begin<'r>(&self, shard: usize, inputs: impl IntoIterator<Item = &'r Segment>) -> Result<(), Error> {
        let output = self.create(shard)?;
        let mut statement = self
            .sql
            .prepare_cached("UPDATE esker_tag_runs SET output = ?2 WHERE run = ?1")?;
        for input in inputs {
            statement.execute([input.number, output])?;
        }
        Ok(())
    }

    /// Writes the next part of a merge.
    fn write(&mut self, step: CompactionStep) -> Result<(), Error> {
        let merge = &step.merge;
        let rows = step.merge.written + step.packed.rows;
        self.spent += step.read;
        self.append(merge.output, step.packed)?;

        if let Some(rest) = step.rest {
            self.sql
                .prepare_cached("UPDATE esker_tag_runs SET rows = ?2, rest = ?3 WHERE run = ?1")?
                .execute(params![merge.output, rows, rest.bytes()])?;
            return Ok(());
        }

        for part in merge.inputs.iter().flat_map(|segment| &**segment) {
            self.cache.forget(part);
        }
        self.publish(merge.shard, merge.output, rows)
    }

    /// Lets readers use a segment in place of its inputs.
    ///
    /// An empty segment becomes obsolete at once. `restamp` gives the shard a new random version, which invalidates the
    /// caches of all processes.
    fn publish(&self, shard: usize, segment: i64, rows: usize) -> Result<(), Error> {
        self.sql
            .prepare_cached("UPDATE esker_tag_runs SET state = 'obsolete', output = NULL WHERE slice = ?1 AND output = ?2")?
            .execute(params![shard, segment])?;
        self.sql
            .prepare_cached("UPDATE esker_tag_runs SET state = iif(?2 > 0, 'live', 'obsolete'), rows = ?2, rest = NULL WHERE run = ?1")?
            .execute(params![segment, rows])?;
        shards::restamp(self.sql, shard)
    }

    /// Adds a part to the end of a segment, after deleting up to as many obsolete blocks. SQLite writes the page of a
    /// deleted block too, so reusing it in the same transaction saves a write. The newest blocks are deleted first,
    /// because the WAL may have their pages already.
    fn append(&self, segment: i64, packed: PartBuilder) -> Result<(), Error> {
        // `slice >= 0` skips the segments that `rewrite` has moved aside. The unary plus keeps SQLite from using the
        // index by slice, through which it would read all segments.
        let mut newest_obsolete = self.sql.prepare_cached(
            "SELECT run FROM esker_tag_runs WHERE state = 'obsolete' AND +slice >= 0 ORDER BY run DESC LIMIT 1",
        )?;
        let mut needed = packed.blocks.len();
        while needed > 0
            && let Some(obsolete) = newest_obsolete.query_row([], |row| row.get(0)).optional()?
        {
            needed -= self.delete_blocks(obsolete, needed)?;
        }

        packed.append(self.sql, segment)
    }

    /// Deletes up to `most` blocks from the last part of an obsolete segment, and the segment once it is empty.
    /// Returns the number of deleted blocks.
    fn delete_blocks(&self, segment: i64, most: usize) -> Result<usize, Error> {
        let mut deleted = 0;
        if let Some(part) = part::list(self.sql, segment)?.last() {
            self.cache.forget(part);
            deleted = part::delete(self.sql, part, most)?;
        }

        self.sql
            .prepare_cached("DELETE FROM esker_tag_runs WHERE run = ?1 AND NOT EXISTS (SELECT 1 FROM esker_tag_parts WHERE run = ?1)")?
            .execute([segment])?;
        Ok(deleted)
    }
}
