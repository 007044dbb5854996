//! The claim loop's one write: it acknowledges the finished jobs, claims new ones, and gives each of those a slot.

use std::{mem::take, pin::pin, sync::Arc};

use esker_db_api::Instant;
use futures_util::future::{Either, select};
use tokio_util::sync::CancellationToken;

use super::{ClaimLoop, suspects::Suspect};
use crate::{
    Admission, ClaimReply, ClaimRequest, Exchange, JobHandle, Outcome, Result,
    queues::queue::new_token,
    worker::{
        dispatcher::{
            ClaimedJob, Dispatcher,
            claim_planner::{QueueQuota, Readiness},
            lost_claims::UnansweredClaim,
        },
        isolation::Permits,
        start::{Assignment, Placement},
    },
};

impl ClaimLoop<'_> {
    /// Acknowledges the finished jobs and claims new ones in one commit. Each job on its last attempt gets
    /// one of the permits.
    ///
    /// Sends the claimed jobs to the dispatcher, and returns the first suspect that a claim has met.
    pub(super) async fn exchange(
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

        // The token finds the claimed jobs again if the reply is lost.
        let token = new_token();
        let mut exchange = Exchange {
            acks: self.slots.acks(),
            claims: Vec::new(),
            worker: worker.clone(),
            token,
        };
        // Subscribe before the claim, so that its jobs miss no signal.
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
                queue.maybe_cancelled.subscribe(),
                queue.may_prefetch().then(|| queue.settings_changed.subscribe()),
            ));
        }

        let requested_at = Instant::now();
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
        self.slots.begin_batch(requested_at.elapsed());
        // If the claim has replaced finished jobs, adapt the size of later quotas to how well the first was filled.
        if !reply.acked.is_empty() && !quotas.is_empty() {
            self.planner
                .adapt_batch_size(quotas[0].count, reply.claims[0].jobs.len().min(quotas[0].count));
        }
        self.note_claims(quotas, &reply.claims);

        let first_renewals = Arc::default();
        let mut suspect = None;
        let mut jobs = Vec::new();
        for ((quota, reply), (maybe_cancelled, settings_changed)) in
            quotas.iter().zip(reply.claims).zip(receivers)
        {
            self.dispatcher.deaths.add(reply.dead);
            for (position, claimed) in reply.jobs.into_iter().enumerate() {
                let is_last = claimed.job.attempts >= claimed.job.options.max_attempts;
                jobs.push(ClaimedJob {
                    handle: JobHandle::new(engine.clone(), claimed, worker.clone(), requested_at),
                    last_attempt_permit: permits
                        .as_mut()
                        .filter(|_| is_last)
                        .and_then(|permits| permits.split(1)),
                    assignment: Assignment {
                        queue: Arc::clone(&queues[quota.queue]),
                        slot: self.slots.occupy(quota.queue),
                        first_renewals: Arc::clone(&first_renewals),
                        maybe_cancelled: maybe_cancelled.clone(),
                        settings_changed: settings_changed.clone(),
                        start_alone: None,
                        ahead_until: (position >= quota.count).then(|| self.lookahead.begin_wait()),
                    },
                });
            }

            // Keep the first suspect. If it is claimed, it is the last job of its claim, and waits for `start`.
            if let Some(job) = reply.risky.filter(|job| job.is_suspect && suspect.is_none()) {
                let start = CancellationToken::new();
                if let Some(claimed) = jobs.last_mut().filter(|_| job.is_claimed) {
                    claimed.assignment.start_alone = Some(start.clone());
                    // A suspect that has yet to wait for all permits must not hold one of them. With `UpToSuspect`,
                    // `isolate` has done that wait already.
                    claimed
                        .last_attempt_permit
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
        self.planner.note_served(&served);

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
                *readiness = Readiness::NeedsPoll;
                history.empty_claim_min_priority = reply.jobs.is_empty().then_some(quota.min_priority);
            }
        }
    }
}
