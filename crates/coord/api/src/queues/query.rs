//! Lists and counts of jobs across queues (CI-29).

use std::ops::{Deref, RangeInclusive};

use serde::Serialize;

use crate::{Budget, Job, JobList, MAX_SCANNED, Name, Phase, clamp_limit};

/// Selects jobs for `Store::jobs`. The default is the newest 100 of all queues and states.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct JobQuery {
    #[doc(hidden)]
    pub tenant: Option<String>,
    #[doc(hidden)]
    pub key: Option<String>,
    #[doc(hidden)]
    pub queue: Option<Name>,
    /// Empty for all states.
    states: Vec<JobList>,
    after: Option<i64>,
    limit: usize,
    #[doc(hidden)]
    pub is_oldest_first: bool,
    #[doc(hidden)]
    pub is_counted: bool,
}

impl Default for JobQuery {
    fn default() -> Self {
        Self {
            tenant: None,
            key: None,
            queue: None,
            states: Vec::new(),
            after: None,
            limit: 100,
            is_oldest_first: false,
            is_counted: true,
        }
    }
}

impl JobQuery {
    /// Selects only the jobs of a tenant.
    pub fn tenant(mut self, tenant: &str) -> Self {
        self.tenant = Some(tenant.to_owned());
        self
    }

    /// Selects only the jobs with this serial key or unique key.
    pub fn key(mut self, key: &str) -> Self {
        self.key = Some(key.to_owned());
        self
    }

    /// Selects only the jobs of one queue or task.
    pub fn queue(mut self, queue: impl AsRef<Name>) -> Self {
        self.queue = Some(queue.as_ref().clone());
        self
    }

    /// Selects only the jobs in a [`Phase`], or the [done](JobList::Done) ones that are kept. Further calls add states.
    pub fn state(mut self, state: impl Into<JobList>) -> Self {
        self.states.push(state.into());
        self
    }

    /// Continues after the job with this id, which is the [`next`](JobListing::next) of the previous page.
    pub fn after(mut self, id: impl Into<Option<i64>>) -> Self {
        self.after = id.into();
        self
    }

    /// Lists the jobs by ascending id.
    pub fn oldest_first(mut self) -> Self {
        self.is_oldest_first = true;
        self
    }

    /// Lists at most this many jobs. With 0, the query only counts.
    pub fn limit(mut self, limit: i64) -> Self {
        self.limit = clamp_limit(limit);
        self
    }

    /// Leaves the counts at 0, which saves reading the jobs beyond the page.
    pub fn uncounted(mut self) -> Self {
        self.is_counted = false;
        self
    }
}

/// One of the three tables of jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobTable {
    /// The ready, scheduled and running jobs.
    Live,
    /// The dead jobs.
    Dead,
    /// The done jobs that are kept.
    Done,
}

impl JobTable {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Live, Self::Dead, Self::Done];

    /// The table that has the jobs in a state.
    pub fn of(state: JobList) -> Self {
        match state {
            JobList::In(Phase::Dead) => Self::Dead,
            JobList::In(_) => Self::Live,
            JobList::Done => Self::Done,
        }
    }
}

/// What engines need to answer a query.
#[doc(hidden)]
impl JobQuery {
    /// The selected states among those of a table.
    pub fn states_in(&self, table: JobTable) -> Vec<JobList> {
        let is_selected = |state: &JobList| self.states.is_empty() || self.states.contains(state);
        let states = JobList::ALL.into_iter().filter(is_selected);
        states.filter(|state| JobTable::of(*state) == table).collect()
    }

    /// The ids that the page can have.
    pub fn ids(&self) -> RangeInclusive<i64> {
        match self.after {
            None => i64::MIN..=i64::MAX,
            Some(after) if self.is_oldest_first => after.saturating_add(1)..=i64::MAX,
            Some(after) => i64::MIN..=after.saturating_sub(1),
        }
    }

    /// The number of jobs to look for. The one beyond the page shows that another page follows.
    pub fn wanted(&self) -> usize {
        self.limit.saturating_add(usize::from(self.limit > 0))
    }

    /// Says whether to collect a table's ids from the indexes of queues first, and up to which number.
    ///
    /// Jobs without a tenant or a key pay for no index by id. A short list therefore comes from the indexes of its
    /// queues. A long one is picked from the whole table, of which it is a fair share.
    pub fn short_list(&self, table: JobTable) -> Option<usize> {
        let is_filtered = match table {
            JobTable::Live => self.queue.is_some() || self.states_in(table).len() < 3,
            JobTable::Dead => false,
            JobTable::Done => self.queue.is_some(),
        };
        let most = if self.is_counted {
            MAX_SCANNED
        } else {
            MAX_SCANNED / 10
        };
        (is_filtered && self.tenant.is_none() && self.key.is_none()).then_some(most)
    }

    /// Puts the jobs that were found in all tables in the order of the page.
    pub fn sort<T>(&self, found: &mut [T], id: impl Fn(&T) -> i64) {
        found.sort_unstable_by_key(id);
        if !self.is_oldest_first {
            found.reverse();
        }
    }

    /// Builds the page from sorted jobs, of which it loads only those that fit (CX-05).
    pub fn page<T, E>(
        &self,
        found: Vec<T>,
        load: impl FnMut(T) -> Result<ListedJob, E>,
        counts: JobCounts,
    ) -> Result<JobListing, E> {
        let total = found.len();
        let bytes = |job: &Result<ListedJob, E>| job.as_ref().map_or(0, |job| job.payload.as_bytes().len());
        let jobs: Vec<_> = Budget::new(self.limit)
            .take(found.into_iter().map(load), bytes)
            .collect::<Result<_, _>>()?;
        let next = jobs.last().filter(|_| jobs.len() < total).map(|last| last.id);
        Ok(JobListing { jobs, counts, next })
    }
}

/// The answer to a [`JobQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct JobListing {
    /// One page of the jobs. It is shorter than the limit if their payloads are large.
    pub jobs: Vec<ListedJob>,
    /// The numbers of the selected jobs on all pages.
    pub counts: JobCounts,
    /// The argument of [`JobQuery::after`] for the next page, or `None` on the last.
    pub next: Option<i64>,
}

/// A job in a [`JobListing`]. It also has the fields of a [`Job`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedJob {
    #[doc(hidden)]
    pub job: Job,
    /// Whether it is ready, scheduled, running, dead or done.
    pub state: JobList,
    /// When it was done.
    pub done_at: Option<i64>,
    /// Its latest report, as JSON.
    pub progress: Option<String>,
}

impl Deref for ListedJob {
    type Target = Job;

    fn deref(&self) -> &Job {
        &self.job
    }
}

/// The numbers of jobs in each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[non_exhaustive]
pub struct JobCounts {
    /// Jobs whose start has come, also those that wait for a key or a limit.
    pub ready: u64,
    /// Jobs with a later start.
    pub scheduled: u64,
    /// Claimed jobs.
    pub running: u64,
    /// Dead jobs.
    pub dead: u64,
    /// Done jobs that are kept.
    pub done: u64,
    /// True if there may be more. Counting stops at the oldest 10,000 live jobs, and at as many dead and done ones.
    pub is_cut: bool,
}

impl JobCounts {
    /// Adds jobs that an engine has counted.
    #[doc(hidden)]
    pub fn add(&mut self, state: JobList, jobs: u64) {
        *match state {
            JobList::In(Phase::Ready) => &mut self.ready,
            JobList::In(Phase::Scheduled) => &mut self.scheduled,
            JobList::In(Phase::Running) => &mut self.running,
            JobList::In(Phase::Dead) => &mut self.dead,
            JobList::Done => &mut self.done,
        } += jobs;
        let live = self.ready + self.scheduled + self.running;
        self.is_cut = live.max(self.dead).max(self.done) >= MAX_SCANNED as u64;
    }
}
