//! The engine's internal calls for the dashboard and the commands.
//!
//! An *inspection* is a summary of the whole store, and an *outline* is one without the streams. The *owners* of a
//! setting or a schedule are the apps that have declared it.
//! A *declined* job is one that a worker could not run and has left to other workers.
//!
//! `self.view` runs a closure on the store's state, with the current time in unix seconds.

use esker_coord_api::{
    BoxFuture, Inspection, Name, Result,
    internal::{
        ActivityByQueue, AdminEngine, DeclinedJob, FoundJobs, HeldSnapshot, JobCount, JobDetails, JobList,
        JobScan, Owners, SliceEngine, Tables,
    },
};

use crate::{MemoryEngine, admin::inspect::inspect};

impl AdminEngine for MemoryEngine {
    fn outline(&self, _counts_jobs: bool) -> BoxFuture<'_, Result<Inspection>> {
        self.view(|state, now| Inspection {
            streams: Vec::new(),
            ..inspect(state, now)
        })
    }

    fn owners(&self) -> BoxFuture<'_, Result<Owners>> {
        self.view(|state, _| {
            let mut all = Owners::default();
            for (queue, owners) in &state.jobs.owners {
                // A queue's gate is the limiter of its claims, and holds its settings.
                all.queues.insert(
                    queue.to_string(),
                    (state.jobs.gate(queue).settings, owners.clone()),
                );
            }
            for scheduled in state.schedules.all() {
                all.schedules
                    .insert(scheduled.schedule.name.to_string(), scheduled.extras.clone());
            }
            all
        })
    }

    fn job_details(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<JobDetails>>> {
        self.view(|state, now| state.jobs.details(&queue, id, now))
    }

    fn scan_jobs(&self, queue: Name, list: JobList) -> BoxFuture<'_, Result<JobScan>> {
        self.view(|state, now| state.jobs.scan(&queue, list, now))
    }

    fn count_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<JobCount>>> {
        self.view(|state, now| {
            let count_lists = |queue| JobList::ALL.map(|list| state.jobs.scan(queue, list, now).count());
            queues.iter().flat_map(count_lists).collect()
        })
    }

    fn declined_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<DeclinedJob>>> {
        self.view(|state, now| {
            let of_queue = |queue| state.jobs.declined(queue, now);
            queues.iter().flat_map(of_queue).collect()
        })
    }

    fn search_jobs(&self, text: String, _is_thorough: bool) -> BoxFuture<'_, Result<FoundJobs>> {
        self.view(|state, _| state.jobs.search(&text))
    }

    fn recent_activity(&self, queues: Vec<Name>, minutes: i64) -> BoxFuture<'_, Result<ActivityByQueue>> {
        self.view(|state, now| state.jobs.recent_activity(&queues, minutes, now))
    }

    fn oldest_snapshot(&self) -> BoxFuture<'_, Result<Option<HeldSnapshot>>> {
        // Only PostgreSQL has snapshots that can block its vacuum.
        Box::pin(async { Ok(None) })
    }

    /// Returns the calls that split a bulk operation into short transactions.
    fn slices(&self) -> Option<&dyn SliceEngine> {
        Some(self)
    }

    // This engine does not offer the row-by-row access with which stores are copied.
    fn tables(&self) -> Option<&dyn Tables> {
        None
    }
}
