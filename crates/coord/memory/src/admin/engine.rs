//! The engine's calls for the dashboard and the commands.

use esker_coord_api::{
    ActivityByQueue, AdminEngine, BoxFuture, DeclinedJob, FoundJobs, HeldSnapshot, Inspection, JobCount,
    JobCounting, JobDetails, JobList, JobListing, JobQuery, JobScan, Name, Owners, Result, Tables,
};

use crate::{MemoryEngine, admin::inspect::inspect};

impl AdminEngine for MemoryEngine {
    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>> {
        self.view(inspect)
    }

    fn outline(&self, _counting: JobCounting) -> BoxFuture<'_, Result<Inspection>> {
        self.view(|state, now| Inspection {
            streams: Vec::new(),
            schedules: Vec::new(),
            ..inspect(state, now)
        })
    }

    fn owners(&self) -> BoxFuture<'_, Result<Owners>> {
        self.view(|state, _| {
            let mut all = Owners::default();
            for (queue, owners) in &state.jobs.owners {
                all.queues.insert(
                    queue.to_string(),
                    (state.jobs.gate(queue).settings, owners.clone()),
                );
            }
            for scheduled in state.schedules.all().filter(|scheduled| scheduled.is_declared()) {
                all.schedules.insert(
                    scheduled.schedule.name.to_string(),
                    scheduled.schedule.options.clone(),
                );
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

    fn list_jobs(&self, query: JobQuery) -> BoxFuture<'_, Result<JobListing>> {
        self.view(|state, now| state.jobs.list(&query, now))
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

    fn tables(&self) -> Option<&dyn Tables> {
        None
    }
}
