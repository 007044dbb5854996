//! The engine's calls for the dashboard and the commands.

use esker_coord_api::{
    ActivityByQueue, AdminEngine, BoxFuture, DeclinedJob, FoundJobs, HeldSnapshot, Inspection, JobCount,
    JobCounting, JobDetails, JobList, JobListing, JobQuery, JobScan, Name, Owners, Result, Tables,
};

use crate::{
    SqliteEngine,
    admin::{details, inspect, listing},
    queues::settings,
    worker::maintenance,
};

impl AdminEngine for SqliteEngine {
    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>> {
        Box::pin(async move {
            let inspect = self.read_at(|snapshot, now| inspect::inspect(snapshot.connection(), now));
            Ok(Inspection {
                size_bytes: Some(self.database.disk_bytes()),
                ..inspect.await?
            })
        })
    }

    fn outline(&self, counting: JobCounting) -> BoxFuture<'_, Result<Inspection>> {
        self.read_at(move |snapshot, now| inspect::outline(snapshot.connection(), counting, now))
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

    fn list_jobs(&self, query: JobQuery) -> BoxFuture<'_, Result<JobListing>> {
        self.read_at(move |snapshot, now| listing::list(snapshot.connection(), &query, now))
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

    fn tables(&self) -> Option<&dyn Tables> {
        Some(self)
    }
}
