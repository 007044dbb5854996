//! Stores new jobs, and deduplicates them by their idempotency keys and unique keys (CJ-12, CJ-32).
//!
//! Deciding ([`Jobs::placement`]) and storing ([`Jobs::put`]) are separate, because a transaction stores only at its commit.

use esker_coord_api::{CheckedJob, JobState, Name, Repeat};

use super::{Jobs, Row, Turn};

/// The result of deduplicating a new job by its unique key.
pub(crate) enum Placement {
    /// The new job is stored, in place of the job that it replaces, if any.
    New { replaced: Option<i64> },
    /// The job `holder` keeps the key, and the new job is dropped.
    Taken {
        holder: i64,
        postponement: Option<Postponement>,
    },
}

/// The new times of a job that a repeat postpones.
pub(crate) struct Postponement {
    run_at: i64,
    expires_at: Option<i64>,
}

impl Jobs {
    /// A new id. Ids are never used twice.
    pub(crate) fn next_id(&mut self) -> i64 {
        self.last_id += 1;
        self.removals.note_drawn(self.last_id);
        self.last_id
    }

    pub(crate) fn insert(&mut self, mut row: Row) {
        self.queues.insert(row.job.queue.clone());
        self.keyed_queues
            .extend(row.needs_place().then(|| row.job.queue.clone()));
        row.in_journal = self.journals.contains(&row.job.queue);
        self.idempotency_keys.remember(&row);
        self.removals.forget(row.job.id);
        self.rows.insert(row.job.id, row);
    }

    /// Stores a job, unless it repeats an idempotency key or yields to the holder of its unique key (CJ-12). Returns
    /// the id of the job that remains.
    pub(crate) fn enqueue(&mut self, queue: &Name, job: CheckedJob, now: i64) -> i64 {
        let job = self.with_declared(queue, job);
        if let Some(first) = self.idempotency_keys.first_job(queue, &job, now) {
            return first;
        }

        let placement = self.placement(queue, &job, now);
        let id = match placement {
            Placement::New { .. } => self.next_id(),
            Placement::Taken { holder, .. } => holder,
        };
        self.put(&placement, Row::new(id, queue.clone(), job, now));
        id
    }

    /// Gives a new job the options that are declared for its queue (CQ-27).
    pub(crate) fn with_declared(&self, queue: &Name, job: CheckedJob) -> CheckedJob {
        match self
            .owners
            .get(queue)
            .and_then(|owners| owners.job_options.as_ref())
        {
            Some(declared) => job.with_declared(queue, declared),
            None => job,
        }
    }

    /// Decides whether a new job is stored, or yields to the job that has its unique key.
    pub(crate) fn placement(&self, queue: &Name, job: &CheckedJob, now: i64) -> Placement {
        let Some((key, _)) = job.keys.unique() else {
            return Placement::New { replaced: None };
        };
        let Some(other) = self
            .unique_key_holder(queue, key)
            .filter(|other| !other.is_about_to_die(now))
        else {
            return Placement::New { replaced: None };
        };

        // Only a job that has not begun can be replaced or postponed.
        let waits = other.job.state == JobState::Pending && !other.has_begun;
        let holder = other.job.id;
        match job.keys.on_repeat {
            Repeat::Replace if waits => Placement::New {
                replaced: Some(holder),
            },
            Repeat::Postpone if waits => Placement::Taken {
                holder,
                postponement: Some(Postponement {
                    run_at: job.run_at(now),
                    expires_at: job.expires_at(now),
                }),
            },
            _ => Placement::Taken {
                holder,
                postponement: None,
            },
        }
    }

    pub(super) fn unique_key_holder(&self, queue: &Name, key: &str) -> Option<&Row> {
        self.rows.values().find(|row| {
            row.job.queue == *queue
                && row.job.state != JobState::Dead
                && row.unique.as_ref().is_some_and(|unique| unique.key == key)
        })
    }

    /// Takes a unique key from the job that has it.
    pub(super) fn free_key(&mut self, queue: &Name, key: &str) {
        let holder = self.unique_key_holder(queue, key).map(|row| row.job.id);
        if let Some(row) = holder.and_then(|id| self.rows.get_mut(&id)) {
            row.former_unique = row.unique.take();
        }
    }

    /// Changes the stored jobs as the placement of a new one says.
    pub(crate) fn put(&mut self, placement: &Placement, new: Row) {
        match placement {
            Placement::New { replaced } => {
                self.cancelled.extend(replaced);
                if let Some(id) = replaced {
                    self.removals.note_cancelled(*id);
                }
                let old = replaced.and_then(|id| self.rows.remove(&id));
                self.replaced.extend(
                    old.filter(|row| row.in_journal)
                        .map(|row| (row.job.id, row.journaled_state())),
                );

                // A job that is about to die may still have the key.
                if let Some(unique) = &new.unique {
                    self.free_key(&new.job.queue, &unique.key);
                }
                self.insert(new);
            }
            Placement::Taken { holder, postponement } => {
                if let (Some(Postponement { run_at, expires_at }), Some(row)) =
                    (postponement, self.rows.get_mut(holder))
                {
                    row.job.run_at = *run_at;
                    row.job.expires_at = *expires_at;
                    row.turn = Turn::NotGiven;
                }
            }
        }
    }
}
