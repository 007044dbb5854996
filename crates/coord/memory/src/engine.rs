//! The engine in memory. Its calls are in the `engine.rs` of each subject's folder.
//!
//! An operation runs under the state's mutex during its call, and returns a finished future. Only `write_holding` can wait, for
//! an open transaction.

use std::{future::ready, sync::Arc};

use esker_coord_api::{
    BoxFuture, ChangedTo, Channel, Claim, Engine, Error, JobChange, JobState, Name, NextTime, Payload,
    Result, WakeHub, channels,
};
use tokio::sync::oneshot;

use crate::{
    Options,
    queues::Jobs,
    state::{Shared, State},
    transactions::lock_manager::{AfterWork, Resource},
};

/// A handle on a store in memory. The store lives until its last handle is dropped.
pub struct MemoryEngine {
    pub(crate) shared: Arc<Shared>,
    /// Identifies this handle among those of the store.
    pub(crate) number: u64,
    /// The listeners of this handle.
    pub(crate) hub: WakeHub,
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
        let result = if self.shared.is_attached(self.number) {
            let mut wakes = Vec::new();
            let mut state = self.shared.state();
            let now = self.shared.clock.now();
            let mut further_wakes = Vec::new();
            let value = state.change(now, &mut further_wakes, |state| work(state, now, &mut wakes));
            drop(state);
            wakes.append(&mut further_wakes);
            self.shared.wake(&wakes);
            Ok(value)
        } else {
            Err(Error::Closed)
        };
        Box::pin(ready(result))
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

        let (sender, done) = oneshot::channel();
        let shared = self.shared.clone();
        let by = shared.lock_manager.holder(self.number);
        self.shared.lock_manager.with(by, resources, move |granted| {
            let value = granted.map(|()| {
                let now = shared.clock.now();
                let mut wakes = Vec::from_iter(wake);
                let value = shared.state().change(now, &mut wakes, |state| work(state, now));
                shared.wake(&wakes);
                value
            });
            // Sending fails only if the caller has dropped the future.
            let _gone = sender.send(value);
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
            let is_awaited = state.jobs.counts_against_limit(claim.id);
            let is_valid = state.jobs.claimed_job(queue, claim, now).is_some();
            if is_valid && (work(&mut state.jobs, now) || is_awaited) {
                wakes.push(channels::queue(queue));
            }
            is_valid
        })
    }
}

/// Acknowledges a finished job: removes the job of a valid claim, and returns whether there was one. Wakes the workers
/// if other jobs may wait for this one because of a concurrency limit.
pub(crate) fn ack(jobs: &mut Jobs, queue: &Name, claim: &Claim, now: i64, wakes: &mut Vec<Channel>) -> bool {
    wakes.extend(
        jobs.counts_against_limit(claim.id)
            .then(|| channels::queue(queue)),
    );
    jobs.ack(queue, claim, now)
}

/// Removes a pending or claimed job, and returns whether there was one. A worker that holds it is woken.
pub(crate) fn cancel(jobs: &mut Jobs, queue: &Name, id: i64, wakes: &mut Vec<Channel>) -> bool {
    wakes.extend(jobs.counts_against_limit(id).then(|| channels::queue(queue)));
    let cancelled = jobs.cancel(queue, id);
    wakes.extend((cancelled == Some(JobState::Processing)).then(|| channels::taken(queue)));
    cancelled.is_some()
}

/// Passes a report to the job's parent and to the queue's journal. Returns whether the claim is valid.
pub(crate) fn add_report(
    state: &mut State,
    queue: &Name,
    claim: &Claim,
    report: &str,
    now: i64,
    wakes: &mut Vec<Channel>,
) -> bool {
    if state.jobs.claimed_job(queue, claim, now).is_none() {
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
        state.add_to_journal(queue, &change, now, wakes);
    }
    true
}

/// Ends the handle's receivers, as the end of a process would.
impl Drop for MemoryEngine {
    fn drop(&mut self) {
        self.shared.detach(self.number);
    }
}

impl Engine for MemoryEngine {
    fn kind(&self) -> &'static str {
        "memory"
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

    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}
