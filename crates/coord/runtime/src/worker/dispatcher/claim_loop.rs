//! The loop that claims jobs for all queues of a dispatcher (CQ-18).
//!
//! The *dispatcher* is the part of a worker that runs the handlers. It identifies a queue by its position in
//! `Dispatcher::queues`. A *claim* takes ready jobs for this worker for a limited time, and an *acknowledgement* marks
//! a claimed job as done. A *poll* only reads whether a queue has ready jobs. A *slot* is the capacity for one claimed
//! job. With *prefetching*, a queue's jobs are claimed before a handler is free to run them.
//!
//! Each step waits for a free slot or an *alarm*, and polls the queues whose state is unknown. The planner then divides
//! the free slots among the most urgent queues, and gives each a *quota*. One call to the database engine, the
//! *exchange*, acknowledges the finished jobs and claims their replacements in the same commit.
//!
//! # Alarms
//!
//! An alarm is a queue's timer, a *wake*, or the *safety interval*. A wake is a hint that a queue has changed. It can
//! be lost, so idle queues are also polled at the safety interval. Alarms, polls and claims update each queue's
//! `Readiness`:
//!
//! - `Woken`: the queue probably has a job.
//! - `Drained`: it probably has none, and needs a poll before a claim.
//! - `Ready(priority)`: it has ready jobs of at most that priority.
//! - `Idle`: it is left alone until an alarm. All other queues are *candidates* for a claim.
//!
//! To keep all workers from answering each wake, some *stand by* and leave it to the one that is *on duty*. A worker on
//! duty that cannot claim must *hand over*, which wakes the other workers again (`standby.rs`).
//!
//! A job whose last attempt follows a crash is a *suspect*, and runs alone (`claim_loop/suspects.rs`).
//!
//! # Invariants
//!
//! - The loop listens for wakes before its first claim, so it misses no enqueue between the two.
//! - At most one exchange is in flight. A stop lets it finish. If its outcome is unknown, `lost_claims.rs` releases the
//!   jobs that it may have claimed.
//! - Each claimed job occupies a slot before the dispatcher receives it.
//! - A suspect starts only after the dispatcher's other jobs have ended. Nothing is claimed while it runs.
//! - When the loop ends for any reason, the dispatcher stops.

mod suspects;

use std::{
    future::poll_fn,
    mem::{replace, take},
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use esker_db_api::{Backoff, Instant};
use futures_util::future::{Either, select, try_join};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::suspects::Suspect;
use super::{
    ClaimedJob, Dispatcher,
    alarms::{self, Alarm, Alarms},
    claim_planner::{ClaimPlanner, QueueQuota, Readiness},
    lookahead::Lookahead,
    lost_claims::UnansweredClaim,
    maintenance,
    slots::Slots,
    standby::{Deferral, Standby},
    unused_places::{PATIENCE, UnusedPlaces},
};
use crate::{
    Admission, BoxFuture, ClaimReply, ClaimRequest, Error, Exchange, JobHandle, NextTime, Outcome, QueuePoll,
    Result, channels,
    queues::queue::new_token,
    worker::{
        isolation::Permits,
        start::{Assignment, Placement},
    },
};

/// If the next job is further away than this, the worker checks whether the clock was set back.
const LONG_WAIT: Duration = Duration::from_mins(1);

/// Claims jobs and sends them to `jobs`, until the dispatcher stops or an error is not transient.
pub(super) fn run(
    dispatcher: &Dispatcher,
    slots: Slots,
    jobs: mpsc::UnboundedSender<Vec<ClaimedJob>>,
) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let stopping = &dispatcher.stopping;
        let _stop = stopping.drop_guard_ref();

        let mut backoff = Backoff::default();
        let (alarms, standby) = loop {
            match stopping.run_until_cancelled(prepare(dispatcher)).await {
                Some(Ok(prepared)) => break prepared,
                Some(Err(error)) => back_off(dispatcher, error, &mut backoff).await?,
                None => return Ok(()),
            }
        };

        let mut claims = ClaimLoop {
            dispatcher,
            slots,
            jobs,
            alarms,
            standby,
            planner: ClaimPlanner::new(dispatcher.queues.len(), dispatcher.engine.longest_turn()),
            histories: vec![QueueHistory::default(); dispatcher.queues.len()],
            lookahead: Lookahead::default(),
            has_new_jobs: false,
            is_waiting: false,
            last_attempts_wait_until: None,
        };

        while !stopping.is_cancelled() {
            match claims.step().await {
                Ok(true) => backoff.reset(),
                Ok(false) => {}
                Err(error) => {
                    claims.standby.hand_over_all();
                    claims
                        .slots
                        .pause_for(back_off(dispatcher, error, &mut backoff))
                        .await?;
                }
            }
        }

        drop(claims);
        dispatcher.lost_claims.finish(&dispatcher.grace_expired).await;
        Ok(())
    })
}

/// Starts listening for wakes, and reads the queues' settings if prefetching depends on them.
async fn prepare(dispatcher: &Dispatcher) -> Result<(Alarms, Standby)> {
    let channels = dispatcher
        .queues
        .iter()
        .map(|queue| channels::queue(&queue.name))
        .collect();
    let names = dispatcher.queues.iter().map(|queue| queue.name.clone()).collect();
    let (wakes, standby) = try_join(
        alarms::listen(&*dispatcher.engine, channels),
        Standby::listen(dispatcher.engine.clone(), names),
    )
    .await?;

    if dispatcher.queues.iter().any(|queue| queue.may_prefetch()) {
        maintenance::read_settings(dispatcher).await?;
    }
    Ok((Alarms::new(dispatcher.engine.clone(), wakes), standby))
}

/// Pauses after a transient error. Returns any other error.
async fn back_off(dispatcher: &Dispatcher, error: Error, backoff: &mut Backoff) -> Result<()> {
    if !error.is_transient() {
        return Err(error);
    }

    let only_queue = (dispatcher.queues.len() == 1).then(|| dispatcher.queues[0].name.as_str());
    tracing::warn!(
        queue = only_queue,
        error = error.report(),
        "could not claim jobs; retrying"
    );
    dispatcher.stopping.run_until_cancelled(backoff.wait()).await;
    Ok(())
}

/// Yields until claimed jobs have been started, and then sent to their processes. A poll would delay them.
async fn let_handlers_start() {
    let mut turns = 0..2;
    poll_fn(|cx| match turns.next() {
        Some(_) => {
            cx.waker().wake_by_ref();
            Poll::Pending
        }
        None => Poll::Ready(()),
    })
    .await;
}

/// What earlier claims and polls have shown about a queue.
#[derive(Clone, Default)]
struct QueueHistory {
    /// If the last claim got no job, the lowest priority that it would have accepted.
    empty_claim: Option<i64>,
    /// The pause before the next try. It grows while polls see ready jobs that claims do not get, for example because
    /// other transactions have locked them.
    contention: Backoff,
    /// The distant due time that last caused a check whether the clock was set back (CX-14).
    checked_time: Option<i64>,
    /// True if only the safety interval has made the queue a candidate. If a claim then gets a job, that job's wake was
    /// lost, which the engine counts (CW-05).
    lacks_wake: bool,
    unused_places: UnusedPlaces,
}

/// The state that the loop keeps between its steps.
struct ClaimLoop<'d> {
    dispatcher: &'d Dispatcher,
    slots: Slots,
    /// Sends the claimed jobs to the dispatcher, which runs their handlers.
    jobs: mpsc::UnboundedSender<Vec<ClaimedJob>>,
    alarms: Alarms,
    standby: Standby,
    /// Tracks each queue's readiness, and divides the free slots among the candidates.
    planner: ClaimPlanner,
    /// One entry for each queue.
    histories: Vec<QueueHistory>,
    lookahead: Lookahead,
    /// True if the latest claim has got jobs, which may not have reached their handlers yet.
    has_new_jobs: bool,
    /// True if nothing can be claimed before the next alarm or free slot.
    is_waiting: bool,
    /// While another dispatcher's suspect holds the permits, this loop claims no last attempts. From this time on, it
    /// claims them without permits (CJ-21).
    last_attempts_wait_until: Option<Instant>,
}

impl ClaimLoop<'_> {
    /// Waits until there may be something to claim, and claims it. Returns `true` if a candidate had a free
    /// slot, so that the step has used the database, and the back-off after errors can be reset.
    async fn step(&mut self) -> Result<bool> {
        let stopping = &self.dispatcher.stopping;
        stopping
            .run_until_cancelled(poll_fn(|cx| self.receive(cx)))
            .await
            .transpose()?;

        let has_free_slots = self
            .planner
            .candidates()
            .any(|(queue, _)| self.free_slots(queue) > 0);
        if has_free_slots {
            if take(&mut self.has_new_jobs) && !self.planner.to_poll().is_empty() {
                let_handlers_start().await;
            }
            // Wait briefly for more short jobs to finish, so that they share one commit.
            self.slots.gather().await;
            stopping
                .run_until_cancelled(self.poll_queues())
                .await
                .transpose()?;
        }

        let quotas = self.planner.plan(|queue| self.free_slots(queue));
        if quotas.is_empty() || stopping.is_cancelled() {
            // There is no claim to share a commit with, so the finished jobs acknowledge themselves.
            self.slots.decline_acks();
            self.is_waiting = true;
            if self.planner.candidates().next().is_none() {
                // No queue has a backlog, so the next claim starts with equal quotas again.
                self.planner.rest();
            }
        } else if self.recheck_urgent_queues() {
            // Only acknowledge. The next step polls again and claims.
            self.exchange(&[], Admission::All, None).await?;
        } else if let Some(suspect) = self.claim(&quotas).await? {
            self.standby.hand_over_all();
            self.isolate(suspect).await?;
        }

        // Leave the queues that may have jobs to other workers if this one cannot claim now.
        for (queue, _) in self.planner.candidates() {
            if self.is_waiting || self.free_slots(queue) == 0 {
                self.standby.hand_over(queue);
            }
        }
        self.lookahead.finish(&mut self.slots).await;
        Ok(has_free_slots)
    }

    /// Marks a queue for a poll if one of its finished jobs has a higher priority than all candidates. Returns `true`
    /// if there is such a queue.
    ///
    /// An equally urgent job may be blocked by the finished one, because both have the same serial key or share a
    /// concurrency limit. So the acknowledgement must come before the next poll and claim.
    fn recheck_urgent_queues(&mut self) -> bool {
        let highest = self.planner.candidates().map(|(_, priority)| priority).max();
        let mut has_any = false;
        for (queue, _) in self
            .slots
            .finished()
            .filter(|(_, priority)| Some(*priority) > highest)
        {
            self.planner.queues[queue] = Readiness::Drained;
            has_any = true;
        }
        has_any
    }

    /// Processes ended jobs and alarms. Returns `Pending` until there may be something to claim.
    fn receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        // Any message from the slots ends the wait, because a slot may have become free.
        self.is_waiting &= !self.slots.receive(cx);

        let mut woken = Vec::new();
        while let Poll::Ready(alarm) = self.alarms.poll_next(cx) {
            match alarm? {
                Alarm::Wake(queue) => woken.push(queue),
                Alarm::Timer(queue) => self.wake(queue, Readiness::Woken),
                Alarm::Safety => {
                    self.is_waiting = false;
                    for (readiness, history) in self.planner.queues.iter_mut().zip(&mut self.histories) {
                        if *readiness == Readiness::Idle {
                            *readiness = Readiness::Drained;
                            history.lacks_wake = true;
                        }
                    }
                }
            }
        }

        // `Standby` decides whether a wake is answered now or deferred. A worker that finds a queue idle announces
        // that, which cancels the deferred wakes of other workers. The announcements are read before the new wakes are
        // noted, so that they cancel only earlier wakes.
        let running = self.slots.running();
        self.standby.receive(cx);
        for queue in woken {
            if self.standby.note_wake(queue, running) {
                self.wake(queue, Readiness::Woken);
            }
        }

        // `take_due` returns the queues whose deferral is over. Its last argument ends the deferrals early.
        //
        // A busy worker *yields*: it defers a wake for a moment, so that an idle worker can claim first. It stops
        // yielding if it is about to claim anyway, because the deferred queue may have a more urgent job (CQ-19). It
        // also stops if a job has finished, because that acknowledgement can share the claim's commit.
        let has_other_work = self.planner.candidates().next().is_some();
        let stops_yielding = has_other_work || self.slots.finished().next().is_some();
        for queue in self
            .standby
            .take_due(cx, Deferral::Yield, running, stops_yielding)
        {
            self.wake(queue, Readiness::Woken);
        }

        // After standing by, another worker has probably taken the job, so `Drained` polls before it claims.
        let has_other_work = self.planner.candidates().next().is_some();
        for queue in self
            .standby
            .take_due(cx, Deferral::Standby, running, has_other_work)
        {
            self.wake(queue, Readiness::Drained);
        }

        if self.is_waiting {
            Poll::Pending
        } else {
            Poll::Ready(Ok(()))
        }
    }

    /// Makes the next step look at a queue.
    fn wake(&mut self, queue: usize, readiness: Readiness) {
        self.is_waiting = false;
        self.planner.queues[queue] = readiness;
        self.histories[queue].lacks_wake = false;
        self.histories[queue].empty_claim = None;
    }

    /// The number of jobs that may be claimed from a queue.
    fn free_slots(&self, queue: usize) -> usize {
        self.slots.free_slots(self.dispatcher.queues[queue].prefetch())
    }

    /// Polls the queues that the planner is unsure about, and updates their readiness.
    async fn poll_queues(&mut self) -> Result<()> {
        let queues = self.planner.to_poll();
        if !queues.is_empty() {
            let names = queues
                .iter()
                .map(|queue| self.dispatcher.queues[*queue].name.clone())
                .collect();

            let asked = Instant::now();
            let polls = self.dispatcher.engine.poll_queues(names).await?;
            self.standby.round_trip = asked.elapsed();

            for (queue, poll) in queues.iter().zip(&polls) {
                self.planner.queues[*queue] = self.note_poll(*queue, *poll);
            }
            for (queue, poll) in queues.into_iter().zip(polls) {
                if let QueuePoll::BehindTenant(_) = poll {
                    self.take_unused_places(queue).await?;
                }
            }
        }
        Ok(())
    }

    /// Makes a queue a candidate if it gets places that other queues have left unused.
    async fn take_unused_places(&mut self, queue: usize) -> Result<()> {
        let Dispatcher { engine, queues, .. } = self.dispatcher;
        let most = self.free_slots(queue);
        let places = &mut self.histories[queue].unused_places;
        if places.take(&**engine, &queues[queue].name, most).await? {
            self.wake(queue, Readiness::Woken);
        }
        Ok(())
    }

    /// Sets the timer of a polled queue, and returns its readiness.
    fn note_poll(&mut self, queue: usize, poll: QueuePoll) -> Readiness {
        let history = &mut self.histories[queue];
        let empty_claim = history.empty_claim.take();
        match poll {
            // The last claim accepted any priority and got nothing, so other transactions have locked the ready jobs.
            QueuePoll::Ready { .. } if empty_claim == Some(i64::MIN) => {
                self.alarms.set_after(queue, history.contention.pause());
                Readiness::Idle
            }
            QueuePoll::Ready { priority, now } => {
                // Set the timer to the next second. A more urgent job may become due then, which causes no wake.
                self.alarms
                    .set_at(queue, Some(NextTime::new(now.saturating_add(1), now)));
                // If the last claim should have got this job and did not, the job is locked. The jobs behind it may
                // have any priority, so the queue gets the lowest rank.
                let is_locked = empty_claim.is_some_and(|wanted| priority >= wanted);
                Readiness::Ready(if is_locked { i64::MIN } else { priority })
            }
            QueuePoll::Idle(time) | QueuePoll::BehindTenant(time) => {
                history.contention.reset();
                // A long wait may result from a clock that was set back. Check that once for each due time.
                let distant = time.filter(|time| time.wait > LONG_WAIT).map(|time| time.at);
                if distant.is_some() && replace(&mut history.checked_time, distant) != distant {
                    self.dispatcher
                        .maintenance
                        .check_clock(self.dispatcher.queues[queue].name.clone());
                }

                match poll {
                    QueuePoll::BehindTenant(_) => self.alarms.set_within(queue, time, PATIENCE),
                    _ => self.alarms.set_at(queue, time),
                }
                self.standby.note_idle(queue, time, self.slots.running());
                Readiness::Idle
            }
        }
    }

    /// Acknowledges the finished jobs and claims new ones in one commit. Each job on its last attempt gets
    /// one of the permits.
    ///
    /// Sends the claimed jobs to the dispatcher, and returns the first suspect that a claim has met.
    async fn exchange(
        &mut self,
        quotas: &[QueueQuota],
        admission: Admission,
        mut permits: Option<Permits>,
    ) -> Result<Option<Suspect>> {
        let Dispatcher {
            engine,
            queues,
            worker,
            ..
        } = self.dispatcher;

        // A random number that is stored with the claims. It finds their jobs again if the reply is lost.
        let token = new_token();
        let mut exchange = Exchange {
            acks: self.slots.acks(),
            claims: Vec::new(),
            worker: worker.clone(),
            token,
        };
        // Subscribe before the claim, so that its jobs miss no signal. `taken` fires when a claimed job may have been
        // cancelled, and `configured` when the queue's settings have changed.
        let mut receivers = Vec::new();
        let ahead = self.jobs_ahead(quotas, admission);
        for quota in quotas {
            let queue = &queues[quota.queue];
            exchange.claims.push(ClaimRequest {
                queue: queue.name.clone(),
                count: quota.count,
                ahead,
                min_priority: quota.min_priority,
                admission,
            });
            receivers.push((
                queue.taken.subscribe(),
                queue.may_prefetch().then(|| queue.configured.subscribe()),
            ));
        }

        let asked = Instant::now();
        // A stop does not interrupt the exchange. Otherwise jobs could be claimed that nobody works on. If the reply is
        // slow, the claims that the exchange may have made are renewed meanwhile, so that they do not expire.
        let names = quotas.iter().map(|quota| &queues[quota.queue].name);
        let renewing = self.dispatcher.lost_claims.renew_while_overdue(names, token);
        let Either::Left((reply, _)) = select(engine.exchange(exchange), pin!(renewing)).await else {
            unreachable!("the renewals never end")
        };
        let reply = reply.inspect_err(|error| {
            self.slots.fail_acks(error);
            if error.outcome() == Outcome::Unknown {
                self.note_unanswered(quotas, admission, token);
            }
        })?;

        self.slots.confirm_acks(&reply.acked);
        self.slots.begin_batch(asked.elapsed());
        // If the claim has replaced finished jobs, adapt the size of later quotas to how well the first was filled.
        if !reply.acked.is_empty() && !quotas.is_empty() {
            self.planner
                .resize(quotas[0].count, reply.claims[0].jobs.len().min(quotas[0].count));
        }
        self.note_claims(quotas, &reply.claims);

        // Give each claimed job a slot. The jobs share the timers for the first renewal of their claims.
        let first_renewals = Arc::default();
        let mut suspect = None;
        let mut jobs = Vec::new();
        for ((quota, reply), (taken, configured)) in quotas.iter().zip(reply.claims).zip(receivers) {
            // A claim also marks jobs as dead, such as those without attempts left. The dispatcher reports them.
            self.dispatcher.deaths.add(reply.dead);
            for (position, claimed) in reply.jobs.into_iter().enumerate() {
                let is_last = claimed.job.attempts >= claimed.job.options.max_attempts;
                jobs.push(ClaimedJob {
                    handle: JobHandle::new(engine.clone(), claimed, worker.clone(), asked),
                    last_attempt: permits
                        .as_mut()
                        .filter(|_| is_last)
                        .and_then(|permits| permits.split(1)),
                    assignment: Assignment {
                        queue: Arc::clone(&queues[quota.queue]),
                        slot: self.slots.occupy(quota.queue),
                        first_renewals: Arc::clone(&first_renewals),
                        taken: taken.clone(),
                        configured: configured.clone(),
                        alone: None,
                        ahead_until: (position >= quota.count).then(|| self.lookahead.begin_wait()),
                    },
                });
            }

            // Keep the first suspect. If it is claimed, it is the last job of its claim, and waits for `start`.
            if let Some(job) = reply.risky.filter(|job| job.is_suspect && suspect.is_none()) {
                let start = CancellationToken::new();
                if let Some(claimed) = jobs.last_mut().filter(|_| job.is_claimed) {
                    claimed.assignment.alone = Some(start.clone());
                    // A suspect that has yet to wait for all permits must not hold one of them. With `UpToSuspect`,
                    // `isolate` has done that wait already.
                    claimed
                        .last_attempt
                        .take_if(|_| admission != Admission::UpToSuspect);
                }
                suspect = Some(Suspect {
                    queue: quota.queue,
                    job,
                    start,
                });
            }
        }

        self.has_new_jobs = !jobs.is_empty();
        if self.has_new_jobs && self.jobs.send(jobs).is_err() {
            unreachable!("jobs are received until this sender is dropped")
        }
        Ok(suspect)
    }

    /// The number of jobs to claim ahead. Beside another queue's claim, they could take the slots of its jobs.
    fn jobs_ahead(&mut self, quotas: &[QueueQuota], admission: Admission) -> usize {
        let [quota] = quotas else { return 0 };
        let is_allowed = self.dispatcher.gate.placement == Placement::SingleJobProcesses
            && !self.dispatcher.queues[quota.queue].may_prefetch()
            && admission != Admission::UpToSuspect
            && !self.planner.is_queue_starving();
        if is_allowed {
            self.lookahead.plan(self.slots.slowest())
        } else {
            0
        }
    }

    /// Records claims that have failed but may have committed, so that `lost_claims` finds and releases their jobs.
    fn note_unanswered(&self, quotas: &[QueueQuota], admission: Admission, token: i64) {
        for quota in quotas {
            self.dispatcher.lost_claims.add(UnansweredClaim {
                queue: self.dispatcher.queues[quota.queue].name.clone(),
                token,
                admits_suspect: admission == Admission::UpToSuspect,
                failed_at: Instant::now(),
            });
        }
    }

    /// Updates each queue's readiness and history from the jobs that its claim returned.
    fn note_claims(&mut self, quotas: &[QueueQuota], replies: &[ClaimReply]) {
        let claims = quotas.iter().zip(replies);
        let served: Vec<usize> = claims
            .clone()
            .filter(|(_, reply)| !reply.jobs.is_empty())
            .map(|(quota, _)| quota.queue)
            .collect();
        self.planner.served(&served);

        for (quota, reply) in claims {
            let history = &mut self.histories[quota.queue];
            let readiness = &mut self.planner.queues[quota.queue];

            if let Some(last) = reply.jobs.last() {
                self.standby.note_job(quota.queue);
                history.contention.reset();
                if take(&mut history.lacks_wake) {
                    self.dispatcher.engine.note_lost_wake();
                }
                if let Readiness::Ready(priority) = readiness {
                    *priority = last.job.priority;
                }
            }

            // If the claim has stopped at a last attempt for lack of permits, try the queue again after a pause.
            // Otherwise, a claim that got fewer jobs than it asked for has probably drained the queue.
            if let Some(last_attempt) = reply.risky.filter(|job| !job.is_suspect) {
                *readiness = Readiness::Idle;
                self.standby.hand_over(quota.queue);
                self.alarms.set_after(quota.queue, history.contention.pause());
                self.last_attempts_wait_until
                    .get_or_insert_with(|| Instant::now() + last_attempt.longest_wait());
            } else if reply.jobs.len() < quota.count && reply.risky.is_none() {
                *readiness = Readiness::Drained;
                history.empty_claim = reply.jobs.is_empty().then_some(quota.min_priority);
            }
        }
    }
}
