//! Answers the calls of a forwarded run.
//!
//! Each call becomes the same method call on the job's `Attempt`. If a step has no saved result, Esker first sends the
//! message `run`, and the program does the step's work and sends the outcome.

use esker_coord_runtime::{JobError, JoinOptions, Remote, StepAttempt, StepOutcome, StepPolicy};
use futures_util::FutureExt as _;
use serde::Serialize;
use tokio::sync::oneshot;

use super::{ForwardedRun, protocol_error};
use crate::{
    messages::{AttemptFields, Json, Outgoing, RunMessage, to_json},
    options::{ceil_seconds, duration},
};

impl ForwardedRun<'_> {
    /// Makes a call and returns its answer.
    pub(super) async fn answer_to(
        &self,
        call: u64,
        message: RunMessage,
    ) -> Result<Outgoing<'static>, JobError> {
        let answer = match message {
            RunMessage::Step {
                name,
                max_attempts,
                backoff_base_s,
                fail_on_crash,
                under_lock,
                ..
            } => {
                let policy = StepPolicy {
                    max_attempts,
                    backoff_base_s: backoff_base_s.map(ceil_seconds),
                    fails_on_crash: fail_on_crash,
                    is_outside_of_locks: !under_lock,
                };
                let work = |attempt| self.work(call, attempt).map(Ok);
                Remote::step(self.job, &name, policy, work).await?.map(Some)
            }
            RunMessage::Join {
                name,
                seconds,
                allow_dead,
                ..
            } => {
                let options = JoinOptions::new()
                    .timeout(seconds.map(duration))
                    .allow_dead(allow_dead);
                let joined = Remote::join(self.job, &name, options).await?;
                joined.map(|counts| counts.as_ref().map(to_json))
            }
            message => Ok(self.call(message).await?),
        };
        Ok(match answer {
            Ok(value) => Outgoing::Answer { call, value },
            Err(error) => Outgoing::StepError { call, error },
        })
    }

    /// Makes a call that has no saved error, and returns its value if it has one.
    async fn call(&self, message: RunMessage) -> Result<Option<Json>, JobError> {
        let job = self.job;
        Ok(match message {
            RunMessage::Saved { name, .. } => job.saved(&name).await?,
            RunMessage::Patched { name, .. } => Some(to_json(&job.patched(&name).await?)),
            RunMessage::RetirePatch { name, .. } => job.retire_patch(&name).await.map(|()| None)?,
            RunMessage::Sleep { name, seconds, .. } => {
                job.sleep(&name, duration(seconds)).await.map(|()| None)?
            }
            RunMessage::Wait { name, seconds, .. } => job.wait(&name, duration(seconds)).await?,
            RunMessage::Receive { name, seconds, .. } => job.receive(&name, duration(seconds)).await?,
            RunMessage::Spawn {
                name,
                queue,
                payloads,
                options,
                ..
            } => {
                let queue = self
                    .store
                    .inspected_queue(&queue)
                    .map_err(|error| JobError::fail(error.report()))?;
                let jobs: Result<Vec<_>, _> = payloads
                    .iter()
                    .map(|payload| options.job(payload.get().to_owned()))
                    .collect();
                job.spawn(&name, &queue, jobs.map_err(JobError::fail)?)
                    .await
                    .map(|()| None)?
            }
            RunMessage::Children { name, .. } => Some(children_to_json(&job.children(&name).await?)),
            // This is unrelated to the reports of failed runs.
            RunMessage::Report { value, .. } => {
                Some(to_json(&Remote::report_progress(job, value.get()).await?))
            }
            _ => unreachable!("only calls come here"),
        })
    }

    /// Lets the program do the work of a step, and waits for the outcome.
    async fn work(&self, call: u64, attempt: StepAttempt) -> StepOutcome {
        let (sender, result) = oneshot::channel();
        self.running_steps.borrow_mut().insert(call, sender);

        let attempt = AttemptFields {
            attempt: attempt.number,
            max_attempts: attempt.max_attempts,
            name: &attempt.stored_name,
        };
        self.send_answer(&Outgoing::Run { call, attempt });
        result.await.expect("the sender is dropped only with its call")
    }

    /// Passes the outcome of a step's work to the call that waits for it in [`Self::work`].
    pub(super) fn end_work(&self, call: u64, outcome: StepOutcome) -> Result<(), JobError> {
        let work = self.running_steps.borrow_mut().remove(&call);
        let _dropped = work
            .ok_or_else(|| protocol_error(format!("the call {call} is no step that runs")))?
            .send(outcome);
        Ok(())
    }

    /// Sends `run` or `answer`. The program counts both, and reports that count as `seen` in `idle`.
    pub(super) fn send_answer(&self, message: &Outgoing<'_>) {
        self.answers_sent.update(|answers_sent| answers_sent + 1);
        self.is_busy.set(true);
        self.channel.send(message);
    }
}

fn children_to_json(all: &[esker_coord_runtime::Child]) -> Json {
    #[derive(Serialize)]
    struct Child {
        id: i64,
        state: &'static str,
        result: Option<Json>,
    }

    let child = |child: &esker_coord_runtime::Child| Child {
        id: child.id,
        state: child.state(),
        result: child.result_as().ok().flatten(),
    };
    to_json(&all.iter().map(child).collect::<Vec<_>>())
}
