//! The jobs of all queues in the in-memory engine: their rows, and each change of a row's state.
//!
//! This engine is the model for the others, so it keeps no indexes and derives what it needs by scanning all rows.
//! `claims.rs` chooses the jobs of a claim, `journal.rs` finds the changes for the journals, and `maintenance.rs` has
//! retention and what operators see.
//!
//! Invariants:
//! - Live and dead jobs are in `rows`. A done job is deleted, or moves to `done` if its queue keeps it.
//! - At most one live job of a queue has a given unique key (CJ-12).
//! - While an open transaction holds a row, no worker claims it, and it is not marked as dead.
//!
//! A *claim* is a worker's exclusive, temporary right to run a job, and uses one of the job's *attempts*. A job is
//! *live* while it is pending or claimed, and *dead* once it has failed permanently or expired. A *redrive* makes a dead
//! job pending again. A *step* is a named part of a job whose result is saved, so that later attempts skip it. A
//! *journal* is a stream that records every state change of a queue's jobs.
//!
//! A *unique key* deduplicates jobs. A job gives its key up when it starts to run, so that an equal job can be
//! enqueued, unless it was asked to keep the key until it is done. An *idempotency key* makes a repeated enqueue return
//! the first job. A pending job has *begun* if it has already done part of its work: see `Row::sleeps_on`.
//!
//! Jobs with the same *serial key* run in order, and jobs of the same *tenant* share a concurrency limit. Such a job
//! needs one of the limited *slots* of its key or tenant to start. Times are unix seconds, and `run_at` is the time
//! from which a job may be claimed.

mod claims;
mod ended;
mod engine;
mod idempotency;
mod journal;
mod listing;
mod maintenance;
mod places;

use std::collections::{BTreeMap, BTreeSet};

use esker_coord_api::{
    Activity, CLOCK_TOLERANCE, COMPENSATION_NOTE, CheckedJob, Claim, ClaimEnd, Crash, Gate, ItemSize, Job,
    JobExtras, JobState, Name, Repeat, SettingOwners, StepReset, death_reason, is_claim_expired,
    last_attempt_error, last_error,
};

use self::journal::JournaledState;
use crate::workflows::steps::Steps;

/// The jobs of all queues, with their steps and the queues' settings.
#[derive(Clone, Default)]
pub(crate) struct Jobs {
    last_id: i64,
    rows: BTreeMap<i64, Row>,
    /// The done jobs that their queues keep, each with the time of its end.
    done: BTreeMap<i64, (Row, i64)>,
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
    pub(crate) woken: Vec<Name>,
}

/// A job with the state that only the engine sees.
#[derive(Clone)]
pub(crate) struct Row {
    pub(crate) job: Job,
    /// The token of the current claim, which tells it from earlier claims of the same job.
    token: i64,
    /// `true` while an open transaction has acknowledged the job, used its unique key or saved one of its steps. No
    /// claim takes the job meanwhile.
    is_held: bool,
    /// The unique key while the job has it, and whether it keeps the key while it runs.
    unique: Option<(String, bool)>,
    /// The value of `unique` after the job has given the key up. A release or a redrive may restore it.
    former_unique: Option<(String, bool)>,
    /// The serial key and its limit.
    serial: Option<(String, i64)>,
    /// The options that `Job` lacks, such as the tenant.
    extras: JobExtras,
    /// `true` if the queue kept a journal when the job was enqueued.
    in_journal: bool,
    /// In a fair queue, keys and tenants take turns: once a job has a slot, the next claim moves it behind the ready
    /// jobs (CQ-14). This is the number of that claim, or 0 if the job has not been moved.
    fair_round: i64,
    /// The names of the steps whose values would wake the sleeping job, one in each line.
    ///
    /// This is also the flag for a job that has begun (CJ-12). It is `None` until a claim ends with a snooze or after a
    /// saved step. An empty string means that the job has begun, and waits for no step.
    sleeps_on: Option<String>,
    /// The progress that the job's handler has reported last, as JSON.
    progress: Option<String>,
    /// Set if the job's previous claim has ended with a crash. A last attempt after a crash runs alone (CJ-21).
    crash: Option<Crash>,
}

/// The result of deduplicating a new job by its unique key.
pub(crate) enum Placement {
    /// The new job is stored, in place of the job with this id if there is one.
    New(Option<i64>),
    /// The job with this id keeps the key, and the new job is dropped. If the existing job is to be postponed, the pair
    /// has its new `run_at` and `expires_at`.
    Taken(i64, Option<(i64, Option<i64>)>),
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
            .extend(row.needs_slot().then(|| row.job.queue.clone()));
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
            Placement::New(_) => self.next_id(),
            Placement::Taken(id, _) => id,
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
            return Placement::New(None);
        };
        let Some(other) = self
            .holder(queue, key)
            .filter(|other| !other.is_about_to_die(now))
        else {
            return Placement::New(None);
        };

        // Only a job that has not begun can be replaced or postponed.
        let waits = other.job.state == JobState::Pending && other.sleeps_on.is_none();
        match job.keys.on_repeat {
            Repeat::Replace if waits => Placement::New(Some(other.job.id)),
            Repeat::Postpone if waits => {
                Placement::Taken(other.job.id, Some((job.run_at(now), job.expires_at(now))))
            }
            _ => Placement::Taken(other.job.id, None),
        }
    }

    /// The live job that has a unique key.
    fn holder(&self, queue: &Name, key: &str) -> Option<&Row> {
        self.rows.values().find(|row| {
            row.job.queue == *queue
                && row.job.state != JobState::Dead
                && row.unique.as_ref().is_some_and(|(taken, _)| taken == key)
        })
    }

    /// Takes a unique key from the job that has it.
    fn free_key(&mut self, queue: &Name, key: &str) {
        let holder = self.holder(queue, key).map(|row| row.job.id);
        if let Some(row) = holder.and_then(|id| self.rows.get_mut(&id)) {
            row.former_unique = row.unique.take();
        }
    }

    /// Changes the stored jobs as the placement of a new one says.
    pub(crate) fn put(&mut self, placement: &Placement, new: Row) {
        match placement {
            Placement::New(replaced) => {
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
                if let Some((key, _)) = &new.unique {
                    self.free_key(&new.job.queue, key);
                }
                self.insert(new);
            }
            Placement::Taken(id, postponed) => {
                if let (Some((run_at, expires_at)), Some(row)) = (postponed, self.rows.get_mut(id)) {
                    row.job.run_at = *run_at;
                    row.job.expires_at = *expires_at;
                    row.fair_round = 0;
                }
            }
        }
    }

    /// Ends a valid claim without completing the job, and returns whether the job is pending afterwards.
    pub(crate) fn end_claim(&mut self, id: i64, end: ClaimEnd, crash: Option<Crash>, now: i64) -> bool {
        match end {
            ClaimEnd::Retry { error, delay } => self.retry(id, error, delay, now),
            ClaimEnd::Fail(error) => self.fail(id, error, now),
            ClaimEnd::Release => self.release(id),
            ClaimEnd::Snooze(delay) => self.snooze(id, now.saturating_add(delay), String::new()),
            ClaimEnd::Decline { reason, delay } => {
                self.snooze(id, now.saturating_add(delay), String::new());
                self.rows
                    .entry(id)
                    .and_modify(|row| row.job.last_error = Some(reason));
            }
        }

        self.rows.entry(id).and_modify(|row| row.crash = crash);
        self.state(id) == Some(JobState::Pending)
    }

    fn fail(&mut self, id: i64, error: Option<String>, now: i64) {
        let error = error.unwrap_or_else(|| last_error::FAILED.to_owned());
        self.rows
            .entry(id)
            .and_modify(|row| make_dead(&mut row.job, error, now));
    }

    /// Ends a valid claim and gives the attempt back, as if the claim had not been made.
    fn release(&mut self, id: i64) {
        let Some(row) = self.rows.get(&id) else { return };
        let is_first = row.job.attempts == 1 && row.sleeps_on.is_none() && !self.steps.has_begun(id);
        // A job that has not begun gets its unique key back, unless another job has taken it (CJ-12).
        let key = row
            .former_unique
            .clone()
            .filter(|(key, keeps)| is_first && !keeps && self.holder(&row.job.queue, key).is_none());

        if let Some(row) = self.rows.get_mut(&id) {
            row.unique = row.unique.take().or(key);
            row.end_claim(self.steps.has_begun(id));
            row.job.attempts -= 1;
        }
    }

    /// Ends a valid claim without using an attempt. The job sleeps until `until`, or until one of the steps in `step`
    /// has a value. `step` has one name in each line, and may be empty.
    pub(crate) fn snooze(&mut self, id: i64, until: i64, step: String) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.end_claim(true);
            row.job.attempts -= 1;
            row.job.run_at = until;
            row.sleeps_on = Some(step);
            self.woken.push(row.job.queue.clone());
        }
    }

    /// Makes the job of a valid claim pending again, or dead if no attempt is left (CQ-03).
    fn retry(&mut self, id: i64, error: Option<String>, delay: i64, now: i64) {
        let Some(row) = self.rows.get_mut(&id) else { return };
        let job = &mut row.job;
        if job.attempts >= job.options.max_attempts {
            let error = last_attempt_error(error, job.last_error.clone());
            make_dead(job, error, now);
            return;
        }

        job.run_at = now.saturating_add(delay);
        job.last_error = error.or(job.last_error.take());
        row.end_claim(self.steps.has_begun(id));
    }

    /// Merges options into the job of a claim, if the claim is valid.
    pub(crate) fn add_options(&mut self, queue: &Name, claim: &Claim, options: &JobExtras, now: i64) {
        if self.held(queue, claim, now).is_some()
            && let Some(row) = self.rows.get_mut(&claim.id)
        {
            row.extras.merge(options);
        }
    }

    /// Notes that the job has saved a step. If its attempts count per step, the running attempt becomes the first again
    /// (CP-11).
    pub(crate) fn note_progress(&mut self, id: i64) {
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
        row.sleeps_on.as_ref()
    }

    /// Makes a sleeping or scheduled job ready now.
    pub(crate) fn wake(&mut self, id: i64, now: i64) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.job.run_at = now;
            self.woken.push(row.job.queue.clone());
        }
    }

    pub(crate) fn state(&self, id: i64) -> Option<JobState> {
        Some(self.rows.get(&id)?.job.state)
    }

    /// Finishes the job of a claim, and returns whether the claim was valid.
    pub(crate) fn ack(&mut self, queue: &Name, claim: &Claim, now: i64) -> bool {
        let is_valid = self.held(queue, claim, now).is_some();
        if is_valid {
            self.finish(claim.id, now);
        }
        is_valid
    }

    /// Returns whether the claim is valid, and if so holds its job for the transaction that acknowledges it. The commit
    /// then calls `finish`.
    pub(crate) fn ack_in_transaction(&mut self, queue: &Name, claim: &Claim, now: i64) -> bool {
        let is_valid = self.held(queue, claim, now).is_some();
        if is_valid {
            self.set_held(claim.id, true);
        }
        is_valid
    }

    /// Holds a pending job for a transaction, unless another holds it. Returns whether it did.
    pub(crate) fn hold(&mut self, id: i64) -> bool {
        let row = self.rows.get_mut(&id);
        let free = row.filter(|row| !row.is_held && row.job.state == JobState::Pending);
        free.map(|row| row.is_held = true).is_some()
    }

    /// Sets whether a transaction holds a job, which keeps it from all workers.
    pub(crate) fn set_held(&mut self, id: i64, is_held: bool) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.is_held = is_held;
        }
    }

    /// Ends a job that was acknowledged. It moves to `done` if its queue keeps done jobs.
    pub(crate) fn finish(&mut self, id: i64, now: i64) {
        let row = self.rows.remove(&id);
        if let Some(row) = &row {
            self.idempotency_keys.end(row, now);
        }

        let is_kept =
            |row: &Row| self.gate(&row.job.queue).settings.keep_done_s.is_some() || self.steps.has_begun(id);
        if let Some(mut row) = row.filter(is_kept) {
            make_pending(&mut row.job);
            // `make_pending` has only cleared the claim. `JobState` has no variant for a done job, so `Dead` stands in.
            row.job.state = JobState::Dead;
            // The other engines do not keep these.
            (row.job.expires_at, row.job.boundary, row.job.trace_context) = (None, None, None);
            row.job.options.dead_letter_retention_s = None;
            self.done.insert(id, (row, now));
        }
    }

    /// Removes a live job, and returns its last state.
    pub(crate) fn cancel(&mut self, queue: &Name, id: i64) -> Option<JobState> {
        let state = self.get(queue, id)?.state;
        if state == JobState::Dead {
            return None;
        }

        let row = self.rows.remove(&id)?;
        if let Some((claimed_at, deadline)) = row.job.claimed_at.zip(row.job.claim_expires_at) {
            // Claims that had expired before this one began are forgotten.
            self.cancelled_claims.retain(|_, other| *other >= claimed_at);
            self.cancelled_claims.insert((id, row.token), deadline);
        }
        self.cancelled.push(id);
        self.removals.note_cancelled(id);
        Some(state)
    }

    /// Returns `true` if the job was cancelled while it had this claim.
    pub(crate) fn was_cancelled(&self, claim: &Claim) -> bool {
        self.cancelled_claims.contains_key(&(claim.id, claim.token))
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

    /// Marks the `wanted` jobs as dead that have expired or used all attempts, and deletes the `wanted` dead jobs
    /// past their retention (CQ-06). Returns how many it has marked.
    pub(crate) fn sweep(&mut self, queue: &Name, now: i64, wanted: impl Fn(i64) -> bool) -> u64 {
        let moved = self.move_to_dead(queue, now, true, usize::MAX, &wanted).len() as u64;
        self.delete_dead_if(queue, .., usize::MAX, |Row { job, .. }| {
            wanted(job.id) && is_past_retention(job, now)
        });
        moved
    }

    /// Returns `true` if this job counts against a concurrency limit, so that other jobs may wait for its end.
    pub(crate) fn is_awaited(&self, id: i64) -> bool {
        let is_limited =
            |row: &Row| row.needs_slot() || self.gate(&row.job.queue).settings.concurrency.is_some();
        self.rows.get(&id).is_some_and(is_limited)
    }

    /// Makes the wanted dead jobs pending again, and returns their number. A job stays dead if another has its
    /// unique key. `reset` names the saved steps that the job must repeat.
    pub(crate) fn redrive(
        &mut self,
        queue: &Name,
        now: i64,
        reset: &StepReset,
        wanted: impl Fn(i64) -> bool,
    ) -> u64 {
        let dead = self
            .rows_mut(queue)
            .filter(|row| row.job.state == JobState::Dead && wanted(row.job.id));
        let dead: Vec<_> = dead
            .map(|row| (row.job.id, row.unique.clone().or(row.former_unique.clone())))
            .collect();

        let mut redriven = Vec::new();
        for (id, unique) in dead {
            if self.steps.has(id, COMPENSATION_NOTE) && !reset.is_forced() {
                continue;
            }
            if let Some((key, _)) = &unique {
                if self
                    .holder(queue, key)
                    .is_some_and(|other| !other.is_about_to_die(now))
                {
                    continue;
                }
                self.free_key(queue, key);
            }

            let row = self.rows.get_mut(&id).expect("it was just found");
            row.unique = unique;
            row.former_unique = None;
            row.fair_round = 0;
            // A job that has kept its serial key counts as begun, so that it goes first.
            row.sleeps_on = row.holds_key().then(String::new);
            row.crash = None;

            let job = &mut row.job;
            job.state = JobState::Pending;
            job.run_at = now;
            job.attempts = 0;
            job.expires_at = None;
            job.died_at = None;
            redriven.push(id);
        }

        for id in &redriven {
            self.steps.reset(*id, reset);
            self.steps.note_redrive(*id, now);
            self.mark_begun(*id);
        }
        redriven.len() as u64
    }

    /// Marks a redriven job with a unique key as begun if it has steps. Like a running job, it then gives up the key
    /// unless it keeps the key while it runs (CI-02).
    fn mark_begun(&mut self, id: i64) {
        let has_begun = self.steps.has_begun(id);
        if let Some(row) = self
            .rows
            .get_mut(&id)
            .filter(|row| (has_begun || row.sleeps_on.is_some()) && row.unique.is_some())
        {
            row.former_unique = row.unique.take_if(|(_, keeps)| !*keeps);
            // A job with a serial key is not marked as begun, because a job that has begun counts as having a slot of
            // its key.
            if row.serial.is_none() {
                row.sleeps_on = Some(String::new());
            }
        }
    }

    /// Deletes the queue's dead jobs, and returns their number.
    pub(crate) fn purge(&mut self, queue: &Name) -> u64 {
        self.delete_dead_if(queue, .., usize::MAX, |_| true) as u64
    }

    pub(crate) fn delete_dead(&mut self, queue: &Name, id: i64) -> bool {
        self.delete_dead_if(queue, id..=id, 1, |_| true) > 0
    }

    /// Shortens the claims that seem to have begun in the future, because the clock was set back (CX-14). Each then
    /// expires at the latest when a claim made now would.
    pub(crate) fn cut_leases(&mut self, queue: &Name, now: i64) {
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

    /// The job of a claim, if the claim is valid (CQ-03). This is unrelated to `Row::is_held`.
    pub(crate) fn held(&mut self, queue: &Name, claim: &Claim, now: i64) -> Option<&mut Job> {
        let row = self.rows.get_mut(&claim.id)?;
        let is_valid = row.job.queue == *queue
            && row.job.state == JobState::Processing
            && row.job.worker.as_ref() == Some(&claim.worker)
            && row.token == claim.token
            && !is_claim_expired(&row.job, now);
        is_valid.then_some(&mut row.job)
    }

    /// Marks the `wanted` jobs as dead that have expired or used all attempts, at most `limit` for each of the two
    /// reasons. Returns them without their payloads.
    ///
    /// `sweep` is true for `Jobs::sweep`, which also takes expired jobs away from their workers. It is false when a
    /// worker is about to claim jobs, which leaves the jobs with a valid claim alone.
    fn move_to_dead(
        &mut self,
        queue: &Name,
        now: i64,
        sweep: bool,
        limit: usize,
        wanted: impl Fn(i64) -> bool,
    ) -> Vec<Job> {
        let mut expired = 0;
        let mut exhausted = 0;
        let mut dead = Vec::new();

        let live = self
            .rows_mut(queue)
            .filter(|row| !row.is_held && row.job.state != JobState::Dead && wanted(row.job.id));
        for Row { job, .. } in live {
            let (count, error) = match death_reason(job, now, sweep) {
                None => {
                    if !sweep && is_claim_expired(job, now) {
                        // The claim has expired, so the job must be claimable again. If the clock was set back, its
                        // `run_at` could be in the future.
                        job.run_at = job.run_at.min(now);
                    }
                    continue;
                }
                Some(last_error::EXPIRED) => (&mut expired, last_error::EXPIRED.to_owned()),
                Some(_) => (&mut exhausted, last_attempt_error(None, job.last_error.clone())),
            };

            if *count < limit {
                *count += 1;
                make_dead(job, error, now);
                dead.push(Job {
                    payload: Vec::new().into(),
                    ..job.clone()
                });
            }
        }
        let frees_place = dead.iter().any(|job| self.rows[&job.id].needs_slot());
        self.woken.extend(frees_place.then(|| queue.clone()));
        dead
    }
}

/// True if the job is dead, and its own retention is over.
pub(crate) fn is_past_retention(job: &Job, now: i64) -> bool {
    let times = job.died_at.zip(job.options.dead_letter_retention_s);
    times.is_some_and(|(died_at, retention)| died_at.saturating_add(retention) <= now)
}

impl Row {
    pub(crate) fn new(id: i64, queue: Name, new: CheckedJob, now: i64) -> Self {
        let unique = new.keys.unique().map(|(key, keeps)| (key.to_owned(), keeps));
        let serial = new.keys.serial().map(|(key, limit)| (key.to_owned(), limit));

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
            is_held: false,
            unique,
            former_unique: None,
            serial,
            extras: new.extras,
            in_journal: false,
            fair_round: 0,
            sleeps_on: None,
            progress: None,
            crash: None,
        }
    }

    /// Makes the job pending, and gives up its tenant's slot. `has_begun` marks the job as begun, in `sleeps_on`.
    fn end_claim(&mut self, has_begun: bool) {
        make_pending(&mut self.job);
        self.crash = None;
        self.sleeps_on = (has_begun || self.sleeps_on.is_some()).then(String::new);
        if self.extras.tenant.is_some() {
            self.lose_turn();
        }
    }

    /// True if it needs a slot of a serial key or a tenant.
    fn needs_slot(&self) -> bool {
        self.serial.is_some() || self.extras.tenant.is_some()
    }

    /// Returns `true` if the job has expired or used all attempts, so that its queue's next claim marks it as dead.
    fn is_about_to_die(&self, now: i64) -> bool {
        death_reason(&self.job, now, false).is_some()
    }
}

fn make_dead(job: &mut Job, error: String, now: i64) {
    make_pending(job);
    job.state = JobState::Dead;
    job.trace_context = None;
    job.last_error = Some(error);
    job.died_at = Some(now);
}

/// Makes the job pending, and clears its claim.
fn make_pending(job: &mut Job) {
    job.state = JobState::Pending;
    job.worker = None;
    job.claimed_at = None;
    job.claim_expires_at = None;
}
