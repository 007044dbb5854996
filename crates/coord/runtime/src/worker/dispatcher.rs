//! The dispatcher, which runs the jobs of any number of queues in shared slots (CQ-18).
//!
//! Three parts run concurrently: the claim loop (`claim_loop.rs`) claims jobs and sends them through a channel,
//! `run_jobs` runs their handlers, and `run_background` does the maintenance. That includes releasing the
//! jobs of claims whose answers were lost, and ending a stall in which all handlers wait for other jobs' results.
//!
//! After the stop, nothing more is claimed. The handlers are dropped after the grace period, and the store then has a
//! limited time to record their outcomes.

mod alarms;
mod claim_loop;
mod claim_planner;
mod lookahead;
mod lost_claims;
mod maintenance;
mod slots;
mod stalls;
mod standby;
mod unused_places;

use std::{pin::pin, sync::Arc};

use esker_db_api::sleep;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{Either, join, join4, select},
    select_biased,
    stream::{self, FuturesUnordered},
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::{lost_claims::LostClaims, maintenance::Maintenance, slots::Slots};
use super::{
    attempt::{Attempt, facts::ready_seconds, result_waits::ResultWaits},
    deaths::Deaths,
    error::JobError,
    executors::Executors,
    isolation::{DispatcherGroup, Permits},
    options::{WorkOptions, check_prefetch},
    outcomes::Observers,
    presence::Presence,
    report::{RunOutcome, WorkReport},
    run::{RunContext, RunEnd, run},
    served_queue::ServedQueue,
    start::{Assignment, Placement, StartGate},
};
use crate::{BoxFuture, Engine, Error, JobHandle, LocalName, Queue, Result, wakes::wait::LAST_CALLS_TIMEOUT};

/// The way in which a dispatcher runs its handlers. By default, they run inside its own future.
#[derive(Default)]
pub struct Execution {
    /// Where the handlers run: inline, in tasks, or in other processes.
    placement: Placement,
    slots: Slots,
    /// What this dispatcher shares with the worker's others.
    group: Arc<DispatcherGroup>,
    /// Cancelling this ends the grace period early.
    grace_expired: CancellationToken,
    observers: Observers,
}

impl Execution {
    /// Reports the outcomes of the jobs to these observers.
    #[must_use]
    pub fn observed_by(self, observers: Observers) -> Self {
        Self { observers, ..self }
    }

    /// Runs each handler as a tokio task. Cancelling `grace_expired` ends the grace period early.
    pub(super) fn in_tasks(grace_expired: CancellationToken) -> Self {
        Self {
            placement: Placement::Tasks,
            grace_expired,
            ..Self::default()
        }
    }

    /// Runs handlers in other processes, which the caller adds to the [`executors`](Self::executors).
    pub fn in_processes(placement: Placement, group: Arc<DispatcherGroup>) -> Self {
        Self {
            placement,
            group,
            ..Self::default()
        }
    }

    /// Returns the dispatcher's executors.
    pub fn executors(&self) -> Arc<Executors> {
        Arc::clone(&self.slots.executors)
    }
}

/// A job on its way from the claim loop to its handler.
struct ClaimedJob {
    handle: JobHandle,
    /// For a job on its last attempt: keeps suspects from running in this process until the job ends.
    last_attempt_permit: Option<Permits>,
    assignment: Assignment,
}

/// The state that a dispatcher's claim loop, handlers and maintenance share.
struct Dispatcher {
    engine: Arc<dyn Engine>,
    queues: Vec<Arc<ServedQueue>>,
    options: WorkOptions,
    /// The worker's name, which its claims carry.
    worker: LocalName,
    /// True if suspects run alone. That is needless if handlers cannot kill the worker's process (CJ-21).
    isolates_suspects: bool,
    /// Cancelled at the stop: nothing more is claimed.
    stopping: CancellationToken,
    /// Cancelled after the grace period: handlers are dropped.
    grace_expired: CancellationToken,
    maintenance: Maintenance,
    lost_claims: LostClaims,
    /// The jobs that claims have marked as dead, until the observers have been told.
    deaths: Deaths,
    observers: Observers,
    /// The worker's entry in the store's registry of workers.
    presence: Presence,
    /// Decides when and where a claimed job starts.
    gate: StartGate,
}

/// Works on queues of one store until the stop. Each queue comes with its [prefetch](WorkOptions::prefetch).
pub async fn dispatch(
    queues: Vec<(Queue, usize)>,
    options: WorkOptions,
    execution: Execution,
    handler: impl AsyncFn(&Attempt) -> Result<(), JobError>,
    stop: CancellationToken,
) -> Result<WorkReport> {
    for (queue, _) in &queues {
        execution.observers.start(queue.name.as_str());
    }
    let dispatcher = Dispatcher::new(queues, options, &execution, &stop)?;
    // If the handlers run in this process, it is the only executor. It stays registered until this function returns.
    let _this_process = matches!(execution.placement, Placement::Inline | Placement::Tasks)
        .then(|| dispatcher.gate.executors.add(dispatcher.options.concurrency));

    let (sender, claimed) = mpsc::unbounded_channel();
    let mut tally = JobTally::default();
    // The result of the claim loop. Like `tally`, it lives outside of `work`, which may be dropped unfinished.
    let mut claim_loop_result = Ok(());
    {
        // Handlers are polled first, so that all jobs that have finished share the next claim's commit.
        let work = join(
            dispatcher.run_jobs(&handler, claimed, &mut tally),
            claim_loop::run(&dispatcher, execution.slots, sender).map(|ended| claim_loop_result = ended),
        );
        // `run_background` finishes first only if `work` still hangs some time after the grace period.
        if let Either::Left(_) = select(dispatcher.run_background(), pin!(work)).await {
            tracing::warn!(
                "the database has not answered after the grace period; unfinished jobs run again when their claims expire"
            );
        }
    }

    dispatcher.leave().await;
    claim_loop_result.map(|()| tally.into_report())
}

/// Checks the prefetches, and leaves out repeated queues. All queues share one record of the worker's probes.
fn serve_each_once(queues: Vec<(Queue, usize)>) -> Result<Vec<Arc<ServedQueue>>> {
    let probes = Arc::default();
    let mut served: Vec<Arc<ServedQueue>> = Vec::new();
    for (queue, prefetch) in queues {
        check_prefetch(prefetch)?;
        if served.iter().all(|other| other.name != queue.name) {
            served.push(Arc::new(ServedQueue::new(
                queue.name,
                prefetch,
                Arc::clone(&probes),
            )));
        }
    }
    Ok(served)
}

/// The jobs that a dispatcher has received.
#[derive(Default)]
struct JobTally {
    /// The outcomes of the jobs that have ended. Its `claimed` is their total.
    ended: WorkReport,
    /// The number of jobs that the claim loop has sent, including those that have not ended.
    received: u64,
}

impl JobTally {
    /// Returns the report. The jobs that were received but have not ended count as lost.
    fn into_report(mut self) -> WorkReport {
        for _ in self.ended.claimed..self.received {
            self.ended.count(RunOutcome::Lost);
        }
        self.ended
    }
}

impl Dispatcher {
    fn new(
        queues: Vec<(Queue, usize)>,
        options: WorkOptions,
        execution: &Execution,
        stop: &CancellationToken,
    ) -> Result<Self> {
        options.check()?;
        let (first, _) = queues
            .first()
            .ok_or_else(|| Error::option("queues", "a worker needs at least one"))?;
        let engine = first.engine.clone();
        let isolates_suspects = first.isolates_suspects;

        let served = serve_each_once(queues)?;
        let names: Vec<_> = served.iter().map(|queue| queue.name.clone()).collect();
        let worker = LocalName::new(&options.worker)?;
        Ok(Self {
            lost_claims: LostClaims::new(engine.clone(), worker.clone()),
            gate: StartGate {
                placement: execution.placement,
                executors: execution.executors(),
                group: Arc::clone(&execution.group),
                result_waits: ResultWaits::new(names.clone()),
            },
            deaths: Deaths::new(engine.clone(), worker.clone(), execution.observers.clone()),
            observers: execution.observers.clone(),
            presence: Presence::new(engine.clone(), &options.worker, names, options.concurrency)
                .placed(execution.placement),
            worker,
            stopping: stop.child_token(),
            grace_expired: execution.grace_expired.clone(),
            maintenance: Maintenance::default(),
            queues: served,
            engine,
            isolates_suspects,
            options,
        })
    }

    /// Does the maintenance, and ends the grace period. Resolves `LAST_CALLS_TIMEOUT` after that end, which is the
    /// time that the database has to store the last outcomes (CJ-39).
    fn run_background(&self) -> BoxFuture<'_, ()> {
        let final_deadline = async {
            self.stopping.cancelled().await;
            self.log_stop();
            self.grace_expired
                .run_until_cancelled(sleep(self.options.grace))
                .await;

            self.grace_expired.cancel();
            sleep(LAST_CALLS_TIMEOUT).await;
        };

        let all = async {
            let endless = join4(
                maintenance::run(self),
                self.presence.keep(),
                self.lost_claims.watch(),
                self.watch_result_waits(),
            );
            select(pin!(final_deadline), pin!(endless)).await;
        };
        // `FuturesUnordered` polls `all` only after a wake of its own, and not whenever a job wakes the task.
        FuturesUnordered::from_iter([all]).collect().boxed()
    }

    /// Logs the grace period, once for all dispatchers of a worker (CJ-36).
    fn log_stop(&self) {
        // A program may have many inline workers, one for each queue, so the idle ones log nothing.
        if self.gate.placement == Placement::Inline && self.gate.group.is_idle() {
            return;
        }

        self.gate.group.stop_logged.call_once(|| {
            tracing::info!(
                grace = ?self.options.grace,
                "stopping; running jobs have the grace period to finish, so do not kill the worker sooner"
            );
        });
    }

    /// Stores the last statistics, and removes the worker from the registry.
    fn leave(&self) -> BoxFuture<'_, ()> {
        join(maintenance::finish(self), self.presence.leave())
            .map(drop)
            .boxed()
    }

    /// Runs the claimed jobs, and meanwhile reports the jobs in `deaths`.
    async fn run_jobs(
        &self,
        handler: &impl AsyncFn(&Attempt) -> Result<(), JobError>,
        claimed: mpsc::UnboundedReceiver<Vec<ClaimedJob>>,
        tally: &mut JobTally,
    ) {
        let running = self.run_handlers(handler, claimed, tally);
        self.deaths.report_during(running, &self.grace_expired).await;
    }

    /// Runs a handler for each received job, until the channel is closed.
    async fn run_handlers(
        &self,
        handler: &impl AsyncFn(&Attempt) -> Result<(), JobError>,
        mut claimed: mpsc::UnboundedReceiver<Vec<ClaimedJob>>,
        tally: &mut JobTally,
    ) {
        let mut running = FuturesUnordered::new();
        let mut claimed = stream::poll_fn(move |cx| claimed.poll_recv(cx)).fuse();

        loop {
            select_biased! {
                jobs = claimed.select_next_some() => {
                    tally.received += jobs.len() as u64;
                    for job in jobs {
                        running.push(self.run_job(job, handler));
                    }
                }
                outcome = running.select_next_some() => tally.ended.count(outcome),
                complete => return,
            }
        }
    }

    /// Runs one job until its outcome is stored, and counts it in the queue's statistics.
    async fn run_job(
        &self,
        job: ClaimedJob,
        handler: &impl AsyncFn(&Attempt) -> Result<(), JobError>,
    ) -> RunOutcome {
        let context = RunContext {
            options: &self.options,
            observers: &self.observers,
            stopping: &self.stopping,
            grace_expired: &self.grace_expired,
            dispatched: Some((&self.gate, &job.assignment)),
        };
        let id = job.handle.job().id;
        let queue = job.handle.queue();
        let waited_s = ready_seconds(job.handle.job());

        let RunEnd {
            outcome,
            has_failed_step,
        } = run(job.handle, handler, context).await;
        let outcome = outcome.unwrap_or_else(|error| {
            tracing::error!(
                queue = queue.as_str(),
                job = id,
                error = error.report(),
                "could not store the result of a job; it can be claimed again after its deadline"
            );
            RunOutcome::Lost
        });

        drop(job.last_attempt_permit);
        self.maintenance
            .count_run(queue, outcome, has_failed_step, waited_s);
        outcome
    }
}
