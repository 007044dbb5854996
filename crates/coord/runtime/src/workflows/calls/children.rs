//! Lets a handler spawn child jobs, and list them (CP-05, CP-12).
//!
//! A spawn is a step that has children, so a later run does not enqueue them again. `joins.rs` waits for them.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::atomic::Ordering::Relaxed,
};

use super::{permanent_error, requests::unless_refused, run_holding_back_error, step_name, wrong_step_kind};
use crate::{
    CheckedJob, Child, Effects, Joined, Name, NewJob, Queue, Step, StepAction, StepReply, Transaction,
    worker::{attempt::Attempt, error::JobError},
    workflows::{reading::read_children, replay::rank::Rank},
};

impl Attempt {
    /// Enqueues jobs as children of this one, unless an earlier run has done so under this name (CP-05).
    /// [`join`](Self::join) waits for them.
    ///
    /// A child can be in any queue. It must not have a unique key or an idempotency key, nor the serial key
    /// of this job or of one of its ancestors.
    pub async fn spawn(
        &self,
        name: &str,
        queue: &Queue,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<(), JobError> {
        let (call, name) = self.begin_call(name)?;
        let reserved = self.reserve(&name)?;
        let jobs = check_children(queue, jobs)?;

        let body = async {
            match self.reach_step(&call, &name).await? {
                Some(step) if step.children.is_none() => return Err(wrong_step_kind(&name)),
                // An earlier run has spawned the children.
                Some(step) => {
                    // A step that an earlier release of Esker has saved has no order, and goes first.
                    call.wait_for_permit(Rank::Recorded(step.begin_order.unwrap_or(0)))
                        .await;
                }
                None => {
                    self.admit_new_step(&call, &name).await?;
                    call.wait_for_permit(Rank::Start).await;

                    // The step and its children are committed together.
                    let live = jobs.len() as u64;
                    let mut transaction =
                        Transaction::new(self.retrying(|| self.handle.engine.begin()).await?);
                    if !self.write_spawn(&mut transaction, &name, queue, jobs).await? {
                        return Err(wrong_step_kind(&name));
                    }
                    transaction.commit().await?;

                    // Cache the step as it is stored: no child has ended, and all are live.
                    let mut replay = self.replay();
                    let mut step = Step::named(&name);
                    step.children = Some((Joined::default(), live));
                    step.begin_order = Some(replay.next_order());
                    replay.remember(&name, step);
                }
            }
            reserved.keep();
            Ok(())
        };
        run_holding_back_error(&call, body).await
    }

    /// Like [`spawn`](Self::spawn), inside the handler's transaction. If that is rolled back, the handler may
    /// call this again.
    pub async fn spawn_in(
        &self,
        effects: &mut Effects<'_>,
        name: &str,
        queue: &Queue,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<(), JobError> {
        let (call, name) = self.begin_call(name)?;
        call.refuse_nesting(&name)?;
        let jobs = check_children(queue, jobs)?;

        // The hash identifies the children within this run, and is not stored. If the step exists, the hash tells a
        // retry of this call from a different call that reuses the name.
        let mut hash = DefaultHasher::new();
        for job in &jobs {
            (&queue.name, &job.payload).hash(&mut hash);
        }

        let body = async {
            let is_new = self.write_spawn(effects, &name, queue, jobs).await?;

            // A new step locks the job until the handler's transaction ends. This flag makes the run's other writes
            // time out, rather than wait for that lock forever.
            self.transaction.has_locked_job.fetch_or(is_new, Relaxed);
            if !is_new
                && self
                    .reach_step(&call, &name)
                    .await?
                    .is_some_and(|step| step.children.is_none())
            {
                return Err(wrong_step_kind(&name));
            }

            self.replay()
                .reserve_for_children(&name, (!is_new).then(|| hash.finish()))
        };
        call.run(body).await
    }

    /// Saves the step, and enqueues its children. Returns `false` if the step already exists.
    async fn write_spawn(
        &self,
        effects: &mut Effects<'_>,
        name: &Name,
        queue: &Queue,
        jobs: Vec<CheckedJob>,
    ) -> Result<bool, JobError> {
        let spawn = StepAction::Spawn(self.handle.claim.clone());
        let StepReply::Stored(_) = self.write_in(effects, name, spawn).await? else {
            return Ok(false);
        };

        if !jobs.is_empty() {
            // `Adopt` makes the enqueued jobs the children of the step. Only then are their declared keys known.
            let ids = effects.engine().enqueue(queue.name.clone(), jobs).await?;
            let adopt = self.step_call(name, StepAction::Adopt(ids));
            if let StepReply::Stored(Some(key)) = unless_refused(effects.engine().step(adopt).await?)? {
                return Err(JobError::fail(format!(
                    "a child must not have the serial key {key:?} of its parent or another ancestor, because each would wait \
                     for the other; give the child another key, or none"
                )));
            }
        }
        Ok(true)
    }

    /// Returns the children with this name in the order of their spawn, with their results (CP-12).
    ///
    /// The list is not saved. If a later run must see the same list, call this inside a [`step`](Self::step).
    pub async fn children(&self, name: &str) -> Result<Vec<Child>, JobError> {
        let call = self.sequencer.enter();
        let name = step_name(name)?;
        let read = || read_children(&*self.handle.engine, &self.queue, self.id, name.clone());
        Ok(call.run(self.retrying(read)).await?)
    }
}

/// Applies the queue's options to the jobs, and rejects the keys that could deduplicate a child.
fn check_children(
    queue: &Queue,
    jobs: impl IntoIterator<Item = impl Into<NewJob>>,
) -> Result<Vec<CheckedJob>, JobError> {
    let jobs = CheckedJob::batch(jobs, queue.options()).map_err(permanent_error)?;
    if jobs.iter().any(|job| job.keys.unique_key.is_some()) {
        return Err(JobError::fail(
            "a child must not have a unique key, because another job could take its place",
        ));
    }
    if jobs.iter().any(|job| job.extras.idempotency_key.is_some()) {
        return Err(JobError::fail(
            "a child must not have an idempotency key, because another job could take its place",
        ));
    }
    Ok(jobs)
}
