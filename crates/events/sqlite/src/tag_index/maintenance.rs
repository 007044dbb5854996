//! Background compaction of the tag index: finishes merges, and purges the rows of removed events
//! (STORE-K10).
//!
//! A *purge* merges all segments of a shard, because the rows of a removed event stay until a merge drops them. A
//! segment records the time at which it `began`, and `clean_to`, the offset up to which it reflects removals.
//!
//! This work is done at the end of a bulk load, and in each sweep.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use esker_db_sqlite::{Error, Savepoint, Snapshot, rusqlite::Connection};
use futures_util::future::try_join_all;

use crate::{
    SqliteStore,
    store::error,
    tag_index::{
        compaction::{Compactor, EFFORT, MaintenanceTask},
        part::PART_ROWS,
        policy::CompactionStrategy,
        removed::CachedBits,
    },
};

/// The age in seconds at which a segment is rewritten, if it may have rows of removed events.
pub(crate) const PURGE_AFTER: i64 = 86_400;
/// The most rows that a sweep rewrites. A large index would otherwise keep the disk busy for minutes.
pub(crate) const SWEEP_ROWS: usize = 16 * PART_ROWS;
/// The least number of rows that a commit counts against the budget of `perform_tasks`, to account for its fixed cost.
const COMMIT_COST: usize = 1_024;
/// The number of workers that share the shards at the end of a bulk load. Several are needed to keep both the
/// readers and the writer busy.
const WORKERS: usize = 4;

/// Selects the offset of the newest removal. The change log may have dropped that entry, so `forgotten_to`, the offset
/// up to which it has dropped removals, counts too.
const LAST_REMOVAL: &str = "SELECT max(forgotten_to, coalesce((SELECT max(seq) FROM esker_event_removals), 0)) FROM esker_event_store";

/// Returns the most urgent task among the shards that `includes` selects. The order is: getting rid of an old segment,
/// continuing a merge, starting a merge, and deleting an obsolete segment.
///
/// A segment is *old* if it began at the time `began` or earlier, and does not reflect the removals up to the offset
/// `removed_to`.
pub(super) fn next_task(
    sql: &Connection,
    includes: impl Fn(usize) -> bool,
    policy: CompactionStrategy,
    began: i64,
    removed_to: i64,
) -> Result<Option<MaintenanceTask>, Error> {
    let mut statement = sql.prepare_cached(
        "SELECT run, slice, state, rows, began <= ?1 AND clean_to < ?2 FROM esker_tag_runs ORDER BY run",
    )?;
    let mut found = statement.query([began, removed_to])?;

    // The shard and the number of rows of each live segment.
    let mut sizes = Vec::<(usize, usize)>::new();
    let mut building = None;
    let mut delete = None;
    while let Some(row) = found.next()? {
        let (segment, shard, state, rows, is_old): (_, _, String, _, bool) = row.try_into()?;
        // Purges come first, because a busy store always has merges.
        match state.as_str() {
            _ if !includes(shard) => {}
            "building" | "live" if is_old => return Ok(Some(MaintenanceTask::Purge { shard })),
            "building" => building = Some(MaintenanceTask::Compaction { shard, policy }),
            "live" => sizes.push((shard, rows)),
            // The remaining segments are obsolete. An old one may still hold rows of removed events.
            _ if is_old => return Ok(Some(MaintenanceTask::Delete { segment })),
            _ => delete = Some(MaintenanceTask::Delete { segment }),
        }
    }

    // `due` takes the sizes of a shard's segments in ascending order, and returns how many of them should be merged.
    sizes.sort_unstable();
    let merge = sizes.chunk_by(|a, b| a.0 == b.0).find_map(|segments| {
        let shard = segments[0].0;
        (policy.due(shard, segments.iter().map(|(_, rows)| *rows)) > 0)
            .then_some(MaintenanceTask::Compaction { shard, policy })
    });

    // A merge reuses the pages of obsolete segments, which is cheaper than deleting them first.
    Ok(building.or(merge).or(delete))
}

impl SqliteStore {
    /// Makes the inserts of this handle write less, but queries slower, until
    /// [`end_bulk_load`](Self::end_bulk_load). If that is never called, sweeps and the inserts of other
    /// handles catch up (STORE-K09).
    pub fn begin_bulk_load(&self) {
        self.shared.memtable.bulk_load.begin();
    }

    /// Performs the merges that a bulk load has deferred. The work is proportional to the load, whatever the size
    /// of the store. Obsolete segments are left to sweeps, because another load can reuse their pages, which is
    /// cheaper than deleting them.
    pub async fn end_bulk_load(&self) -> Result<(), esker_events_api::Error> {
        let rows = self.shared.memtable.bulk_load.end().saturating_mul(EFFORT);
        let budget = AtomicUsize::new(rows);
        let worker = |number| {
            let due = move |sql: &Connection| {
                // With both bounds at `i64::MIN`, no segment is due for a purge.
                let task = next_task(
                    sql,
                    |shard| shard % WORKERS == number,
                    CompactionStrategy::Lazy,
                    i64::MIN,
                    i64::MIN,
                )?;
                Ok(task.filter(|task| matches!(task, MaintenanceTask::Compaction { .. })))
            };
            self.perform_tasks(due, &budget)
        };

        try_join_all((0..WORKERS).map(worker))
            .await
            .map(drop)
            .map_err(error)
    }

    /// Finishes merges, and purges the rows of removed events from the segments that were begun at the time `began` or
    /// earlier. It stops after it has rewritten about `rows` rows.
    pub(crate) async fn purge_tag_rows(&self, began: i64, rows: usize) -> Result<(), Error> {
        let last_removal = |snapshot: &mut Snapshot<'_>| {
            Ok::<i64, Error>(
                snapshot
                    .connection()
                    .query_row(LAST_REMOVAL, [], |row| row.get(0))?,
            )
        };
        let removed_to = self.database.read(Duration::MAX, last_removal).await?;

        let due =
            move |sql: &Connection| next_task(sql, |_| true, CompactionStrategy::Eager, began, removed_to);
        self.perform_tasks(due, &AtomicUsize::new(rows)).await
    }

    /// Performs the tasks that `due` returns, until there are none or `budget`, in rows, is spent.
    async fn perform_tasks(
        &self,
        due: impl Fn(&Connection) -> Result<Option<MaintenanceTask>, Error> + Copy + Send + 'static,
        budget: &AtomicUsize,
    ) -> Result<(), Error> {
        // The bitmap of removed events, which the steps of a merge share.
        let mut known = CachedBits::default();
        while budget.load(Relaxed) > 0 {
            // A reader thread prepares the next step of a merge, to take that work off the database's single writer
            // thread.
            let shared = self.shared.clone();
            let prepare = move |snapshot: &mut Snapshot<'_>| {
                let sql = snapshot.connection();
                let step = due(sql)?.map(|task| shared.compactor(sql)?.prepare(task, &mut known));
                Ok::<_, Error>(step.transpose()?.map(|step| (step, known)))
            };
            // The result is `None` if no task is due. `step` is `None` if the task has no merge under way.
            let Some((step, updated)) = self.database.read(Duration::MAX, prepare).await? else {
                break;
            };
            known = updated;

            let spent = self.merge(move |compactor, sql| {
                step.map_or(Ok(()), |step| compactor.apply(step))?;
                // Go on with further tasks until this write has done its share of work, so that many small shards share
                // a commit. `compactor.spent` counts that work in rows.
                while compactor.has_time()
                    && let Some(task) = due(sql)?
                {
                    compactor.perform(task)?;
                }
                Ok(compactor.spent.max(COMMIT_COST))
            });
            let spent = spent.await?;
            budget.store(budget.load(Relaxed).saturating_sub(spent), Relaxed);
        }
        Ok(())
    }

    /// Calls `work` with a `Compactor`, through which it can change the segments, in a database write of its own.
    pub(crate) async fn merge<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Compactor<'_>, &Connection) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let shared = self.shared.clone();
        let write = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            work(&mut shared.compactor(sql)?, sql)
        };
        // Other writes wait for a checkpoint, and merges change many pages, so keep the write-ahead log short.
        self.database.checkpoint_early();
        self.database.write(write).await
    }
}
