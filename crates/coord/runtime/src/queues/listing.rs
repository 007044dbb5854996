//! Lists a queue's jobs (CI-03).

use crate::{DeadPage, Job, JobPage, Phase, Queue, Result};

impl Queue {
    /// Returns a page of jobs, ordered by id (CI-03). Like an inspection, it may read through all live jobs.
    pub async fn jobs(&self, page: JobPage) -> Result<Vec<Job>> {
        let JobPage {
            phase, after, limit, ..
        } = page;
        // `dead_jobs` also returns the empty page for a limit that is not positive.
        if limit <= 0 || phase == Some(Phase::Dead) {
            return self.dead_jobs(DeadPage { after, limit }).await;
        }
        self.engine.live_jobs(self.name.clone(), page).await
    }
}
