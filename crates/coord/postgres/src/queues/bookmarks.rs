//! Notices an old snapshot, and keeps the bookmarks of queues while it lasts (CQ-21, CQ-24, CQ-25).
//!
//! An old snapshot blocks the vacuum, so the index entries of finished jobs pile up before the live ones. A *bookmark*
//! says where a queue's live jobs begin, so that a claim can skip those entries. `bookmarks.sql` explains how.
//!
//! This module counts claims and polls as *calls*, in order to check for an old snapshot from time to time.
//!
//! In this module, a bookmark is only text that one statement returns and the next one gets.
//! Any earlier bookmark of a queue is still right, so concurrent calls may overwrite each other's.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use esker_db_postgres::Database;
use tokio_postgres::types::Type;

/// The number of small claims and polls from one check for an old snapshot to the next.
const CALLS_PER_CHECK: usize = 100;

/// A claim counts as one more call for every `JOBS_PER_CALL` jobs that it asks for, up to [`MAX_WEIGHT`] in all.
const JOBS_PER_CALL: usize = 10;
/// The most calls for which one claim counts.
const MAX_WEIGHT: usize = 10;

/// Bookmarks are made anew after this time. A bookmark finds new jobs by their *stamp*, the id of the writing
/// transaction. This limits the delay of jobs that no stamp reveals: rows that were loaded with their old stamps,
/// or written after a crash of the server that a pooler has hidden.
const LIFETIME: Duration = Duration::from_mins(5);

/// Returns the next transaction id, and whether a snapshot from before the transaction id `$1` still blocks the vacuum.
///
/// `age` is the number of transactions since an id. The statement compares the age of `$1` with that of the oldest
/// `xmin` that a replication slot or a session holds. Running vacuums are left out. Sessions without a database are
/// included, because they report the snapshots of standbys. Open and prepared writers need no search of their own,
/// because they hold back this statement's own `xmin`. Every role may read these columns.
///
/// In a store's first check, `$1` is null. Then any snapshot counts if the table of jobs has 1,000 dead rows or more.
const CHECK: &str = "SELECT pg_snapshot_xmax(pg_current_snapshot())::xid::text, \
    (greatest((SELECT max(age(xmin)) FROM pg_replication_slots), \
        (SELECT max(age(backend_xmin)) FROM pg_stat_activity \
            WHERE coalesce(datname = current_database(), true) \
            AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum))) \
    > coalesce(age($1::xid), CASE WHEN pg_stat_get_dead_tuples('{schema}.jobs'::regclass) >= 1000 THEN 0 END)) IS TRUE";

/// The bookmarks of one store.
pub(crate) struct Bookmarks {
    by_queue: Mutex<BTreeMap<String, String>>,
    created: Instant,
    /// How often the store's connection for notifications had reconnected at `created`. A further reconnect may mean
    /// that the server has lost commits, which makes the bookmarks wrong.
    reconnects: u64,
}

impl Bookmarks {
    fn new(reconnects: u64) -> Self {
        Self {
            by_queue: Mutex::default(),
            created: Instant::now(),
            reconnects,
        }
    }

    fn are_outdated(&self, reconnects: u64, now: Instant) -> bool {
        self.reconnects != reconnects || now - self.created > LIFETIME
    }

    /// Returns the bookmark of each queue, in the same order.
    pub(crate) fn get(&self, queues: &[&str]) -> Vec<Option<String>> {
        let by_queue = lock(&self.by_queue);
        queues.iter().map(|queue| by_queue.get(*queue).cloned()).collect()
    }

    /// Replaces a queue's bookmark with the one that a committed statement has returned.
    pub(crate) fn set(&self, queue: &str, bookmark: Option<String>) {
        match bookmark {
            Some(bookmark) => lock(&self.by_queue).insert(queue.to_owned(), bookmark),
            None => lock(&self.by_queue).remove(queue),
        };
    }
}

/// Decides whether claims use bookmarks. Without an old snapshot, a search from the start of the index is cheaper.
#[derive(Default)]
pub(crate) struct SnapshotWatch(Mutex<WatchState>);

#[derive(Default)]
struct WatchState {
    /// `None` before the first call.
    calls_since_check: Option<usize>,
    /// The next transaction id at the last check. A snapshot from before that check counts as old.
    checked_at: Option<String>,
    has_old_snapshot: bool,
    bookmarks: Option<Arc<Bookmarks>>,
}

impl SnapshotWatch {
    /// Counts a call that asks for this many jobs, and returns the bookmarks if it should use them.
    pub(crate) async fn bookmarks(&self, database: &Database, jobs: usize) -> Option<Arc<Bookmarks>> {
        if self.count_call(jobs) {
            self.check(database).await;
        }

        let mut state = lock(&self.0);
        if !state.has_old_snapshot {
            state.bookmarks = None;
            return None;
        }

        let reconnects = database.stats().reconnects;
        state
            .bookmarks
            .take_if(|kept| kept.are_outdated(reconnects, Instant::now()));
        let bookmarks = state
            .bookmarks
            .get_or_insert_with(|| Arc::new(Bookmarks::new(reconnects)));
        Some(Arc::clone(bookmarks))
    }

    /// Counts a call, and returns whether a check for an old snapshot is due.
    fn count_call(&self, jobs: usize) -> bool {
        let mut state = lock(&self.0);
        let weight = (1 + jobs / JOBS_PER_CALL).min(MAX_WEIGHT);
        let calls = state
            .calls_since_check
            .map_or(CALLS_PER_CHECK, |calls| calls + weight);

        // A poll asks for no job. It checks one claim's weight early, so that an idle worker's next claim does not
        // have to wait for the check.
        let early_by = if jobs == 0 { MAX_WEIGHT } else { 0 };
        let is_due = calls + early_by >= CALLS_PER_CHECK;
        state.calls_since_check = Some(if is_due { 0 } else { calls });
        is_due
    }

    /// Asks the server whether a snapshot from before the previous check is still open.
    async fn check(&self, database: &Database) {
        let checked_at = lock(&self.0).checked_at.clone();
        let rows = database.read(CHECK, &[(&checked_at, Type::TEXT)]).await;

        let mut state = lock(&self.0);
        if let Ok([row]) = rows.as_deref() {
            state.checked_at = row.get(0);
            state.has_old_snapshot = row.get(1);
        } else {
            // An administrator may have hidden the views. Bookmarks are right in either case.
            state.has_old_snapshot = true;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cq_24_bookmarks_are_made_anew_after_five_minutes() {
        let bookmarks = Bookmarks::new(0);
        let after = |seconds| bookmarks.created + Duration::from_secs(seconds);
        assert!(!bookmarks.are_outdated(0, after(299)));
        assert!(bookmarks.are_outdated(0, after(301)));
    }

    #[test]
    fn cq_21_an_idle_worker_checks_in_its_polls_and_a_busy_one_in_its_claims() {
        for free_slots in [1, 10, 50, 100, 1000] {
            let idle = SnapshotWatch::default();
            assert!(idle.count_call(free_slots), "the first call checks");
            let mut checks = 0;
            for _ in 0..100 {
                assert!(!idle.count_call(free_slots), "a claim of {free_slots} has waited");
                checks += usize::from(idle.count_call(0));
            }
            assert!(checks >= 2, "{checks} checks with {free_slots} free slots");

            let busy = SnapshotWatch::default();
            assert!((0..=100).filter(|_| busy.count_call(free_slots)).count() >= 2);
        }
    }
}
