//! The work on the runs that no insert pays for: finishing merges, and dropping the rows of removed events (STORE-K10).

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
        compaction::{Compactor, EFFORT, Task},
        part::PART_ROWS,
        policy::CompactionStrategy,
        removed::Known,
    },
};

/// The age in seconds at which a run is rewritten, if it may have rows of removed events.
pub(crate) const PURGE_AFTER: i64 = 86_400;
/// The rows that a sweep rewrites at most. A large index would otherwise keep the disk busy for minutes.
pub(crate) const SWEEP_ROWS: usize = 16 * PART_ROWS;
/// The work of a commit itself, in rows.
const COMMIT: usize = 1_024;
/// The workers that share the shards at the end of a bulk load, so that neither the readers nor the writer run out of steps.
const WORKERS: usize = 4;

const LAST_REMOVAL: &str = "SELECT max(forgotten_to, coalesce((SELECT max(seq) FROM esker_event_removals), 0)) FROM esker_event_store";

/// The most urgent task in a share of the shards. Runs are purged if they were begun up to a time, and before the removal at an offset.
pub(super) fn next_task(
    sql: &Connection,
    includes: impl Fn(usize) -> bool,
    policy: CompactionStrategy,
    began: i64,
    removed_to: i64,
) -> Result<Option<Task>, Error> {
    let mut statement = sql.prepare_cached(
        "SELECT run, slice, state, rows, began <= ?1 AND clean_to < ?2 FROM esker_tag_runs ORDER BY run",
    )?;
    let mut found = statement.query([began, removed_to])?;
    let (mut sizes, mut building, mut delete) = (Vec::<(usize, usize)>::new(), None, None);
    while let Some(row) = found.next()? {
        let (run, shard, state, rows, is_old): (_, _, String, _, bool) = row.try_into()?;
        // Purges come first, because a busy store always has merges.
        match state.as_str() {
            _ if !includes(shard) => {}
            "building" | "live" if is_old => return Ok(Some(Task::Purge { shard })),
            "building" => building = Some(Task::Compaction { shard, policy }),
            "live" => sizes.push((shard, rows)),
            _ if is_old => return Ok(Some(Task::Delete { run })),
            _ => delete = Some(Task::Delete { run }),
        }
    }
    sizes.sort_unstable();
    let merge = sizes.chunk_by(|a, b| a.0 == b.0).find_map(|runs| {
        let shard = runs[0].0;
        (policy.due(shard, runs.iter().map(|(_, rows)| *rows)) > 0)
            .then_some(Task::Compaction { shard, policy })
    });
    // A merge uses the pages of obsolete runs, which is cheaper than to delete them first.
    Ok(building.or(merge).or(delete))
}

impl SqliteStore {
    /// Makes the inserts of this handle write less, but queries slower, until [`end_bulk_load`](Self::end_bulk_load). If that is never
    /// called, sweeps and the inserts of other handles catch up (STORE-K09).
    pub fn begin_bulk_load(&self) {
        self.writer.memtable.bulk_load.begin();
    }

    /// Does the merges that a bulk load has put off. The work is in proportion to the load, whatever the size of the store. Obsolete
    /// runs are left to sweeps, because a further load can take their pages for less than it costs to delete them.
    pub async fn end_bulk_load(&self) -> Result<(), esker_events_api::Error> {
        let rows = self.writer.memtable.bulk_load.end().saturating_mul(EFFORT);
        let left = AtomicUsize::new(rows);
        let worker = |number| {
            let due = move |sql: &Connection| {
                let task = next_task(
                    sql,
                    |shard| shard % WORKERS == number,
                    CompactionStrategy::Lazy,
                    i64::MIN,
                    i64::MIN,
                )?;
                Ok(task.filter(|task| matches!(task, Task::Compaction { .. })))
            };
            self.work_on(due, &left)
        };
        try_join_all((0..WORKERS).map(worker))
            .await
            .map(drop)
            .map_err(error)
    }

    /// Finishes merges, and drops the rows of removed events from the runs that were begun up to a time. It stops after about `rows`.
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
        self.work_on(due, &AtomicUsize::new(rows)).await
    }

    /// Performs the tasks that are due, while there are rows `left`.
    async fn work_on(
        &self,
        due: impl Fn(&Connection) -> Result<Option<Task>, Error> + Copy + Send + 'static,
        left: &AtomicUsize,
    ) -> Result<(), Error> {
        let mut known = Known::default();
        while left.load(Relaxed) > 0 {
            let writer = self.writer.clone();
            let prepare = move |snapshot: &mut Snapshot<'_>| {
                let sql = snapshot.connection();
                let step = due(sql)?.map(|task| writer.compactor(sql)?.prepare(task, &mut known));
                Ok::<_, Error>(step.transpose()?.map(|step| (step, known)))
            };
            let Some((step, read)) = self.database.read(Duration::MAX, prepare).await? else {
                break;
            };
            known = read;
            let spent = self.merge(move |compactor, sql| {
                step.map_or(Ok(()), |step| compactor.apply(step))?;
                // Many small shards share a commit.
                while compactor.has_time()
                    && let Some(task) = due(sql)?
                {
                    compactor.perform(task)?;
                }
                Ok(compactor.spent.max(COMMIT))
            });
            let spent = spent.await?;
            left.store(left.load(Relaxed).saturating_sub(spent), Relaxed);
        }
        Ok(())
    }

    /// Changes the runs in a write of its own.
    pub(crate) async fn merge<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Compactor<'_>, &Connection) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let writer = self.writer.clone();
        let write = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            work(&mut writer.compactor(sql)?, sql)
        };
        self.database.checkpoint_early();
        self.database.write(write).await
    }
}
