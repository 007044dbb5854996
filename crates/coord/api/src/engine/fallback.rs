//! Adapts an application's own [`Engine`], a storage backend that implements only the public (*released*) trait, to the
//! internal traits that the store calls. The documentation of [`Engine`] lists what is lost.
//!
//! Each internal call is documented on its trait, and is handled in one of three ways. It is built from public calls
//! where that is possible. If it only serves bookkeeping or statistics, it does nothing and returns an empty result.
//! Otherwise it fails through `lacking`, with the error "this engine cannot ...".
//!
//! The traits cover job queues and their workers, streams, locks, schedules, workflows (jobs that save their progress
//! in *steps*) and administration. A *claim* is a worker's temporary hold on a job, and the claims from one request
//! share a random *token*. A *wake* is a hint to waiting workers that something has changed.

use std::sync::Arc;

use super::{full::FullEngine, lacking};
use crate::{
    BoxFuture, Channel, CheckedSchedule, Child, Claim, Clock, DeadPage, Engine, Error, Inspection, JobPage,
    LocalName, LockAttempt, Name, NextTime, Outcome, QueueSettings, Result, Step, StreamInspection,
    admin::{
        details::{
            Activity, ActivityByQueue, FoundJobs, JobCount, JobDetails, JobFacts, JobList, JobScan,
            MAX_SCANNED,
        },
        engine::AdminEngine,
        old_snapshot::HeldSnapshot,
        slices::engine::SliceEngine,
        tables::Tables,
    },
    locks::engine::{LockEngine, LockReply, LockRequest},
    queues::{
        claim_end::{ClaimEnd, Crash},
        engine::QueueEngine,
        exchange::{Admission, ClaimReply, ClaimRequest, Exchange, ExchangeReply, QueuePoll, RiskyJob},
        extras::{FullJob, JobExtras},
        keyed::{Enqueued, KeyKind},
        owners::{Owners, SettingsEdit},
    },
    schedules::engine::ScheduleEngine,
    streams::{
        engine::{ConsumerDeletion, StoredConsumer, StoredFailure, StreamEngine},
        status::{ConsumerQuery, ConsumerStatus},
    },
    wakes::engine::WakeEngine,
    worker::declined_job::DeclinedJob,
    worker::engine::WorkerEngine,
    workflows::{engine::WorkflowEngine, step_reset::StepReset},
};

/// Wraps an application's engine, and implements `FullEngine` for it.
pub(crate) struct Fallback(pub(crate) Arc<dyn Engine>);

impl FullEngine for Fallback {
    /// Returns the public interface of the engine.
    fn released(&self) -> &dyn Engine {
        &*self.0
    }
}

impl WakeEngine for Fallback {
    fn shares_wakes(&self) -> bool {
        false
    }

    fn wake_others(&self, _channel: Channel) {}
}

impl StreamEngine for Fallback {
    fn newest_offset(&self, stream: Name) -> BoxFuture<'_, Result<i64>> {
        Box::pin(async move {
            let streams = self.0.inspect().await?.streams;
            let found = streams.iter().find(|found| found.name == stream.as_str());
            Ok(found.map_or(0, |found| found.last))
        })
    }

    fn consumer(&self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<StoredConsumer>>> {
        Box::pin(async move {
            let offset = self.0.get_offset(stream, consumer).await?;
            Ok(Some(StoredConsumer {
                offset,
                failure: None,
            }))
        })
    }

    fn set_consumer_failure(
        &self,
        stream: Name,
        consumer: LocalName,
        failure: Option<StoredFailure>,
    ) -> BoxFuture<'_, Result<()>> {
        let _ = (stream, consumer, failure);
        Box::pin(async { Ok(()) })
    }

    fn delete_consumer(
        &self,
        stream: Name,
        consumer: LocalName,
        lock: Name,
    ) -> BoxFuture<'_, Result<ConsumerDeletion>> {
        let _ = (stream, consumer, lock);
        lacking("delete consumers")
    }

    fn delete_stream(&self, stream: Name) -> BoxFuture<'_, Result<u64>> {
        let _ = stream;
        lacking("delete streams")
    }

    fn inspect_streams(&self, first: String, limit: u32) -> BoxFuture<'_, Result<Vec<StreamInspection>>> {
        Box::pin(async move {
            let streams = self.0.inspect().await?.streams.into_iter();
            let from_first = streams.filter(|stream| stream.name >= first);
            Ok(from_first.take(limit as usize).collect())
        })
    }

    fn consumer_statuses(
        &self,
        query: ConsumerQuery,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ConsumerStatus>>> {
        let _ = (query, limit);
        Box::pin(async { Ok(Vec::new()) })
    }
}

impl QueueEngine for Fallback {
    fn enqueue_full(&self, queue: Name, jobs: Vec<FullJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        match jobs.into_iter().map(FullJob::into_plain).collect() {
            Ok(jobs) => self.0.enqueue(queue, jobs),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    fn enqueue_or_find(&self, queue: Name, job: FullJob) -> BoxFuture<'_, Result<Enqueued>> {
        let _ = (queue, job);
        lacking("tell whether an enqueue is a repeat")
    }

    fn find_by_key(&self, queue: Name, kind: KeyKind, key: String) -> BoxFuture<'_, Result<Option<i64>>> {
        let _ = (queue, kind, key);
        lacking("find jobs by their keys")
    }

    fn edit_settings(&self, queue: Name, edit: SettingsEdit) -> BoxFuture<'_, Result<QueueSettings>> {
        let _ = (queue, edit);
        lacking("record the owners of settings")
    }

    fn poll_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<QueuePoll>>> {
        Box::pin(async move {
            let mut polls = Vec::new();
            for queue in queues {
                // `None` stands for the priority of the next job, which the public call does not tell.
                polls.push(QueuePoll::new(self.0.next_work(queue).await?, None));
            }
            Ok(polls)
        })
    }

    /// Returns the most jobs that a worker claims from one queue before the next queue has its turn.
    fn longest_turn(&self) -> usize {
        // Each queue costs a call of its own, so it always pays to take as many jobs as possible from one queue.
        usize::MAX
    }

    fn exchange(&self, exchange: Exchange) -> BoxFuture<'_, Result<ExchangeReply>> {
        Box::pin(exchange_in_parts(&*self.0, exchange))
    }

    fn find_claims(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
    ) -> BoxFuture<'_, Result<Vec<(i64, Option<Crash>)>>> {
        let _ = (queue, worker, token);
        Box::pin(async { Ok(Vec::new()) })
    }

    fn end_claim(
        &self,
        queue: Name,
        claim: Claim,
        end: ClaimEnd,
        crash: Option<Crash>,
    ) -> BoxFuture<'_, Result<bool>> {
        // The public calls can store neither a crash nor the reason for which a worker declines a job.
        let _ = crash;
        match end {
            ClaimEnd::Retry { error, delay } => self.0.retry(queue, claim, error, delay),
            ClaimEnd::Fail(error) => self.0.fail(queue, claim, error),
            ClaimEnd::Release => self.0.release(queue, claim),
            ClaimEnd::Snooze(delay) | ClaimEnd::Decline { delay, .. } => self.0.snooze(queue, claim, delay),
        }
    }

    fn set_attempts(&self, queue: Name, claim: Claim, attempts: i64) -> BoxFuture<'_, Result<()>> {
        let _ = (queue, claim, attempts);
        Box::pin(async { Ok(()) })
    }

    fn add_options(&self, queue: Name, claim: Claim, options: JobExtras) -> BoxFuture<'_, Result<()>> {
        let _ = (queue, claim, options);
        Box::pin(async { Ok(()) })
    }

    fn was_cancelled(&self, claim: Claim) -> BoxFuture<'_, Result<bool>> {
        let _ = claim;
        Box::pin(async { Ok(false) })
    }

    fn report_result(&self, queue: Name, claim: Claim, result: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.0.report(queue, claim, result).await.map(drop) })
    }

    /// Skips the repair of claims after the clock was set back.
    fn cut_leases(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        let _ = queue;
        Box::pin(async { Ok(()) })
    }

    fn run_now(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        let _ = (queue, id);
        lacking("move jobs up")
    }

    fn delete_dead(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<bool>> {
        let _ = (queue, id);
        lacking("delete single dead jobs")
    }

    fn forget_idempotency_keys(&self, queue: Name) -> BoxFuture<'_, Result<()>> {
        let _ = queue;
        Box::pin(async { Ok(()) })
    }
}

impl LockEngine for Fallback {
    fn request_lock(&self, request: LockRequest) -> BoxFuture<'_, Result<LockReply>> {
        let attempt = self.0.try_lock(request.name, request.owner, request.ttl);
        Box::pin(async { Ok(attempt.await?.into()) })
    }

    fn cancel_lock_request(
        &self,
        name: Name,
        _waiter: i64,
        holder: Option<LocalName>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // The public trait releases a lock only by its *fence*, the number of the acquisition. `try_lock` returns
            // the fence if `holder` has the lock. If the lock was free, this takes it for one second and releases it at
            // once.
            if let Some(holder) = holder
                && let LockAttempt::Held { fence, .. } = self.0.try_lock(name.clone(), holder, 1).await?
            {
                self.0.release_lock(name, fence).await?;
            }
            Ok(())
        })
    }

    fn release_lock_unflushed(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.0.release_lock(name, fence)
    }
}

impl ScheduleEngine for Fallback {
    fn schedule_full(&self, schedule: CheckedSchedule, extras: JobExtras) -> BoxFuture<'_, Result<i64>> {
        match extras.ensure_none() {
            Ok(()) => self.0.schedule(schedule),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    fn retract_schedule(&self, name: Name, app: String) -> BoxFuture<'_, Result<bool>> {
        let _ = (name, app);
        lacking("record the owners of schedules")
    }

    /// Skips the repair of schedules after the clock was set back.
    fn rewind_schedules(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

impl WorkerEngine for Fallback {
    fn register_worker(&self, id: i64, description: String) -> BoxFuture<'_, Result<()>> {
        let _ = (id, description);
        Box::pin(async { Ok(()) })
    }

    fn unregister_worker(&self, id: i64) -> BoxFuture<'_, Result<()>> {
        let _ = id;
        Box::pin(async { Ok(()) })
    }

    fn registered_workers(&self) -> BoxFuture<'_, Result<Vec<(String, i64)>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn add_activity(&self, queue: Name, activity: Activity) -> BoxFuture<'_, Result<()>> {
        let _ = (queue, activity);
        Box::pin(async { Ok(()) })
    }

    fn prune_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<NextTime>>> {
        // Nothing is pruned, and `i64::MAX` tells the caller never to ask again.
        Box::pin(async move { Ok(vec![NextTime::new(i64::MAX, 0); queues.len()]) })
    }
}

impl WorkflowEngine for Fallback {
    /// Returns a page of a job's steps, or `None` if the job does not exist.
    fn existing_steps(
        &self,
        queue: Name,
        job: i64,
        after: String,
    ) -> BoxFuture<'_, Result<Option<Vec<Step>>>> {
        Box::pin(async move {
            let page = self.0.steps(queue.clone(), job, after).await?;
            let exists = !page.is_empty() || self.0.get_job(queue, job).await?.is_some();
            Ok(exists.then_some(page))
        })
    }

    fn children(
        &self,
        queue: Name,
        job: i64,
        step: Name,
        after: i64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Child>>> {
        let _ = (queue, job, step, after, limit);
        lacking("list children")
    }

    fn redrive_from(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>> {
        let _ = (queue, id, reset);
        lacking("redrive from a step")
    }

    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        let _ = (queue, id);
        lacking("cancel children")
    }
}

impl AdminEngine for Fallback {
    fn outline(&self, _counts_jobs: bool) -> BoxFuture<'_, Result<Inspection>> {
        self.0.inspect()
    }

    fn owners(&self) -> BoxFuture<'_, Result<Owners>> {
        Box::pin(async { Ok(Owners::default()) })
    }

    fn job_details(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<JobDetails>>> {
        Box::pin(async move {
            let facts = JobFacts {
                now: Clock::system().now(),
                ..JobFacts::default()
            };
            Ok(self
                .0
                .get_job(queue, id)
                .await?
                .map(|job| JobDetails::new(job, facts)))
        })
    }

    fn scan_jobs(&self, queue: Name, list: JobList) -> BoxFuture<'_, Result<JobScan>> {
        Box::pin(async move {
            // One further job lets `JobScan::of` see that the list is longer.
            let limit = i64::try_from(MAX_SCANNED).unwrap_or(i64::MAX) + 1;
            let jobs = match list {
                JobList::Done => Vec::new(),
                JobList::In(crate::Phase::Dead) => {
                    self.0.dead_jobs(queue, DeadPage { after: 0, limit }).await?
                }
                JobList::In(phase) => {
                    self.0
                        .live_jobs(queue, JobPage::default().phase(phase).limit(limit))
                        .await?
                }
            };
            Ok(JobScan::of(
                list,
                jobs.iter().map(|job| (job.id, job.run_at)),
                Clock::system().now(),
            ))
        })
    }

    fn count_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<JobCount>>> {
        Box::pin(async move {
            let mut counts = Vec::new();
            for queue in queues {
                for list in JobList::ALL {
                    counts.push(self.scan_jobs(queue.clone(), list).await?.count());
                }
            }
            Ok(counts)
        })
    }

    fn declined_jobs(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<DeclinedJob>>> {
        let _ = queues;
        Box::pin(async { Ok(Vec::new()) })
    }

    fn search_jobs(&self, text: String, is_thorough: bool) -> BoxFuture<'_, Result<FoundJobs>> {
        let _ = (text, is_thorough);
        lacking("search jobs")
    }

    fn recent_activity(&self, queues: Vec<Name>, minutes: i64) -> BoxFuture<'_, Result<ActivityByQueue>> {
        let _ = (queues, minutes);
        Box::pin(async { Ok(ActivityByQueue::new()) })
    }

    fn oldest_snapshot(&self) -> BoxFuture<'_, Result<Option<HeldSnapshot>>> {
        Box::pin(async { Ok(None) })
    }

    fn slices(&self) -> Option<&dyn SliceEngine> {
        None
    }

    fn tables(&self) -> Option<&dyn Tables> {
        None
    }
}

/// Runs an *exchange*, a worker's combined request to acknowledge finished jobs and to claim new ones, with one public
/// call for each queue and each of the two parts.
///
/// A *suspect* is a job on its last attempt that may have crashed its worker, and must run alone. A request's
/// `Admission` says how to treat one, and `All` gives it no special treatment. The public calls cannot stop before a
/// suspect, so every other `Admission` uses `claim_marked`. That claims up to and including the first suspect, and
/// returns whether its last job is one.
async fn exchange_in_parts(engine: &dyn Engine, exchange: Exchange) -> Result<ExchangeReply> {
    let mut reply = ExchangeReply::default();
    let acks: Vec<_> = exchange.acks_by_queue().collect();
    for (queue, claims) in acks {
        match engine.ack(queue.clone(), claims).await {
            Ok(acked) => reply.acked.extend(acked),
            Err(error) if reply.acked.is_empty() => return Err(error),
            // Earlier acknowledgements are committed, so the error must not say that everything was rolled back.
            Err(error) => return Err(Error::database(error, Outcome::Unknown)),
        }
    }

    let mut has_suspect = false;
    for ClaimRequest {
        queue,
        count,
        admission,
        ..
    } in exchange.claims
    {
        let worker = exchange.worker.clone();
        // After a suspect, the remaining queues get empty replies, so that no further job is claimed beside it.
        let claimed = if has_suspect {
            Ok((Vec::new(), false))
        } else if admission == Admission::All {
            engine
                .claim(queue, worker, exchange.token, count)
                .await
                .map(|jobs| (jobs, false))
        } else {
            engine.claim_marked(queue, worker, exchange.token, count).await
        };
        let (jobs, ends_with_suspect) = match claimed {
            Err(error) if reply.acked.is_empty() && reply.claims.is_empty() => return Err(error),
            // The earlier parts are committed, and their replies must reach the worker. So a failed claim counts as one
            // that found no job.
            claimed => claimed.unwrap_or_default(),
        };

        has_suspect |= ends_with_suspect;
        // `risky` tells the worker that the last of these jobs is a suspect.
        let risky = jobs.last().filter(|_| ends_with_suspect).map(|last| RiskyJob {
            is_suspect: true,
            is_claimed: true,
            visibility_timeout_s: last.job.options.visibility_timeout_s,
        });
        reply.claims.push(ClaimReply {
            jobs,
            risky,
            dead: Vec::new(),
        });
    }

    Ok(reply)
}
