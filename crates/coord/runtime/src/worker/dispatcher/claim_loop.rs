//! The loop that claims jobs for all queues of a dispatcher (CQ-18).
//!
//! Each round waits for a free slot or an [`Alarm`], and *polls* the queues whose [`Readiness`] is unknown: it reads
//! whether they have ready jobs (`claim_loop/polls.rs`). The [`ClaimPlanner`] then divides the free slots among the most
//! urgent *candidates*, which are the queues that may have jobs. Each share is a *quota*. One call to the engine, the
//! *exchange*, acknowledges the finished jobs and claims their replacements in the same commit (`claim_loop/exchange.rs`).
//!
//! [`Standby`] keeps all workers from reacting to each wake, by *deferring* some. The other workers may rely on this one,
//! so it *hands over* each queue from which it cannot claim. `claim_loop/suspects.rs` lets a suspect run alone.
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
mod polls;
mod suspects;

use std::{
    future::poll_fn,
    mem::take,
    task::{Context, Poll},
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
    unused_places::UnusedPlaces,
};
use crate::{Admission, BoxFuture, Error, Result, channels};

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
                Ok(Round::UsedDatabase) => backoff.reset(),
                Ok(Round::NothingToClaim) => {}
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
    empty_claim_min_priority: Option<i64>,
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

/// What a round without an error shows about the database.
enum Round {
    /// A candidate had a free slot, so the database was asked, and works.
    UsedDatabase,
    NothingToClaim,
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
    /// Decides how many jobs to claim ahead.
    lookahead: Lookahead,
    /// True if the latest claim has got jobs, which may not have reached their handlers yet.
    has_new_jobs: bool,
    is_waiting_for_alarm_or_slot: bool,
    /// While another dispatcher's suspect holds the permits, this loop claims no last attempts. From this time on, it
    /// claims them without permits (CJ-21).
    last_attempts_wait_until: Option<Instant>,
}

impl ClaimLoop<'_> {
    /// Waits until there may be something to claim, and claims it.
    async fn run_round(&mut self) -> Result<Round> {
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
        } else if self.mark_urgent_queues_for_poll() {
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
        Ok(if has_free_slots {
            Round::UsedDatabase
        } else {
            Round::NothingToClaim
        })
    }

    /// Marks a queue for a poll if one of its finished jobs has a higher priority than all candidates. Returns `true`
    /// if there is such a queue.
    ///
    /// An equally urgent job may be blocked by the finished one, because both have the same serial key or share a
    /// concurrency limit. So the acknowledgement must come before the next poll and claim.
    fn mark_urgent_queues_for_poll(&mut self) -> bool {
        let highest = self.planner.candidates().map(|(_, priority)| priority).max();
        let mut has_any = false;
        for (queue, _) in self
            .slots
            .finished()
            .filter(|(_, priority)| Some(*priority) > highest)
        {
            self.planner.queues[queue] = Readiness::NeedsPoll;
            has_any = true;
        }
        has_any
    }

    /// Processes ended jobs and alarms. Returns `Pending` until there may be something to claim.
    fn receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        // Any message from the slots ends the wait, because a slot may have become free.
        self.is_waiting_for_alarm_or_slot &= !self.slots.receive(cx);

        let woken = self.receive_alarms(cx)?;

        // An announcement of another worker cancels deferred wakes. The announcements are read before the new wakes are
        // noted, so that they cancel only earlier wakes.
        let running = self.slots.running();
        self.standby.receive(cx);
        for queue in woken {
            if self.standby.note_wake(queue, running) {
                self.reconsider(queue, Readiness::Woken);
            }
        }

        self.end_due_deferrals(cx, running);

        if self.is_waiting_for_alarm_or_slot {
            Poll::Pending
        } else {
            Poll::Ready(Ok(()))
        }
    }

    /// Acts on the timers that have fired. Returns the queues that got a wake, which `standby` may still defer.
    fn receive_alarms(&mut self, cx: &mut Context<'_>) -> Result<Vec<usize>> {
        let mut woken = Vec::new();
        while let Poll::Ready(alarm) = self.alarms.poll_next(cx) {
            match alarm? {
                Alarm::Wake(queue) => woken.push(queue),
                Alarm::Timer(queue) => self.reconsider(queue, Readiness::Woken),
                Alarm::Safety => {
                    self.is_waiting_for_alarm_or_slot = false;
                    for (readiness, history) in self.planner.queues.iter_mut().zip(&mut self.histories) {
                        if *readiness == Readiness::Idle {
                            *readiness = Readiness::NeedsPoll;
                            history.lacks_wake = true;
                        }
                    }
                }
            }
        }
        Ok(woken)
    }

    /// Acts on the deferred wakes whose wait is over. `running` is the number of running jobs.
    fn end_due_deferrals(&mut self, cx: &mut Context<'_>, running: usize) {
        // A busy worker stops yielding if it is about to claim anyway, because the deferred queue may have a more
        // urgent job (CQ-19). It also stops if a job has finished, because that acknowledgement can share the claim's
        // commit.
        let has_other_work = self.planner.candidates().next().is_some();
        let stops_yielding = has_other_work || self.slots.finished().next().is_some();
        for queue in self
            .standby
            .take_due(cx, Deferral::Yield, running, stops_yielding)
        {
            self.reconsider(queue, Readiness::Woken);
        }

        // After standing by, another worker has probably taken the job, so `NeedsPoll` polls before it claims.
        let has_other_work = self.planner.candidates().next().is_some();
        for queue in self
            .standby
            .take_due(cx, Deferral::Standby, running, has_other_work)
        {
            self.reconsider(queue, Readiness::NeedsPoll);
        }
    }

    /// Makes the next round look at a queue.
    fn reconsider(&mut self, queue: usize, readiness: Readiness) {
        self.is_waiting_for_alarm_or_slot = false;
        self.planner.queues[queue] = readiness;
        self.histories[queue].lacks_wake = false;
        self.histories[queue].empty_claim_min_priority = None;
    }

    /// The number of jobs that may be claimed from a queue.
    fn free_slots(&self, queue: usize) -> usize {
        self.slots.free_slots(self.dispatcher.queues[queue].prefetch())
    }
}
