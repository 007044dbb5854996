//! The jobs of all queues, and the state that the engine keeps with each.
//!
//! This engine is the model for the others, so it keeps no indexes and derives what it needs by scanning all rows. A job's
//! changes of state are in `enqueue.rs`, `claims.rs`, `claim_ends.rs` and `dead.rs`. `places.rs` decides which jobs may start under
//! their serial keys and tenants, and `polls.rs` when a queue has work. `journal.rs` finds the changes for the journals, and
//! `maintenance.rs` has retention and what operators see.
//!
//! Invariants:
//! - Live and dead jobs are in `rows`. A done job is deleted, or moves to `done` if its queue keeps it.
//! - At most one live job of a queue has a given unique key (CJ-12).
//! - While an open transaction has locked a row, no worker claims it, and it is not marked as dead.

mod claim_ends;
mod claims;
pub(crate) mod dead;
mod ended;
mod engine;
pub(crate) mod enqueue;
mod idempotency;
mod journal;
mod listing;
mod maintenance;
mod places;
mod polls;

use std::collections::{BTreeMap, BTreeSet};

use esker_coord_api::{
    Activity, CLOCK_TOLERANCE, CheckedJob, Claim, Crash, Gate, ItemSize, Job, JobExtras, JobState, Name,
    SettingOwners, is_claim_expired,
};

use self::journal::JournaledState;
use crate::workflows::steps::Steps;

/// The jobs of all queues, with their steps and the queues' settings.
#[derive(Clone, Default)]
pub(crate) struct Jobs {
    last_id: i64,
    rows: BTreeMap<i64, Row>,
    /// The done jobs that their queues keep.
    done: BTreeMap<i64, DoneJob>,
    /// The counts of runs that workers have reported, by queue and minute.
    activity: BTreeMap<(Name, i64), Activity>,
    /// All queues that have or had jobs.
    queues: BTreeSet<Name>,
    /// The queues that have or had jobs with a serial key or a tenant.
    pub(crate) keyed_queues: BTreeSet<Name>,
    /// The queues whose new jobs are in a journal.
    journals: BTreeSet<Name>,
    /// The jobs that were cancelled since the journals were written.
    pub(crate) cancelled: Vec<i64>,
    /// The journaled jobs that a new job with the same unique key has replaced. A job that was enqueued and replaced
    /// in one commit is known to the journal only from this list.
    replaced: Vec<(i64, JournaledState)>,
    /// The deadlines of the claims whose jobs were cancelled, by job id and `Row::token`. They let `was_cancelled` tell
    /// a worker why its claim has ended.
    cancelled_claims: BTreeMap<(i64, i64), i64>,
    removals: ended::RemovalNotes,
    /// The settings of each queue, with the state of its rate limit and its count of claims.
    pub(crate) gates: BTreeMap<Name, Gate>,
    /// The apps that have declared each queue's settings.
    pub(crate) owners: BTreeMap<Name, SettingOwners>,
    pub(crate) steps: Steps,
    pub(crate) idempotency_keys: idempotency::IdempotencyKeys,
    /// The queues whose listeners must be woken at the end of this operation, because a job has a new `run_at`.
    pub(crate) queues_to_wake: Vec<Name>,
}

/// A job with the state that only the engine sees.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Row {
    pub(crate) job: Job,
    /// The token of the current claim, which tells it from earlier claims of the same job.
    token: i64,
    /// `true` while an open transaction has acknowledged the job, used its unique key or saved one of its steps.
    is_locked: bool,
    /// The unique key while the job has it.
    unique: Option<UniqueKey>,
    /// The value of `unique` after the job has given the key up. A release or a redrive may restore it.
    former_unique: Option<UniqueKey>,
    serial: Option<SerialKey>,
    /// The options that `Job` lacks, such as the tenant.
    extras: JobExtras,
    /// `true` if the queue kept a journal when the job was enqueued.
    in_journal: bool,
    turn: Turn,
    /// True once a claim has ended with a snooze or after a saved step. Such a job keeps the place of its serial key,
    /// and a repeat can neither replace nor postpone it (CJ-12).
    has_begun: bool,
    /// The names of the steps whose values would wake the sleeping job, one in each line.
    sleeps_on: String,
    /// The progress that the job's handler has reported last, as JSON.
    progress: Option<String>,
    /// Set if the job's previous claim has ended with a crash. A last attempt after a crash runs alone (CJ-21).
    crash: Option<Crash>,
    /// True if the job's latest claim was made ahead of a free slot (CQ-40).
    is_claimed_ahead: bool,
}

/// In a fair queue, keys and tenants take turns: once a job has a place, the next claim gives it a turn, which moves it
/// behind the ready jobs (CQ-14). Jobs with the same priority and start time are claimed in the order of this type.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// The job has had a turn, and needs another. It keeps the place of its serial key, because the turn may have moved
    /// its start behind that of a later job.
    Lost,
    NotGiven,
    /// The job keeps its places. `round` is the number of the queue's claim that gave the turn.
    Given {
        round: i64,
    },
}

#[derive(Clone)]
struct DoneJob {
    row: Row,
    done_at: i64,
}

/// A job gives its unique key up when it starts to run, so that an equal job can be enqueued, unless it `lasts_until_done`.
#[derive(Clone)]
struct UniqueKey {
    key: String,
    lasts_until_done: bool,
}

/// Jobs share the places of a serial key only if they also agree in its limit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SerialKey {
    key: String,
    limit: i64,
}

impl Jobs {
    /// Merges options into the job of a claim, if the claim is valid.
    pub(crate) fn add_options(&mut self, queue: &Name, claim: &Claim, options: &JobExtras, now: i64) {
        if self.claimed_job(queue, claim, now).is_some()
            && let Some(row) = self.rows.get_mut(&claim.id)
        {
            row.extras.merge(options);
        }
    }

    /// Notes that the job has saved a step. If its attempts count per step, the running attempt becomes the first again (CP-11).
    pub(crate) fn note_saved_step(&mut self, id: i64) {
        if let Some(row) = self.rows.get_mut(&id).filter(|row| row.extras.attempts_per_step) {
            row.job.attempts = row.job.attempts.min(1);
        }
    }

    pub(crate) fn set_progress(&mut self, id: i64, progress: String) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.progress = Some(progress);
        }
    }

    /// The steps on which a job sleeps.
    pub(crate) fn sleeps_on(&self, id: i64, now: i64) -> Option<&String> {
        let row = self
            .rows
            .get(&id)
            .filter(|row| row.job.state == JobState::Pending && row.job.run_at > now)?;
        row.has_begun.then_some(&row.sleeps_on)
    }

    /// Makes a sleeping or scheduled job ready now.
    pub(crate) fn wake(&mut self, id: i64, now: i64) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.job.run_at = now;
            self.queues_to_wake.push(row.job.queue.clone());
        }
    }

    pub(crate) fn state(&self, id: i64) -> Option<JobState> {
        Some(self.rows.get(&id)?.job.state)
    }

    /// Locks a pending job for a transaction, unless another has locked it. Returns whether it did.
    pub(crate) fn try_lock(&mut self, id: i64) -> bool {
        let row = self.rows.get_mut(&id);
        let free = row.filter(|row| !row.is_locked && row.job.state == JobState::Pending);
        free.map(|row| row.is_locked = true).is_some()
    }

    pub(crate) fn set_locked(&mut self, id: i64, is_locked: bool) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.is_locked = is_locked;
        }
    }

    pub(crate) fn get(&self, queue: &Name, id: i64) -> Option<&Job> {
        let job = &self.rows.get(&id)?.job;
        (job.queue == *queue).then_some(job)
    }

    /// Returns the size of a job together with its steps and child jobs, as rows and bytes (CX-17).
    pub(crate) fn size(&self, id: i64) -> ItemSize {
        let results = self.steps.result_sizes(id);
        let own_bytes = self.rows.get(&id).map_or(0, |Row { job, .. }| {
            job.payload.as_bytes().len() + job.last_error.as_ref().map_or(0, String::len)
        });
        ItemSize {
            key: id,
            rows: results.len() as u64,
            bytes: (own_bytes + results.iter().sum::<usize>()) as u64,
        }
    }

    /// Returns `true` if this job counts against a concurrency limit, so that other jobs may wait for its end.
    pub(crate) fn counts_against_limit(&self, id: i64) -> bool {
        let is_limited =
            |row: &Row| row.needs_place() || self.gate(&row.job.queue).settings.concurrency.is_some();
        self.rows.get(&id).is_some_and(is_limited)
    }

    /// Shortens the claims that seem to have begun in the future, because the clock was set back (CX-14). Each then
    /// expires at the latest when a claim made now would.
    pub(crate) fn shorten_future_claims(&mut self, queue: &Name, now: i64) {
        for Row { job, .. } in self.rows_mut(queue) {
            if job.claimed_at > Some(now.saturating_add(CLOCK_TOLERANCE)) {
                let end = now.saturating_add(job.options.visibility_timeout_s);
                job.claimed_at = Some(now);
                job.claim_expires_at = job.claim_expires_at.min(Some(end));
            }
        }
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = &Name> {
        self.queues.iter()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Job> {
        self.rows.values().map(|row| &row.job)
    }

    fn rows_mut(&mut self, queue: &Name) -> impl Iterator<Item = &mut Row> {
        self.rows.values_mut().filter(move |row| row.job.queue == *queue)
    }

    /// The job of a claim, if the claim is valid (CQ-03).
    pub(crate) fn claimed_job(&mut self, queue: &Name, claim: &Claim, now: i64) -> Option<&mut Job> {
        let row = self.rows.get_mut(&claim.id)?;
        let is_valid = row.job.queue == *queue
            && row.job.state == JobState::Processing
            && row.job.worker.as_ref() == Some(&claim.worker)
            && row.token == claim.token
            && !is_claim_expired(&row.job, now);
        is_valid.then_some(&mut row.job)
    }
}

impl Row {
    pub(crate) fn new(id: i64, queue: Name, new: CheckedJob, now: i64) -> Self {
        let unique = new.keys.unique().map(|(key, lasts_until_done)| UniqueKey {
            key: key.to_owned(),
            lasts_until_done,
        });
        let serial = new.keys.serial().map(|(key, limit)| SerialKey {
            key: key.to_owned(),
            limit,
        });

        let job = Job {
            id,
            queue,
            state: JobState::Pending,
            run_at: new.run_at(now),
            expires_at: new.expires_at(now),
            payload: new.payload,
            priority: new.priority,
            attempts: 0,
            options: new.options,
            worker: None,
            claimed_at: None,
            claim_expires_at: None,
            created_at: now,
            boundary: new.boundary,
            last_error: None,
            died_at: None,
            trace_context: new.trace_context,
            tenant: new.extras.tenant.clone(),
            serial_key: new.keys.serial_key,
            unique_key: new.keys.unique_key,
        };

        Self {
            job,
            token: 0,
            is_locked: false,
            unique,
            former_unique: None,
            serial,
            extras: new.extras,
            in_journal: false,
            turn: Turn::NotGiven,
            has_begun: false,
            sleeps_on: String::new(),
            progress: None,
            crash: None,
            is_claimed_ahead: false,
        }
    }

    fn has_turn(&self) -> bool {
        matches!(self.turn, Turn::Given { .. })
    }

    /// True if it needs a place of a serial key or a tenant.
    fn needs_place(&self) -> bool {
        self.serial.is_some() || self.extras.tenant.is_some()
    }
}
