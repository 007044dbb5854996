//! The engine's internal calls for the dashboard and the commands.
//!
//! `read_at` runs a closure on a snapshot, and passes it the current time. The traits document each method.
//!
//! An *outline* is an overview of the store that may omit its streams. *Owners* are the apps whose code declares a
//! queue's settings or a schedule. A *declined* job is one that a worker has put back instead of running it.

use esker_coord_api::{
    BoxFuture, Inspection, Name, Result,
    internal::{
        ActivityByQueue, AdminEngine, DeclinedJob, FoundJobs, HeldSnapshot, JobCount, JobDetails, JobList,
        JobScan, Owners, SliceEngine, Tables,
    },
};

use crate::{
    SqliteEngine,
    admin::{details, inspect},
    queues::settings,
    worker::maintenance,
};

impl AdminEngine for SqliteEngine {
    fn outline(&self, counts_jobs: bool) -> BoxFuture<'_, Result<Inspection>> {
        self.read_at(move |snapshot, now| inspect::outline(snapshot.connection(), counts_jobs, now))
    }

    fn owners(&self) -> BoxFuture<'_, Result<Owners>> {
        self.read_at(|snapshot, _| settings::owners(snapshot.connection()))
    }

    fn job_details(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<JobDetails>>> {
        self.read_at(move |snapshot, now| details::details(snapshot.connection(), &queue, id, now))
    }

    fn scan_jobs(&self, queue: Name, list: JobList) -> BoxFuture<'_, Result<JobScan>> {
        self.read_at(move |snapshot, now| details::scan(snapshot.connection(), &queue, list, now))
    }

    fn count_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<JobCount>>> {
        self.read_at(move |snapshot, now| details::count(snapshot.connection(), &queues, now))
    }

    fn declined_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<DeclinedJob>>> {
        self.read_at(move |snapshot, now| details::declined(snapshot.connection(), &queues, now))
    }

    fn search_jobs(&self, text: String, is_thorough: bool) -> BoxFuture<'_, Result<FoundJobs>> {
        self.read_at(move |snapshot, _| details::search(snapshot.connection(), &text, is_thorough))
    }

    fn recent_activity(&self, queues: Vec<Name>, minutes: i64) -> BoxFuture<'_, Result<ActivityByQueue>> {
        self.read_at(move |snapshot, now| {
            maintenance::recent_activity(snapshot.connection(), &queues, minutes, now)
        })
    }

    fn oldest_snapshot(&self) -> BoxFuture<'_, Result<Option<HeldSnapshot>>> {
        // This asks for a snapshot that keeps deleted rows from being vacuumed, which the SQLite engine does not
        // report.
        Box::pin(async { Ok(None) })
    }

    fn slices(&self) -> Option<&dyn SliceEngine> {
        // Bulk operations in bounded parts: see `slices.rs`.
        Some(self)
    }

    fn tables(&self) -> Option<&dyn Tables> {
        // Raw rows, for copying a store: see `tables.rs`.
        Some(self)
    }
}
