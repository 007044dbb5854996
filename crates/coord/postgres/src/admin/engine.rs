//! The engine's calls for the dashboard and the commands.

use esker_coord_api::{
    ActivityByQueue, AdminEngine, BoxFuture, DeclinedJob, FoundJobs, HeldSnapshot, Inspection, JobCount,
    JobCounting, JobDetails, JobList, JobListing, JobQuery, JobScan, Name, Owners, Result, Tables,
};

use crate::{
    PostgresEngine,
    admin::{
        details,
        inspect::{self, Scope},
        listing, snapshots,
    },
    queues::settings,
    worker::maintenance,
};

impl AdminEngine for PostgresEngine {
    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>> {
        self.run(move |database| async move { inspect::inspect(&database, Scope::Everything).await })
    }

    fn outline(&self, counting: JobCounting) -> BoxFuture<'_, Result<Inspection>> {
        let counts_jobs = counting == JobCounting::Required;
        self.run(
            move |database| async move { inspect::inspect(&database, Scope::Outline { counts_jobs }).await },
        )
    }

    fn owners(&self) -> BoxFuture<'_, Result<Owners>> {
        self.run(move |database| async move { settings::owners(&database).await })
    }

    fn job_details(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<JobDetails>>> {
        self.run(move |database| async move { details::details(&database, &queue, id).await })
    }

    fn scan_jobs(&self, queue: Name, list: JobList) -> BoxFuture<'_, Result<JobScan>> {
        self.run(move |database| async move { details::scan(&database, &queue, list).await })
    }

    fn count_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<JobCount>>> {
        self.run(move |database| async move { details::count(&database, &queues).await })
    }

    fn declined_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<DeclinedJob>>> {
        self.run(move |database| async move { details::declined(&database, &queues).await })
    }

    fn list_jobs(&self, query: JobQuery) -> BoxFuture<'_, Result<JobListing>> {
        self.run(move |database| async move { listing::list(&database, &query).await })
    }

    fn search_jobs(&self, text: String, is_thorough: bool) -> BoxFuture<'_, Result<FoundJobs>> {
        self.run(move |database| async move { details::search(&database, &text, is_thorough).await })
    }

    fn recent_activity(&self, queues: Vec<Name>, minutes: i64) -> BoxFuture<'_, Result<ActivityByQueue>> {
        self.run(
            move |database| async move { maintenance::recent_activity(&database, &queues, minutes).await },
        )
    }

    fn oldest_snapshot(&self) -> BoxFuture<'_, Result<Option<HeldSnapshot>>> {
        self.run(move |database| async move { snapshots::oldest(&database).await })
    }

    fn tables(&self) -> Option<&dyn Tables> {
        Some(self)
    }
}
