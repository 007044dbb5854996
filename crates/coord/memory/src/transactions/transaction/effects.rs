//! The operations of a [transaction](super).
//!
//! An operation leaves the committed data as it is. It takes up to four steps, in this order:
//!
//! 1. It *holds* the resources on which its result depends, and waits if another transaction has them.
//! 2. It *previews* its result on a clone of the committed state that includes the transaction's earlier changes.
//! 3. It *locks* the jobs that must stay as they are, so that no worker claims them.
//! 4. It *records* the change as a closure, with the channel to wake. Each later preview runs that closure again, and so
//!    does the commit.

use std::{collections::BTreeSet, future::ready, ops::RangeInclusive};

use esker_coord_api::{
    BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, EngineEffects, Job, LocalName, Name, NewEvent,
    Payload, ReadFrom, Result, SavedOffset, StepCall, StepReply, StreamEvent, channels,
};

use super::MemoryTransaction;
use crate::{
    engine::cancel,
    queues::{Row, enqueue::Placement},
    schedules::Schedules,
    state::State,
    transactions::lock_manager::Resource,
    workflows::step_calls,
};

impl MemoryTransaction {
    /// Holds the stream if the transaction has published to it. The caller is about to rely on the offsets of those
    /// events, which another publisher would shift.
    async fn hold_published(&mut self, stream: &Name) -> Result<()> {
        if self.published.contains_key(stream) {
            self.hold(Resource::Stream(stream.clone())).await?;
        }
        Ok(())
    }

    /// Records events, and returns their positions among the transaction's events in this stream, counted from 1.
    fn record_events(&mut self, stream: Name, events: Vec<NewEvent>) -> Result<RangeInclusive<i64>> {
        let now = self.shared.clock.now();
        let count = i64::try_from(events.len()).unwrap_or(i64::MAX);
        let wake = channels::stream(&stream);
        let name = stream.clone();
        self.record(Some(wake), move |state| {
            for event in &events {
                state.streams.publish(&name, event.clone(), now);
            }
        })?;

        let published = self.published.entry(stream).or_default();
        *published += count;
        Ok(*published - count + 1..=*published)
    }

    /// Records a new job and returns its id. If the job is a duplicate by its idempotency key or its unique key, this
    /// returns the id of the existing job instead. The caller must hold both keys.
    fn enqueue_one(&mut self, queue: &Name, job: CheckedJob) -> Result<i64> {
        let job = self.shared.state().jobs.with_declared(queue, job);
        let now = self.shared.clock.now();
        if job.extras.idempotency_key.is_some()
            && let Some(first) =
                self.preview(|state| state.jobs.idempotency_keys.first_job(queue, &job, now))?
        {
            return Ok(first);
        }

        let mut state = self.shared.state();
        let placement = match job.keys.unique() {
            None => Placement::New { replaced: None },
            Some(_) => {
                // `preview` would release the state before the key's holder is locked.
                let mut preview = state.clone();
                self.apply(&mut preview);
                preview.jobs.placement(queue, &job, now)
            }
        };

        // Workers must not claim the job that has the key, or the placement would be wrong at the commit.
        let key_holder = match placement {
            Placement::New { replaced } => replaced,
            Placement::Taken { holder, .. } => Some(holder),
        };
        self.locked_jobs
            .extend(key_holder.filter(|id| state.jobs.try_lock(*id)));
        let id = match placement {
            // The id is used up even if the transaction is rolled back.
            Placement::New { .. } => state.jobs.next_id(),
            Placement::Taken { holder, .. } => holder,
        };
        drop(state);

        let row = Row::new(id, queue.clone(), job, now);
        self.record(Some(channels::queue(queue)), move |state| {
            state.jobs.put(&placement, row.clone());
        })?;
        Ok(id)
    }

    /// Records a change of the schedules, and returns what it gives at present.
    fn change_schedules<T>(&mut self, change: impl Fn(&mut Schedules) -> T + Send + 'static) -> Result<T> {
        let result = self.preview(|state| change(&mut state.schedules))?;
        self.record(Some(channels::schedules()), move |state| {
            drop(change(&mut state.schedules));
        })?;
        Ok(result)
    }
}

/// Returns the resources to hold while these jobs are enqueued: their idempotency keys (CJ-34), and then their unique
/// keys (CJ-12). The idempotency keys are sorted, so that two batches take them in the same order.
pub(crate) fn key_resources(queue: &Name, jobs: &[CheckedJob]) -> Vec<Resource> {
    let key = |job: &CheckedJob| Some(Resource::Key(queue.clone(), job.keys.unique()?.0.to_owned()));
    let sorted: BTreeSet<_> = jobs
        .iter()
        .filter_map(|job| job.extras.idempotency_key.clone())
        .collect();
    let idempotency_keys = sorted
        .into_iter()
        .map(|key| Resource::IdempotencyKey(queue.clone(), key));
    idempotency_keys.chain(jobs.iter().filter_map(key)).collect()
}

impl EngineEffects for MemoryTransaction {
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        Box::pin(async move {
            for resource in key_resources(&queue, &jobs) {
                self.hold(resource).await?;
            }
            let enqueue = |job| self.enqueue_one(&queue, job);
            jobs.into_iter().map(enqueue).collect()
        })
    }

    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        let now = self.shared.clock.now();
        // An acknowledgement succeeds if the claim is valid, and the transaction has not acknowledged the job before.
        let ack = |claim: &Claim| {
            let jobs = &mut self.shared.state().jobs;
            let is_acked = !self.acked.contains(&claim.id) && jobs.lock_if_claimed(&queue, claim, now);
            self.acked.extend(is_acked.then_some(claim.id));
            is_acked
        };
        let acked: Vec<bool> = claims.iter().map(ack).collect();

        // The queue is woken only if a concurrency limit makes other jobs wait for the end of one of these.
        let ids = self.acked.clone();
        let frees_capacity = ids
            .iter()
            .any(|id| self.shared.state().jobs.counts_against_limit(*id));
        let recorded = self.record(frees_capacity.then(|| channels::queue(&queue)), move |state| {
            for id in &ids {
                state.jobs.finish(*id, now);
            }
        });
        Box::pin(ready(recorded.map(|()| acked)))
    }

    fn cancel(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let cancel_family = move |state: &mut State, wakes: &mut Vec<Channel>| {
                let mut family = state.jobs.family(&queue, id);
                family.retain(|(queue, id)| cancel(&mut state.jobs, queue, *id, wakes));
                family
            };
            let mut wakes = Vec::new();
            let cancelled = self.preview(|state| cancel_family(state, &mut wakes))?;

            let mut state = self.shared.state();
            let ids = cancelled.iter().map(|(_, id)| *id);
            self.locked_jobs.extend(ids.filter(|id| state.jobs.try_lock(*id)));
            drop(state);

            self.wakes.append(&mut wakes);
            self.record(None, move |state| drop(cancel_family(state, &mut Vec::new())))?;
            Ok(cancelled.len() as u64)
        })
    }

    fn schedule(&mut self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        let now = self.shared.clock.now();
        Box::pin(ready(
            self.change_schedules(move |all| all.set(schedule.clone(), now)),
        ))
    }

    fn unschedule(&mut self, name: Name) -> BoxFuture<'_, Result<bool>> {
        Box::pin(ready(self.change_schedules(move |all| all.remove(&name))))
    }

    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        Box::pin(async move {
            self.hold(Resource::Stream(stream.clone())).await?;
            // Nobody else can publish to the stream until this transaction ends, so its events will follow `last`.
            let last = self.shared.state().streams.last(&stream);
            let positions = self.record_events(stream, events)?;
            Ok(positions.map(|position| last + position).collect())
        })
    }

    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>> {
        Box::pin(ready(self.record_events(stream, events).map(drop)))
    }

    fn notify(&mut self, channel: Name, _payload: Payload) -> BoxFuture<'_, Result<()>> {
        Box::pin(ready(self.record(Some(channels::notify(&channel)), |_| ())))
    }

    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        Box::pin(async move {
            // The offset may be that of an event of this transaction.
            if offset > self.shared.state().streams.last(&stream) {
                self.hold_published(&stream).await?;
            }

            let save = move |state: &mut State| {
                let streams = &mut state.streams;
                streams.save_offset(&stream, consumer.clone(), offset, &from)
            };
            let saved = self.preview(&save)?;
            self.record(None, move |state| {
                save(state);
            })?;
            Ok(saved)
        })
    }

    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        Box::pin(async move {
            self.hold(Resource::Consumer(stream.clone(), consumer.clone()))
                .await?;
            self.preview(|state| state.streams.offset(&stream, &consumer))
        })
    }

    fn consumer_version(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<i64>>> {
        Box::pin(ready(
            self.preview(|state| state.streams.version(&stream, &consumer)),
        ))
    }

    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        Box::pin(ready(self.preview(|state| state.jobs.get(&queue, id).cloned())))
    }

    fn read(
        &mut self,
        stream: Name,
        from: ReadFrom,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        Box::pin(async move {
            if let ReadFrom::Saved(consumer) = &from {
                self.hold(Resource::Consumer(stream.clone(), consumer.clone()))
                    .await?;
            }
            self.hold_published(&stream).await?;
            self.preview(|state| state.streams.read(&stream, &from, limit))
        })
    }

    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            for resource in step_calls::resources(&call) {
                self.hold(resource).await?;
            }
            let now = self.shared.clock.now();
            let reply = self.preview(|state| state.jobs.step(&call, now))?;

            // The call has only run on a clone. The commit repeats it without checking the
            // claim, so the job is locked until then, and no other worker can take it over.
            if reply != StepReply::Refused {
                if call.claim().is_some() {
                    self.shared.state().jobs.set_locked(call.job, true);
                    self.locked_jobs.push(call.job);
                }
                self.record(None, move |state| drop(state.jobs.step_unchecked(&call, now)))?;
            }
            Ok(reply)
        })
    }
}
