//! Lists and counts jobs (CI-03, CI-29).

use crate::{DeadPage, Job, JobListing, JobPage, JobQuery, Name, Phase, Queue, Result, Store};

impl Store {
    /// Returns a page of the jobs of all queues that a query selects, and their counts (CI-29).
    ///
    /// ```
    /// # use esker_coord_runtime::{JobQuery, Result, Store};
    /// # async fn run(store: Store) -> Result<()> {
    /// let found = store.jobs(JobQuery::default().tenant("acme").limit(20)).await?;
    /// println!("{} are running", found.counts.running);
    /// for job in &found.jobs {
    ///     println!("{} of {} is {}", job.id, job.queue, job.state.as_str());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn jobs(&self, query: JobQuery) -> Result<JobListing> {
        for key in [&query.tenant, &query.key].into_iter().flatten() {
            Name::check_key(key)?;
        }
        self.engine.list_jobs(query).await
    }
}

impl Queue {
    /// Returns a page of jobs, ordered by id (CI-03). [`Store::jobs`] has more filters, and counts.
    pub async fn jobs(&self, page: JobPage) -> Result<Vec<Job>> {
        let query = JobQuery::default().queue(self).oldest_first().uncounted();
        let query = query.after(page.after).limit(page.limit);
        let live = [Phase::Ready, Phase::Scheduled, Phase::Running];
        let phases = page.phase.as_ref().map_or(&live[..], std::slice::from_ref);

        let query = phases.iter().fold(query, |query, phase| query.state(*phase));
        let found = self.engine.list_jobs(query).await?;
        Ok(found.jobs.into_iter().map(|listed| listed.job).collect())
    }

    /// Returns a page of dead jobs, ordered by id (CI-02).
    pub async fn dead_jobs(&self, page: DeadPage) -> Result<Vec<Job>> {
        let dead = JobPage::default().phase(Phase::Dead);
        self.jobs(dead.after(page.after).limit(page.limit)).await
    }
}

impl AsRef<Name> for Queue {
    fn as_ref(&self) -> &Name {
        &self.name
    }
}
