//! Lets a handler spawn child jobs and wait for them (CP-05, CP-12).
//!
//! A spawn is a step that has children, so a later run does not enqueue them again. Its value is the result of the
//! join, which is saved when they have all ended.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    permanent_error, run_holding_back_error, step_name, unless_refused, waits::StepDeadline, wrong_step_kind,
};
use crate::{
    CheckedJob, Child, Effects, ErrorRecord, Joined, Name, NewJob, Queue, Step, StepAction, StepError,
    StepReply, Transaction,
    worker::{attempt::Attempt, error::JobError},
    workflows::{reading::read_children, replay::rank::Rank},
};

/// The options of one [join](Attempt::join_with).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[must_use]
pub struct JoinOptions {
    timeout: Option<Duration>,
    allows_dead: bool,
}

impl JoinOptions {
    /// Returns the defaults: no timeout, and a dead child is an error.
    pub fn new() -> Self {
        Self::default()
    }

    /// Ends the join this long after its first call. The children keep running.
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.timeout = timeout.into();
        self
    }

    /// With `true`, dead children are only [counted](Joined::dead).
    pub fn allow_dead(mut self, allows_dead: bool) -> Self {
        self.allows_dead = allows_dead;
        self
    }
}

/// The value of a spawn whose children have ended.
#[derive(Deserialize)]
struct SavedJoin {
    #[serde(flatten)]
    counts: Joined,
    /// The upgrade to 0.2.0 sets this in the joins that had returned their counts.
    #[serde(default)]
    allows_dead: bool,
}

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
            match self.find_step(&call, &name).await? {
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
                    if !self.spawn_checked(&mut transaction, &name, queue, jobs).await? {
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
            let is_new = self.spawn_checked(effects, &name, queue, jobs).await?;

            // A new step locks the job until the handler's transaction ends. This flag makes the run's other writes
            // time out, rather than wait for that lock forever.
            self.transaction.has_locked_job.fetch_or(is_new, Relaxed);
            if !is_new
                && self
                    .find_step(&call, &name)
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
    async fn spawn_checked(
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

    /// Waits until each child with this name is done, dead or cancelled, and returns the counts (CP-05).
    /// Meanwhile the job [sleeps](Self::sleep). Fails with a [`StepError`] if a child is dead.
    ///
    /// The counts are saved. If a dead child is redriven before this job has begun another step, its next run
    /// joins again.
    pub async fn join(&self, name: &str) -> Result<Joined, JobError> {
        let joined = self.join_with(name, JoinOptions::new()).await?;
        Ok(joined.expect("the join has no timeout"))
    }

    /// Like [`join`](Self::join), but returns `None` if the children have not ended within `timeout` of the
    /// first call (CP-12). They keep running, and the job may cancel them or join them again.
    pub async fn join_within(&self, name: &str, timeout: Duration) -> Result<Option<Joined>, JobError> {
        self.join_with(name, JoinOptions::new().timeout(timeout)).await
    }

    /// Like [`join`](Self::join), with options. Returns `None` at their timeout.
    pub async fn join_with(&self, name: &str, options: JoinOptions) -> Result<Option<Joined>, JobError> {
        let joined = Box::pin(self.join_children(name, options)).await?;
        Ok(joined.map_err(|error| StepError::saved(name, &error))?)
    }

    /// The inner error is that of dead children, which each replay gets too.
    pub(crate) async fn join_children(
        &self,
        name: &str,
        options: JoinOptions,
    ) -> Result<Result<Option<Joined>, Box<RawValue>>, JobError> {
        let saved = match options.timeout {
            // The timeout is a step with a name of its own, which races against the join.
            Some(timeout) => {
                let timer = self.next_timeout(step_name(name)?.as_str());
                self.within(&timer, timeout, self.saved_join(name)).await?
            }
            None => Some(self.saved_join(name).await?),
        };

        match saved {
            Some(SavedJoin { counts, allows_dead })
                if counts.dead > 0 && !allows_dead && !options.allows_dead =>
            {
                self.replay().run.failures.joins.insert(name.to_owned());
                self.wait_for_running_steps().await;
                let all = counts.done + counts.dead + counts.cancelled;
                let message = format!(
                    "{} of {all} children are dead; redrive them, and then this job",
                    counts.dead
                );
                Ok(Err(ErrorRecord::encode(ErrorRecord::DEAD_CHILDREN, &message)))
            }
            saved => Ok(Ok(saved.map(|saved| saved.counts))),
        }
    }

    async fn saved_join(&self, name: &str) -> Result<SavedJoin, JobError> {
        let (call, name) = self.begin_call(name)?;
        let body = async {
            let found = self
                .find_step(&call, &name)
                .await?
                .filter(|step| step.children.is_some());
            let mut step = found.ok_or_else(|| {
                JobError::fail(format!(
                    "no children were spawned under the name {:?}",
                    name.as_str()
                ))
            })?;

            // The saved counts are out of date if a child that they count as dead was redriven since. The join is then
            // reopened, unless the handler has begun a step after it got the counts, because that step may depend on
            // them.
            if step.has_revived_children()
                && step
                    .answer_order
                    .is_some_and(|order| self.replay().ends_with(order))
            {
                // The timeouts of `join_within` are steps of their own. Those that have not fired start anew.
                let timeouts = self.replay().open_timeouts(&name);
                for name in timeouts.iter().chain([&name]) {
                    self.write_step(self.step_call(name, StepAction::Reopen(self.handle.claim.clone())))
                        .await?;
                }
                step.value = None;
                step.answer_order = None;
            }

            Ok(self
                .await_value(&call, step, StepDeadline::NEVER)
                .await?
                .decode()?)
        };
        run_holding_back_error(&call, body).await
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
