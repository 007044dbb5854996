//! A queue's jobs by state, as the dashboard lists, counts and searches them (CI-04). The limits bound the cost of a page.

use crate::Phase;

/// The most jobs that are read from a database table to list them (`JobScan`), or for a search that is not thorough.
pub const MAX_SCANNED: usize = 10_000;

/// The most jobs that a search returns from each database table.
pub const MAX_FOUND: usize = 50;

/// A state by which jobs are listed and counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobList {
    /// The live or dead jobs in a phase.
    In(Phase),
    /// The done jobs that the queue keeps.
    Done,
}

impl From<Phase> for JobList {
    fn from(phase: Phase) -> Self {
        Self::In(phase)
    }
}

impl JobList {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::In(Phase::Ready),
        Self::In(Phase::Scheduled),
        Self::In(Phase::Running),
        Self::In(Phase::Dead),
        Self::Done,
    ];

    /// Its name, in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::In(phase) => phase.as_str(),
            Self::Done => "done",
        }
    }

    /// The list with a [name](Self::as_str).
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|list| list.as_str() == name)
    }
}

/// The ids in a `JobList`. An engine reads at most [`MAX_SCANNED`] jobs for it, so a long list is incomplete.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobScan {
    /// The ids. Done jobs come newest first, and others in no order.
    pub ids: Vec<i64>,
    /// The age of the oldest job, if this is the list of ready ones.
    pub oldest_ready_s: Option<i64>,
    /// True if the list may be longer.
    pub is_cut: bool,
}

/// A [`JobScan`] with the number of its jobs instead of their ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobCount {
    /// The number of jobs.
    pub jobs: u64,
    /// The age of the oldest job, if this is the list of ready ones.
    pub oldest_ready_s: Option<i64>,
    /// True if the list may be longer.
    pub is_cut: bool,
}

impl JobScan {
    /// Counts the jobs.
    pub fn count(&self) -> JobCount {
        JobCount {
            jobs: self.ids.len() as u64,
            oldest_ready_s: self.oldest_ready_s,
            is_cut: self.is_cut,
        }
    }

    /// Builds a list from the ids and start times that an engine has read. An engine may mix ready and scheduled
    /// jobs, so this drops those of the other list.
    pub fn of(list: JobList, entries: impl IntoIterator<Item = (i64, i64)>, now: i64) -> Self {
        let mut scan = Self::default();
        for (read, (id, run_at)) in entries.into_iter().enumerate() {
            if read == MAX_SCANNED {
                scan.is_cut = true;
                break;
            }
            match list {
                JobList::In(Phase::Ready) if run_at > now => continue,
                JobList::In(Phase::Scheduled) if run_at <= now => continue,
                JobList::In(Phase::Ready) => {
                    scan.oldest_ready_s = scan.oldest_ready_s.max(Some(now.saturating_sub(run_at)));
                }
                _ => {}
            }
            scan.ids.push(id);
        }
        scan
    }

    /// Returns the ids that follow the id `after`, or all ids if that is 0. Done jobs keep their order, and the result
    /// is empty if `after` is not among them. Other lists are sorted by id.
    pub fn after(&self, list: JobList, after: i64) -> Vec<i64> {
        let mut ids = self.ids.clone();
        if list != JobList::Done {
            ids.retain(|id| *id > after);
            ids.sort_unstable();
        } else if after != 0 {
            ids.drain(
                ..ids
                    .iter()
                    .position(|id| *id == after)
                    .map_or(ids.len(), |last| last + 1),
            );
        }
        ids
    }
}

/// The result of a search in payloads and errors.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FoundJobs {
    /// The queue and the id of each job.
    pub jobs: Vec<(String, i64)>,
    /// True if older jobs were left out.
    pub is_cut: bool,
}
