//! Lets a handler wait for the children that it has spawned (CP-05, CP-12).
//!
//! A join has no step of its own. Once the children have all ended, their counts are saved as the value of the spawn's step.

use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{run_holding_back_error, step_name, waits::StepDeadline};
use crate::{
    ErrorRecord, Joined, StepAction, StepError,
    worker::{attempt::Attempt, error::JobError},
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
                self.within(&timer, timeout, self.wait_for_children(name)).await?
            }
            None => Some(self.wait_for_children(name).await?),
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

    async fn wait_for_children(&self, name: &str) -> Result<SavedJoin, JobError> {
        let (call, name) = self.begin_call(name)?;
        let body = async {
            let found = self
                .reach_step(&call, &name)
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
}
