//! The engine's internal calls for the dashboard and the commands.
//!
//! An *inspection* is a summary of the whole store, and an *outline* is one without the streams. The *owners* of a
//! setting or a schedule are the apps that have declared it.
//! A *declined* job is one that a worker could not run and has left to other workers.
//!
//! `self.run` runs an operation with the database handle, and lets it finish even if the caller drops the future.

use esker_coord_api::{
    BoxFuture, Inspection, Name, Result,
    internal::{
        ActivityByQueue, AdminEngine, DeclinedJob, FoundJobs, HeldSnapshot, JobCount, JobDetails, JobList,
        JobScan, Owners, SliceEngine, Tables,
    },
};

use crate::{
    PostgresEngine,
    admin::{details, inspect, snapshots},
    queues::settings,
    worker::maintenance,
};

impl AdminEngine for PostgresEngine {
    fn outline(&self, counts_jobs: bool) -> BoxFuture<'_, Result<Inspection>> {
        // The 0 is the number of streams to read.
        self.run(move |database| async move { inspect::inspect(&database, counts_jobs, 0).await })
    }

    fn owners(&self) -> BoxFuture<'_, Result<Owners>> {
        self.run(move |database| async move { settings::owners(&database).await })
    }

    fn job_details(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<JobDetails>>> {
        self.run(move |database| async move { details::details(&database, &queue, id).await })
    }

    /// Reads the start of one of a queue's lists, such as that of its dead jobs.
    fn scan_jobs(&self, queue: Name, list: JobList) -> BoxFuture<'_, Result<JobScan>> {
        self.run(move |database| async move { details::scan(&database, &queue, list).await })
    }

    fn count_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<JobCount>>> {
        self.run(move |database| async move { details::count(&database, &queues).await })
    }

    fn declined_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<DeclinedJob>>> {
        self.run(move |database| async move { details::declined(&database, &queues).await })
    }

    /// Finds the jobs that have `text` as their id, key or tenant, or in their payload or error. With `is_thorough` it
    /// searches all jobs, and otherwise only the newest ones and the one with that id.
    fn search_jobs(&self, text: String, is_thorough: bool) -> BoxFuture<'_, Result<FoundJobs>> {
        self.run(move |database| async move { details::search(&database, &text, is_thorough).await })
    }

    fn recent_activity(&self, queues: Vec<Name>, minutes: i64) -> BoxFuture<'_, Result<ActivityByQueue>> {
        self.run(
            move |database| async move { maintenance::recent_activity(&database, &queues, minutes).await },
        )
    }

    /// Describes the oldest snapshot that keeps the server from vacuuming deleted rows: who holds it, such as a session
    /// with a long transaction or a replication slot, and how to release it.
    fn oldest_snapshot(&self) -> BoxFuture<'_, Result<Option<HeldSnapshot>>> {
        self.run(move |database| async move { snapshots::oldest(&database).await })
    }

    /// Returns this engine as a `SliceEngine`, which runs an operation on many jobs as a series of short transactions,
    /// its *slices*. An engine without that ability returns `None`.
    fn slices(&self) -> Option<&dyn SliceEngine> {
        Some(self)
    }

    /// Returns this engine as `Tables`: raw access to its rows, with which a store is copied to or from another engine.
    /// An engine without that access returns `None`.
    fn tables(&self) -> Option<&dyn Tables> {
        Some(self)
    }
}
