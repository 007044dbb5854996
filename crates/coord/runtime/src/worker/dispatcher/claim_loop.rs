//! The loop that claims jobs for all queues of a dispatcher (CQ-18).
//!
//! Each round waits for a free slot or an [`Alarm`], and *polls* the queues whose [`Readiness`] is unknown: it reads
//! whether they have ready jobs. The [`ClaimPlanner`] then divides the free slots among the most urgent *candidates*,
//! which are the queues that may have jobs. One call to the engine, the *exchange*, acknowledges the finished jobs and
//! claims their replacements in the same commit (`claim_loop/exchange.rs`).
//!
//! [`Standby`] keeps all workers from reacting to each wake. `claim_loop/suspects.rs` lets a suspect run alone.
//!
//! # Invariants
//!
//! - The loop listens for wakes before its first claim, so it misses no enqueue between the two.
//! - At most one exchange is in flight. A stop lets it finish. If its outcome is unknown, `lost_claims.rs` releases the
//!   jobs that it may have claimed.
//! - Each claimed job occupies a slot before the dispatcher receives it.
//! - A suspect starts only after the dispatcher's other jobs have ended. Nothing is claimed while it runs.
//! - When the loop ends for any reason, the dispatcher stops.

mod exchange;
mod suspects;

use std::{
    future::poll_fn,
    mem::{replace, take},
    task::{Context, Poll},
    time::Duration,
};

use esker_db_api::{Backoff, Instant};
use futures_util::future::try_join;
use tokio::sync::mpsc;

use super::{
    ClaimedJob, Dispatcher,
    alarms::{self, Alarm, Alarms},
    claim_planner::{ClaimPlanner, Readiness},
    lookahead::Lookahead,
    maintenance,
    slots::Slots,
    standby::{Deferral, Standby},
    unused_places::{UNUSED_PLACE_TIMEOUT, UnusedPlaces},
};
use crate::{Admission, BoxFuture, Error, NextTime, QueuePoll, Result, channels};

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
            is_waiting_for_alarm_or_slot: false,
            last_attempts_wait_until: None,
        };

        while !stopping.is_cancelled() {
            match claims.run_round().await {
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
    clock_checked_for: Option<i64>,
    /// True if only the safety interval has made the queue a candidate. If a claim then gets a job, that job's wake was
    /// lost, which the engine counts (CW-05).
    lacks_wake: bool,
    unused_places: UnusedPlaces,
}

/// The state that the loop keeps between its rounds.
struct ClaimLoop<'d> {
    dispatcher: &'d Dispatcher,
    slots: Slots,
    jobs: mpsc::UnboundedSender<Vec<ClaimedJob>>,
    alarms: Alarms,
    standby: Standby,
    planner: ClaimPlanner,
    histories: Vec<QueueHistory>,
    lookahead: Lookahead,
    /// True if the latest claim has got jobs, which may not have reached their handlers yet.
    has_new_jobs: bool,
    is_waiting_for_alarm_or_slot: bool,
    /// While another dispatcher's suspect holds the permits, this loop claims no last attempts. From this time on, it
    /// claims them without permits (CJ-21).
    last_attempts_wait_until: Option<Instant>,
}

impl ClaimLoop<'_> {
    /// Waits until there may be something to claim, and claims it. Returns `true` if a candidate had a free slot, so
    /// that the round has used the database, and the back-off after errors can be reset.
    async fn run_round(&mut self) -> Result<bool> {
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
            self.is_waiting_for_alarm_or_slot = true;
            if self.planner.candidates().next().is_none() {
                // No queue has a backlog, so the next claim starts with equal quotas again.
                self.planner.reset_batch_size();
            }
        } else if self.recheck_urgent_queues() {
            // Only acknowledge. The next round polls again and claims.
            self.exchange(&[], Admission::All, None).await?;
        } else if let Some(suspect) = self.claim(&quotas).await? {
            self.standby.hand_over_all();
            self.isolate(suspect).await?;
        }

        // Leave the queues that may have jobs to other workers if this one cannot claim now.
        for (queue, _) in self.planner.candidates() {
            if self.is_waiting_for_alarm_or_slot || self.free_slots(queue) == 0 {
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
        self.is_waiting_for_alarm_or_slot &= !self.slots.receive(cx);

        let mut woken = Vec::new();
        while let Poll::Ready(alarm) = self.alarms.poll_next(cx) {
            match alarm? {
                Alarm::Wake(queue) => woken.push(queue),
                Alarm::Timer(queue) => self.wake(queue, Readiness::Woken),
                Alarm::Safety => {
                    self.is_waiting_for_alarm_or_slot = false;
                    for (readiness, history) in self.planner.queues.iter_mut().zip(&mut self.histories) {
                        if *readiness == Readiness::Idle {
                            *readiness = Readiness::Drained;
                            history.lacks_wake = true;
                        }
                    }
                }
            }
        }

        // An announcement of another worker cancels deferred wakes. The announcements are read before the new wakes are
        // noted, so that they cancel only earlier wakes.
        let running = self.slots.running();
        self.standby.receive(cx);
        for queue in woken {
            if self.standby.note_wake(queue, running) {
                self.wake(queue, Readiness::Woken);
            }
        }

        // A busy worker stops yielding if it is about to claim anyway, because the deferred queue may have a more
        // urgent job (CQ-19). It also stops if a job has finished, because that acknowledgement can share the claim's
        // commit.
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

        if self.is_waiting_for_alarm_or_slot {
            Poll::Pending
        } else {
            Poll::Ready(Ok(()))
        }
    }

    /// Makes the next round look at a queue.
    fn wake(&mut self, queue: usize, readiness: Readiness) {
        self.is_waiting_for_alarm_or_slot = false;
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
                if distant.is_some() && replace(&mut history.clock_checked_for, distant) != distant {
                    self.dispatcher
                        .maintenance
                        .check_clock(self.dispatcher.queues[queue].name.clone());
                }

                match poll {
                    QueuePoll::BehindTenant(_) => self.alarms.set_within(queue, time, UNUSED_PLACE_TIMEOUT),
                    _ => self.alarms.set_at(queue, time),
                }
                self.standby.note_idle(queue, time, self.slots.running());
                Readiness::Idle
            }
        }
    }
}
