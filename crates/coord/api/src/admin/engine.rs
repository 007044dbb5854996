//! The calls of an engine for the dashboard and the commands.

use crate::{
    BoxFuture, Inspection, JobListing, JobQuery, Name, Result,
    admin::{
        activity::ActivityByQueue,
        details::JobDetails,
        job_lists::{FoundJobs, JobCount, JobList, JobScan},
        old_snapshot::HeldSnapshot,
        tables::Tables,
    },
    queues::owners::Owners,
    worker::declined_job::DeclinedJob,
};

/// Whether the caller of [`AdminEngine::outline`] needs the queues' job counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobCounting {
    /// The engine counts the jobs.
    Required,
    /// The engine may leave the counts at 0.
    Optional,
}

/// The part of an [`Engine`](crate::Engine) for the dashboard and the commands.
pub trait AdminEngine: Send + Sync {
    /// Returns a summary of the store's contents (CI-01).
    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>>;

    /// Like [`inspect`](Self::inspect), but leaves out the streams and schedules, of which there can be millions (CI-22).
    fn outline(&self, counting: JobCounting) -> BoxFuture<'_, Result<Inspection>>;

    /// Returns all queue settings and the declared schedules, with the apps whose code declares them.
    fn owners(&self) -> BoxFuture<'_, Result<Owners>>;

    /// Looks up a live, dead or done job (CI-06).
    fn job_details(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<JobDetails>>>;

    /// Reads the start of a list, at a cost that does not grow with the number of jobs (CI-04).
    fn scan_jobs(&self, queue: Name, list: JobList) -> BoxFuture<'_, Result<JobScan>>;

    /// Counts what [`scan_jobs`](Self::scan_jobs) finds: for each queue in turn, in each list of
    /// [`JobList::ALL`] (CI-19).
    fn count_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<JobCount>>>;

    /// Returns the jobs that a worker may have declined (CI-21): for each queue, the first
    /// [`MAX_DECLINED`](crate::MAX_DECLINED) by id among the scheduled jobs that
    /// [`scan_jobs`](Self::scan_jobs) finds, if they are due within [`MAX_DECLINE_DELAY_S`](crate::MAX_DECLINE_DELAY_S) and
    /// their last error begins with [`DECLINED_PREFIX`](crate::DECLINED_PREFIX).
    fn declined_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<DeclinedJob>>>;

    /// Returns a page of the jobs that a query selects, and their counts (CI-29).
    fn list_jobs(&self, query: JobQuery) -> BoxFuture<'_, Result<JobListing>>;

    /// Finds the jobs of all queues that have a text as their id, or in their payload, their idempotency key, their error
    /// or that of a step. Unless it `is_thorough`,
    /// it reads only the job with that id and the newest live, dead and done jobs (CI-04).
    fn search_jobs(&self, text: String, is_thorough: bool) -> BoxFuture<'_, Result<FoundJobs>>;

    /// Reads the last `minutes` of these queues' activity, from 1 up to a day, in one statement (CI-17).
    fn recent_activity(&self, queues: Vec<Name>, minutes: i64) -> BoxFuture<'_, Result<ActivityByQueue>>;

    /// Returns the oldest snapshot that keeps the database from removing deleted rows (CI-20).
    fn oldest_snapshot(&self) -> BoxFuture<'_, Result<Option<HeldSnapshot>>>;

    /// Returns access to the store's raw rows, for a copy to another engine (CX-15). It is `None` in memory.
    fn tables(&self) -> Option<&dyn Tables>;
}
