//! `MemoryEngine`, and its implementation of the public `Engine` trait. The internal traits are implemented in the
//! `engine.rs` of each folder.
//!
//! An *engine* is a backend of the coordination store, which has job queues, streams, locks and schedules. This one
//! keeps them all in one `State`. An operation runs under the state's mutex during its call, and returns a finished
//! future. Only `write_holding` can wait, for an open transaction. A handle is *attached* until it is closed.
//!
//! A *wake* is a hint to the listeners of a channel that they should read again. `channels::queue` wakes the workers
//! that wait for jobs, and `channels::taken` makes workers check whether they have lost a claimed job. A *claim* is a
//! worker's exclusive, temporary hold on a job. A *journal* is a stream that records every state change of a queue's
//! jobs. A *fence* is a fencing token: a number that increases whenever a free or expired lock is acquired.

use std::{any::Any, future::ready, ops::RangeInclusive, sync::Arc};

use esker_coord_api::{
    BoxFuture, ChangedTo, Channel, Claim, Controls, DeadPage, Engine, EngineTransaction, Error, Firing,
    Inspection, Job, JobChange, JobPage, JobState, LocalName, LockAttempt, Name, NewEvent, NextTime, Payload,
    ReadFrom, Result, SavedOffset, Step, StepCall, StepReply, StreamEvent, WakeHub, WakeReceiver, channels,
    internal::{FullEngine, StepReset},
};
use tokio::sync::oneshot;

use crate::{
    Options,
    admin::inspect::inspect,
    queues::Jobs,
    state::{Shared, State},
    transactions::{
        lock_manager::{AfterWork, Resource},
        transaction::MemoryTransaction,
    },
    workflows::steps,
};

/// A handle on a store in memory. The store lives until its last handle is dropped.
pub struct MemoryEngine {
    shared: Arc<Shared>,
    /// Identifies this handle among those of the store.
    number: u64,
    /// The listeners of this handle.
    hub: WakeHub,
}

impl MemoryEngine {
    /// Creates an empty store.
    pub fn open(options: Options) -> Self {
        Self::attach(Arc::new(Shared::new(options.clock)))
    }

    /// Another handle on the same store, as a second process would have it. Closing one leaves the other open.
    #[must_use]
    pub fn open_again(&self) -> Self {
        Self::attach(self.shared.clone())
    }

    fn attach(shared: Arc<Shared>) -> Self {
        let (number, hub) = shared.attach();
        Self { shared, number, hub }
    }

    /// Reads the state, with the current time in unix seconds.
    pub(crate) fn view<T: Send + 'static>(
        &self,
        view: impl FnOnce(&State, i64) -> T,
    ) -> BoxFuture<'static, Result<T>> {
        self.write(|state, now, _| view(state, now))
    }

    /// Runs `work` atomically with the state and the current time, then wakes the channels that it has added to its
    /// third argument.
    pub(crate) fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut State, i64, &mut Vec<Channel>) -> T,
    ) -> BoxFuture<'static, Result<T>> {
        // The work is done before the future is made, so that dropping the future cannot undo it (CX-10).
        let answer = if self.shared.is_attached(self.number) {
            let mut wakes = Vec::new();
            let mut state = self.shared.state();
            // `noted` gets the wakes that `change` adds itself, for journals and for jobs with a new start.
            let (now, mut noted) = (self.shared.clock.now(), Vec::new());
            let value = state.change(now, &mut noted, |state| work(state, now, &mut wakes));
            drop(state);
            wakes.append(&mut noted);
            self.shared.wake(&wakes);
            Ok(value)
        } else {
            Err(Error::Closed)
        };
        Box::pin(ready(answer))
    }

    /// Runs `work` once no transaction holds these resources, even if the future is dropped (CX-10). Then it wakes the
    /// listeners of the channel `wake`.
    pub(crate) fn write_holding<T: Send + 'static>(
        &self,
        resources: Vec<Resource>,
        wake: Option<Channel>,
        work: impl FnOnce(&mut State, i64) -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        if !self.shared.is_attached(self.number) {
            return Box::pin(ready(Err(Error::Closed)));
        }

        let (answer, done) = oneshot::channel();
        let shared = self.shared.clone();
        let by = shared.lock_manager.holder(self.number);
        self.shared.lock_manager.with(by, resources, move |free| {
            // `free` is an error if the resources will never be granted, such as when the handle closes.
            let value = free.map(|()| {
                let (now, mut wakes) = (shared.clock.now(), Vec::from_iter(wake));
                let value = shared.state().change(now, &mut wakes, |state| work(state, now));
                shared.wake(&wakes);
                value
            });
            // Sending fails only if the caller has dropped the future.
            let _gone = answer.send(value);
            AfterWork::Release
        });
        Box::pin(async move { done.await.unwrap_or(Err(Error::Closed)) })
    }

    /// Changes the job of a claim, and returns whether the claim was valid.
    ///
    /// `work` returns whether the job may become claimable sooner than waiting workers expect. They are woken then,
    /// and also if other jobs may wait for this one because of a concurrency limit.
    pub(crate) fn with_claim(
        &self,
        queue: &Name,
        claim: &Claim,
        work: impl FnOnce(&mut Jobs, i64) -> bool,
    ) -> BoxFuture<'static, Result<bool>> {
        self.write(|state, now, wakes| {
            let is_awaited = state.jobs.is_awaited(claim.id);
            let is_valid = state.jobs.held(queue, claim, now).is_some();
            // `None` if the claim is not valid, and otherwise the result of `work`.
            let sooner = is_valid.then(|| work(&mut state.jobs, now));
            wakes.extend(
                sooner
                    .filter(|sooner| *sooner || is_awaited)
                    .map(|_| channels::queue(queue)),
            );
            sooner.is_some()
        })
    }
}

/// Acknowledges a finished job: removes the job of a valid claim, and returns whether there was one. Wakes the workers
/// if other jobs may wait for this one because of a concurrency limit.
pub(crate) fn ack(jobs: &mut Jobs, queue: &Name, claim: &Claim, now: i64, wakes: &mut Vec<Channel>) -> bool {
    wakes.extend(jobs.is_awaited(claim.id).then(|| channels::queue(queue)));
    jobs.ack(queue, claim, now)
}

/// Removes a pending or claimed job, and returns whether there was one. A worker that holds it is woken.
pub(crate) fn cancel(jobs: &mut Jobs, queue: &Name, id: i64, wakes: &mut Vec<Channel>) -> bool {
    wakes.extend(jobs.is_awaited(id).then(|| channels::queue(queue)));
    let cancelled = jobs.cancel(queue, id);
    wakes.extend((cancelled == Some(JobState::Processing)).then(|| channels::taken(queue)));
    cancelled.is_some()
}

/// Passes a report, the JSON of a running job's progress or result, to the job that has spawned it and to the queue's
/// journal. Returns whether the claim is valid.
pub(crate) fn add_report(
    state: &mut State,
    queue: &Name,
    claim: &Claim,
    report: &str,
    now: i64,
    wakes: &mut Vec<Channel>,
) -> bool {
    if state.jobs.held(queue, claim, now).is_none() {
        return false;
    }

    let report = Payload::new(report.to_owned());
    state.jobs.steps.set_result(claim.id, report.clone());

    if let Some(job) = state.jobs.in_journal(claim) {
        let change = JobChange {
            job: job.id,
            state: ChangedTo::Processing,
            attempts: job.attempts,
            worker: Some(claim.worker.to_string()),
            error: job.last_error.clone(),
            report: report.decode().ok(),
        };
        state.note(queue, &change, now, wakes);
    }
    true
}

/// Ends the handle's receivers, as the end of a process would.
impl Drop for MemoryEngine {
    fn drop(&mut self) {
        self.shared.detach(self.number);
    }
}

impl FullEngine for MemoryEngine {
    /// Returns this engine as the public trait, without the internal calls.
    fn released(&self) -> &dyn Engine {
        self
    }
}

impl Engine for MemoryEngine {
    // Implements the public methods that only forward to internal ones, such as `enqueue`.
    esker_coord_api::derived_engine_calls!();

    fn kind(&self) -> &'static str {
        "memory"
    }

    fn notify(&self, channel: Name, _payload: Payload) -> BoxFuture<'_, Result<()>> {
        self.write(|_, _, wakes| wakes.push(channels::notify(&channel)))
    }

    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>> {
        self.view(|_, _| self.hub.listen(channel))
    }

    fn wake_here(&self, channel: &Channel) {
        self.hub.wake(channel);
    }

    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        let resource = Resource::Stream(stream.clone());
        self.write_holding(
            vec![resource],
            Some(channels::stream(&stream)),
            move |state, now| {
                let publish = |event| state.streams.publish(&stream, event, now);
                events.into_iter().map(publish).collect()
            },
        )
    }

    fn read(&self, stream: Name, from: ReadFrom, limit: usize) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.view(|state, _| state.streams.read(&stream, &from, limit))
    }

    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.write(|state, _, _| state.streams.save_offset(&stream, consumer, offset, &from))
    }

    fn get_offset(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        self.view(|state, _| state.streams.offset(&stream, &consumer))
    }

    fn secret(&self, name: Name, new: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        self.write(|state, _, _| {
            state
                .secrets
                .entry(name.as_str().to_owned())
                .or_insert(new)
                .clone()
        })
    }

    fn trim_to(&self, stream: Name, horizon: i64) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, _, _| state.streams.trim_to(&stream, horizon))
    }

    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        self.write(|state, now, wakes| {
            claims
                .iter()
                .map(|claim| ack(&mut state.jobs, &queue, claim, now, wakes))
                .collect()
        })
    }

    fn heartbeat(&self, queue: Name, claim: Claim, extend: i64) -> BoxFuture<'_, Result<bool>> {
        self.with_claim(&queue, &claim, |jobs, now| {
            let deadline = now.saturating_add(extend);
            let before = jobs
                .held(&queue, &claim, now)
                .and_then(|job| job.claim_expires_at.replace(deadline));
            // If the claim now ends earlier, the job may become claimable sooner.
            before.is_some_and(|before| deadline < before)
        })
    }

    fn pause_schedule(&self, name: Name, paused: bool) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, wakes| {
            wakes.push(channels::schedules());
            state.schedules.pause(&name, paused, now)
        })
    }

    fn controls(&self) -> BoxFuture<'_, Result<Controls>> {
        self.view(|state, _| {
            // The result has each queue's settings, which are part of its gate, and the paused schedules.
            let mut controls = Controls::default();
            controls.queues.extend(
                state
                    .jobs
                    .gates
                    .iter()
                    .map(|(name, gate)| (name.to_string(), gate.settings)),
            );
            let paused = state.schedules.all().filter(|scheduled| scheduled.is_paused);
            controls
                .paused_schedules
                .extend(paused.map(|scheduled| scheduled.schedule.name.to_string()));
            controls
        })
    }

    fn live_jobs(&self, queue: Name, page: JobPage) -> BoxFuture<'_, Result<Vec<Job>>> {
        self.view(|state, now| state.jobs.live(&queue, page, now))
    }

    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        // A step is a named part of a job whose result is saved, so that later attempts skip it.
        let resources = steps::resources(&call);
        // No channel is named, because `State::change` wakes the queues of the jobs that the step affects.
        let reply = self.write_holding(resources, None, move |state, now| {
            state.jobs.step(&call, now).ok_or_else(|| call.unknown())
        });
        Box::pin(async move { reply.await? })
    }

    fn steps(&self, queue: Name, job: i64, after: String) -> BoxFuture<'_, Result<Vec<Step>>> {
        self.view(|state, _| state.jobs.steps_after(&queue, job, &after))
    }

    fn cancel(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, _, wakes| cancel(&mut state.jobs, &queue, id, wakes))
    }

    fn get_job(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        self.view(|state, _| state.jobs.get(&queue, id).cloned())
    }

    fn sweep_expired(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, now, wakes| {
            // `moved` counts the jobs that became dead. `|_| true` selects all jobs of the queue.
            let moved = state.jobs.sweep(&queue, now, |_| true);
            if moved > 0 {
                wakes.extend([channels::taken(&queue), channels::queue(&queue)]);
            }
            moved
        })
    }

    fn keep_journal(&self, queue: Name, keep: bool) -> BoxFuture<'_, Result<()>> {
        self.write(|state, _, _| state.jobs.keep_journal(queue, keep))
    }

    fn job_changes(&self, queue: Name, job: i64, after: i64) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        self.view(move |state, _| {
            let journal = Name::journal(&queue);
            let changes = state.streams.after(&journal, after);
            let of_job = |event: &&StreamEvent| {
                let change = event.payload_as::<JobChange>();
                change.is_ok_and(|change| change.job == job)
            };
            changes.filter(of_job).cloned().collect()
        })
    }

    fn report(&self, queue: Name, claim: Claim, report: String) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, wakes| {
            let is_valid = add_report(state, &queue, &claim, &report, now, wakes);
            if is_valid {
                state.jobs.set_progress(claim.id, report);
            }
            is_valid
        })
    }

    fn next_ready(&self, queue: Name) -> BoxFuture<'_, Result<Option<NextTime>>> {
        self.view(|state, now| {
            let at = state.jobs.next_ready(&queue, now)?;
            Some(NextTime::new(at, now))
        })
    }

    fn dead_jobs(&self, queue: Name, page: DeadPage) -> BoxFuture<'_, Result<Vec<Job>>> {
        self.view(|state, _| state.jobs.dead(&queue, page))
    }

    fn redrive_all(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, now, wakes| {
            // Make all dead jobs of the queue pending again.
            let redriven = state.jobs.redrive(&queue, now, &StepReset::default(), |_| true);
            wakes.extend((redriven > 0).then(|| channels::queue(&queue)));
            redriven
        })
    }

    fn purge_dead(&self, queue: Name) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, _, _| state.jobs.purge(&queue))
    }

    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>> {
        self.write(|state, now, _| state.locks.take(&name, owner, ttl, now))
    }

    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, _| state.locks.renew(&name, fence, ttl, now))
    }

    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, wakes| state.locks.release(&name, fence, now, wakes))
    }

    fn unschedule(&self, name: Name) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, _, wakes| {
            let removed = state.schedules.remove(&name);
            wakes.extend(removed.then(channels::schedules));
            removed
        })
    }

    fn fire_schedules(&self, lock: Name, fence: i64) -> BoxFuture<'_, Result<Firing>> {
        self.write(|state, now, wakes| {
            if !state.locks.is_held(&lock, fence, now) {
                return Firing::LockLost;
            }
            let fired = state.schedules.fire(&mut state.jobs, now);
            wakes.extend(fired.iter().map(channels::queue));
            Firing::Fired {
                jobs: fired.len() as u64,
                next: state.schedules.next().map(|at| NextTime::new(at, now)),
                unknown: Vec::new(),
            }
        })
    }

    fn inspect(&self) -> BoxFuture<'_, Result<Inspection>> {
        self.view(inspect)
    }

    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        let (shared, number) = (self.shared.clone(), self.number);
        self.view(move |_, _| {
            let transaction: Box<dyn EngineTransaction> = Box::new(MemoryTransaction::new(shared, number));
            transaction
        })
    }

    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>> {
        // There is no database transaction to continue. Other in-memory components pass `()`, and get a new one.
        held.is::<()>()
            .then(|| Box::new(MemoryTransaction::new(self.shared.clone(), self.number)) as _)
    }

    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()> {
        self.shared.clock.sleep_until(time.at)
    }

    fn is_closed(&self) -> bool {
        !self.shared.is_attached(self.number)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.shared.detach(self.number);
        Box::pin(ready(()))
    }
}
