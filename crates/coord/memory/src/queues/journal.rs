//! The changes of jobs that go into their queues' journals (CJ-15).
//!
//! No operation writes to a journal itself. The engine takes a snapshot of the journaled jobs before each operation, and afterwards
//! derives the changes from the difference.

use std::{collections::BTreeMap, mem::take};

use esker_coord_api::{ChangedTo, Claim, Job, JobChange, JobState, Name};

use super::{Jobs, Row};

/// The fields of a job from which its entries in the journal are derived.
#[derive(Clone, PartialEq)]
pub(crate) struct JournaledState {
    queue: Name,
    state: JobState,
    /// The number that identifies the job's latest claim. It reveals that a job was claimed again, even though its
    /// state is `Processing` in both snapshots.
    token: i64,
    attempts: i64,
    error: Option<String>,
}

impl Jobs {
    /// Turns the queue's journal on or off for new jobs.
    pub(crate) fn keep_journal(&mut self, queue: Name, keep: bool) {
        if keep {
            self.journals.insert(queue);
        } else {
            self.journals.remove(&queue);
        }
    }

    /// The claimed job, if its changes are journaled. The caller must have checked that the claim is still valid.
    pub(crate) fn in_journal(&self, claim: &Claim) -> Option<&Job> {
        let row = self.rows.get(&claim.id).filter(|row| row.in_journal)?;
        Some(&row.job)
    }

    /// The state of each job that is in a journal, by its id.
    pub(crate) fn journal_snapshot(&self) -> BTreeMap<i64, JournaledState> {
        let rows = self.rows.iter().filter(|(_, row)| row.in_journal);
        rows.map(|(id, row)| (*id, row.journaled_state())).collect()
    }

    /// The changes since a [snapshot](Self::journal_snapshot), each with its queue. It empties `self.cancelled` and
    /// `self.replaced`, so call it once for each operation.
    pub(crate) fn changes_since(&mut self, before: &BTreeMap<i64, JournaledState>) -> Vec<(Name, JobChange)> {
        let after = self.journal_snapshot();
        // Operations list the jobs that they cancel, because the snapshots cannot tell those from done jobs. A job is
        // *replaced* by a new job with the same unique key. It is then in both lists.
        let cancelled = take(&mut self.cancelled);
        let replaced = take(&mut self.replaced);

        let mut changes = Vec::new();
        let mut add = |id: i64, journaled: &JournaledState, state| {
            let worker = self.rows.get(&id).and_then(|row| row.job.worker.as_ref());
            let change = JobChange {
                job: id,
                state,
                attempts: journaled.attempts,
                worker: worker.map(ToString::to_string),
                error: journaled.error.clone(),
                report: None,
            };
            changes.push((journaled.queue.clone(), change));
        };

        // The jobs that are gone. A dead job that was purged has had its last entry already.
        for (id, old) in before {
            if !after.contains_key(id) && old.state != JobState::Dead {
                let state = if cancelled.contains(id) {
                    ChangedTo::Cancelled
                } else {
                    ChangedTo::Done
                };
                add(*id, old, state);
            }
        }

        // The jobs that one operation has both enqueued and replaced are in neither snapshot.
        for (id, journaled) in replaced.iter().filter(|(id, _)| !before.contains_key(id)) {
            add(*id, journaled, ChangedTo::Pending);
            add(*id, journaled, ChangedTo::Cancelled);
        }

        // The jobs that are new, or have a new state or claim. A change of `attempts` alone gets no entry: saving a
        // step's result can reset that count while the job keeps running.
        for (id, new) in &after {
            let is_unchanged = before
                .get(id)
                .is_some_and(|old| old.state == new.state && old.token == new.token);
            if !is_unchanged {
                let state = match new.state {
                    JobState::Pending => ChangedTo::Pending,
                    JobState::Processing => ChangedTo::Processing,
                    JobState::Dead => ChangedTo::Dead,
                };
                add(*id, new, state);
            }
        }
        changes
    }
}

impl Row {
    pub(super) fn journaled_state(&self) -> JournaledState {
        JournaledState {
            queue: self.job.queue.clone(),
            state: self.job.state,
            token: self.token,
            attempts: self.job.attempts,
            error: self.job.last_error.clone(),
        }
    }
}
