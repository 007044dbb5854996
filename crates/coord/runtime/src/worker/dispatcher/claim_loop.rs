//! The loop that claims jobs for all queues of a dispatcher (CQ-18).
//!
//! A *candidate* is a queue that may have jobs. Each round has four phases:
//!
//! 1. Wait for a free slot or an *alarm*, which is a wake or a timer (`claim_loop/waiting.rs`).
//! 2. *Poll* the queues whose [`Readiness`] is unknown: read whether they have ready jobs (`claim_loop/polls.rs`).
//! 3. The [`ClaimPlanner`] divides the free slots among the most urgent candidates. Each share is a *quota*.
//! 4. One call to the engine, the *exchange*, acknowledges the finished jobs and claims their replacements in the same
//!    commit (`claim_loop/exchange.rs`). If it meets a suspect, that job runs alone (`claim_loop/suspects.rs`).
//!
//! [`Standby`] keeps all workers from reacting to each wake. The other workers may rely on this one, so it *hands over*
//! each queue from which it cannot claim.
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
mod waiting;

use std::{future::poll_fn, mem::take, task::Poll};

use esker_db_api::{Backoff, Instant};
use futures_util::future::try_join;
use tokio::sync::mpsc;

use super::{
    ClaimedJob, Dispatcher,
    alarms::{self, Alarms},
    claim_planner::{ClaimPlanner, Readiness},
    lookahead::Lookahead,
    maintenance,
    slots::Slots,
    standby::Standby,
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
            next_round: NextRound::AtOnce,
            last_attempts_wait_until: None,
        };

        while !stopping.is_cancelled() {
            match claims.run_round().await {
                Ok(RoundOutcome::UsedDatabase) => backoff.reset(),
                Ok(RoundOutcome::NothingToClaim) => {}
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
enum RoundOutcome {
    /// A candidate had a free slot, so the database was asked, and works.
    UsedDatabase,
    NothingToClaim,
}

/// When the loop begins its next round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NextRound {
    AtOnce,
    /// The last round could claim nothing, and only an alarm or a free slot can change that.
    AfterAlarmOrSlot,
}

/// The state that the loop keeps between its rounds.
struct ClaimLoop<'d> {
    dispatcher: &'d Dispatcher,
    slots: Slots,
    jobs: mpsc::UnboundedSender<Vec<ClaimedJob>>,
    alarms: Alarms,
    standby: Standby,
    planner: ClaimPlanner,
    /// Indexed by queue.
    histories: Vec<QueueHistory>,
    /// Decides how many jobs to claim ahead.
    lookahead: Lookahead,
    /// True if the latest claim has got jobs, which may not have reached their handlers yet.
    has_new_jobs: bool,
    next_round: NextRound,
    /// While another dispatcher's suspect holds the permits, this loop claims no last attempts. From this time on, it
    /// claims them without permits (CJ-21).
    last_attempts_wait_until: Option<Instant>,
}

impl ClaimLoop<'_> {
    /// Waits until there may be something to claim, and claims it.
    async fn run_round(&mut self) -> Result<RoundOutcome> {
        let stopping = &self.dispatcher.stopping;
        stopping
            .run_until_cancelled(poll_fn(|cx| self.poll_next_round(cx)))
            .await
            .transpose()?;

        let has_free_slots = self
            .planner
            .candidates()
            .any(|(queue, _)| self.free_slots(queue) > 0);
        if has_free_slots {
            self.prepare_claim().await?;
        }

        let quotas = self.planner.plan(|queue| self.free_slots(queue));
        if quotas.is_empty() || stopping.is_cancelled() {
            self.go_idle();
        } else if self.mark_urgent_queues_for_poll() {
            // Only acknowledge. The next round polls again and claims.
            self.exchange(&[], Admission::All, None).await?;
        } else if let Some(suspect) = self.claim(&quotas).await? {
            self.standby.hand_over_all();
            self.isolate(suspect).await?;
        }

        self.hand_over_unserved_queues();
        self.lookahead.finish(&mut self.slots).await;
        Ok(if has_free_slots {
            RoundOutcome::UsedDatabase
        } else {
            RoundOutcome::NothingToClaim
        })
    }

    /// Lets the latest jobs start and the short ones finish, and then polls the queues whose readiness is unknown.
    async fn prepare_claim(&mut self) -> Result<()> {
        if take(&mut self.has_new_jobs) && !self.planner.to_poll().is_empty() {
            let_handlers_start().await;
        }
        // Wait briefly for more short jobs to finish, so that they share one commit.
        self.slots.gather().await;

        let stopping = &self.dispatcher.stopping;
        stopping
            .run_until_cancelled(self.poll_queues())
            .await
            .transpose()?;
        Ok(())
    }

    /// Ends a round that claims nothing.
    fn go_idle(&mut self) {
        // There is no claim to share a commit with, so the finished jobs acknowledge themselves.
        self.slots.decline_acks();
        self.next_round = NextRound::AfterAlarmOrSlot;
        if self.planner.candidates().next().is_none() {
            // No queue has a backlog, so the next claim starts with equal quotas again.
            self.planner.reset_batch_size();
        }
    }

    /// Leaves the queues that may have jobs to other workers, if this one cannot claim from them now.
    fn hand_over_unserved_queues(&mut self) {
        for (queue, _) in self.planner.candidates() {
            if self.next_round == NextRound::AfterAlarmOrSlot || self.free_slots(queue) == 0 {
                self.standby.hand_over(queue);
            }
        }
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

    /// The number of jobs that may be claimed from a queue.
    fn free_slots(&self, queue: usize) -> usize {
        self.slots.free_slots(self.dispatcher.queues[queue].prefetch())
    }
}
