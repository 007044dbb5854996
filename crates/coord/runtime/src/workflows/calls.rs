//! Runs or replays one step, and has the helpers that all calls of a handler share (CP-*).
//!
//! Each [`Call`] registers with the sequencer, reserves its step's name (`calls/names.rs`), and looks the step up in the
//! run's [cache](super::replay::Replay). It then waits for a permit, before it returns a saved value or starts new work.
//! `calls/requests.rs` has its requests to the store.
//!
//! A step is stored with two *orders*, which are positions among the job's steps: `begin_order` for its beginning, and
//! `answer_order` for the moment at which the handler got its value. A replay returns the values in that order.

mod changes;
mod children;
pub(crate) mod joins;
mod names;
mod patches;
mod requests;
mod waits;

use std::sync::atomic::Ordering::Relaxed;

use serde::{Serialize, de::DeserializeOwned};

use self::waits::StepDeadline;
use super::replay::{rank::Rank, sequencer::Call};
use crate::{
    Error, Name, Payload, Step, StepAction, StepReply, encode,
    worker::{attempt::Attempt, error::JobError},
};

impl Attempt {
    /// Runs `work` and saves its value, unless one is saved under this name. This is one attempt of a step.
    pub(super) async fn run_step<T, F>(&self, name: &str, work: impl FnOnce() -> F) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        let call = self.sequencer.enter();
        let name = step_name(name)?;
        let reserved = self.reserve(&name)?;

        let body = async {
            let value = match self.reach_step(&call, &name).await? {
                // A step without a value is a wait or a sleep that has not ended, and one with children is a spawn.
                Some(step) if step.value.is_none() || step.children.is_some() => {
                    return Err(wrong_step_kind(&name));
                }
                Some(step) if step.is_signal() => return Err(taken_by_signal(&name)),
                Some(step) => self.await_value(&call, step, StepDeadline::UNUSED).await?,
                None => {
                    self.wait_to_start(&call, &name).await?;
                    let value = encode(&call.run_work(Box::pin(work())).await?).map_err(permanent_error)?;
                    self.save(&call, &name, value).await?
                }
            };

            // A call without a value frees its name, so that the handler can try the step again.
            reserved.keep();
            self.decode(&name, &value)
        };
        run_holding_back_error(&call, body).await
    }

    /// Waits until the work of a step that is not saved may begin. That includes the check whether the step shows a
    /// change of the handler's code.
    async fn wait_to_start(&self, call: &Call<'_>, name: &Name) -> Result<(), JobError> {
        self.admit_new_step(call, name).await?;
        call.wait_for_permit(Rank::Start).await;
        // A worker that is shutting down starts no new work, and gives the job back to its queue. That
        // would release its locks, so a job with one uses the grace period.
        if self.stopping.is_cancelled() && !self.holds_lock() {
            return Err(JobError::release());
        }
        if self.replay().has_lost_claim {
            return Err(lost_claim());
        }
        Ok(())
    }

    /// Saves the result of a step, and returns the stored value once the call has its permit. If the step was already
    /// stored, that earlier value is returned.
    async fn save(&self, call: &Call<'_>, name: &Name, value: Payload) -> Result<Payload, JobError> {
        let order = self.replay().next_order();
        let mut save = self.step_call(name, StepAction::Save(self.handle.claim.clone(), value.clone()));
        save.order = Some(order);
        save.delivers_value = true;

        let mut step = Step::named(name);
        let reply = self.write_step(save).await;

        // `Stored` means that this request has saved the value, and `Value` that the step already had one. After a
        // repeated request, that value may come from the first try of this very save.
        let has_repeated_request = self.replay().has_repeated_request;
        match reply {
            Ok(StepReply::Stored(_)) => {
                step.value = Some(value);
                step.begin_order = Some(order);
                step.answer_order = Some(order);
                self.replay().remember(name, step.clone());
            }
            // The step's own work has saved the value with `save_in`.
            Ok(StepReply::Value(earlier)) if earlier == value && !has_repeated_request => {
                step.value = Some(earlier);
                step.begin_order = Some(order);
            }
            // The stored value may also come from a signal, or from a write whose reply was lost.
            Ok(StepReply::Value(_)) => {
                step = self.stored_step(name).await?.ok_or_else(lost_claim)?;
                if step.is_signal() {
                    return Err(taken_by_signal(name));
                }
                self.replay().remember(name, step.clone());
            }
            Ok(_) => return Err(wrong_step_kind(name)),
            Err(error) => {
                // The write may have succeeded despite the error. A replay would then return the value at this order,
                // so the error is returned at the same place among the values.
                call.wait_to_fail(Rank::Recorded(order)).await;
                return Err(error.after_permit());
            }
        }

        self.await_value(call, step, StepDeadline::UNUSED).await
    }

    /// Like [`saved`](Self::saved), but reads exactly this name, even if it holds a failed try of a workflow's step.
    pub(super) async fn saved_as_stored<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, JobError> {
        let (call, name) = self.begin_call(name)?;
        let body = async {
            let was_loaded = self.replay().is_loaded();
            match self.reach_step(&call, &name).await?.and_then(|step| step.value) {
                // A signal may have arrived since the cache was filled.
                None if was_loaded => self.read_value(&name).await,
                found => Ok(found),
            }
        };

        let value = call.run(body).await?;
        value.map_or(Ok(None), |value| self.decode_unless_empty(&name, &value))
    }

    /// Counts a call of the handler, registers it with the sequencer, and validates the name of its step.
    pub(super) fn begin_call(&self, name: &str) -> Result<(Call<'_>, Name), JobError> {
        self.count_call();
        Ok((self.sequencer.enter(), step_name(name)?))
    }

    /// Counts a new call of the handler, and returns its number. A workflow compares these numbers to learn whether the
    /// handler has made another call after a step's error.
    pub(crate) fn count_call(&self) -> u64 {
        self.call_count.fetch_add(1, Relaxed) + 1
    }

    /// Returns the number of the handler's latest call.
    pub(super) fn latest_call(&self) -> u64 {
        self.call_count.load(Relaxed)
    }

    /// Saves a note, even if the worker is stopping. Without an `order`, it comes after all other steps. The run must
    /// have read its steps.
    pub(super) async fn save_note(&self, name: &str, order: Option<i64>) -> Result<(), JobError> {
        let action = StepAction::Save(self.handle.claim.clone(), Payload::new("true"));
        let mut save = self.step_call(&step_name(name)?, action);
        save.order = order.or_else(|| Some(self.replay().next_order()));
        self.sequencer.enter().run(self.write_step(save)).await.map(drop)
    }

    /// Returns a step's place in the order of the job's steps, if this run knows the step.
    pub(super) fn saved_order(&self, name: &str) -> Option<i64> {
        let step = self.replay().get(&Name::trusted(name))?;
        Some(step.begin_order.unwrap_or(0))
    }

    /// Notes that the handler has reached a step, and returns it from the cache. All steps are read at the first call, and
    /// again if this step may have been stored since.
    pub(super) async fn reach_step(&self, call: &Call<'_>, name: &Name) -> Result<Option<Step>, JobError> {
        if !self.replay().is_loaded() {
            call.wait_for_permit(Rank::Load).await;
        }

        let (is_loaded, may_be_stale) = {
            let replay = self.replay();
            (replay.is_loaded(), replay.may_be_stale(name))
        };
        if !is_loaded || may_be_stale && self.is_stored(name).await? {
            let steps = self.stored_steps().await?;

            if !is_loaded {
                self.expect_steps(&steps);

                // This run has saved these steps in a transaction before its first read, so they count as reached.
                let written = self.replay().unconfirmed_names();
                for name in written {
                    self.sequencer.note_reached(name.as_str());
                }
            }
            self.replay().load(steps, name);
        }

        self.sequencer.note_reached(name.as_str());
        Ok(self.replay().get(name))
    }

    /// Decodes the value of a step. If the job dies of the error, a signal can correct the value (CP-10).
    pub(crate) fn decode<T: DeserializeOwned>(&self, name: &Name, value: &Payload) -> Result<T, JobError> {
        value.decode().map_err(|error| {
            let text = format!(
                "the value of the step {:?} cannot be read: {}",
                name.as_str(),
                error.report()
            );
            self.undecodable(text).about(name.clone())
        })
    }

    /// Like [`decode`](Self::decode), for a wait. Its value is empty after a timeout.
    pub(super) fn decode_unless_empty<T: DeserializeOwned>(
        &self,
        name: &Name,
        value: &Payload,
    ) -> Result<Option<T>, JobError> {
        (!value.as_bytes().is_empty())
            .then(|| self.decode(name, value))
            .transpose()
    }
}

impl Call<'_> {
    /// Fails inside the work of another step. A replay skips the work of a saved step, so it would never reach this call.
    fn refuse_nesting(&self, name: &Name) -> Result<(), JobError> {
        if self.is_nested() {
            return Err(nested_step_error(name.as_str()));
        }
        Ok(())
    }
}

pub(super) fn nested_step_error(step: &str) -> JobError {
    JobError::fail(format!(
        "the step {step:?} is inside another, but steps cannot be nested"
    ))
}

/// Runs the body of a call, and holds back its error until no other step's work is running. Otherwise `try_join!` would
/// drop that work. An error that is marked with `after_permit` has waited already.
pub(super) fn run_holding_back_error<T>(
    call: &Call<'_>,
    body: impl Future<Output = Result<T, JobError>>,
) -> impl Future<Output = Result<T, JobError>> {
    let body = Box::pin(body);
    call.run(async move {
        let mut result = body.await;
        if let Err(error) = &mut result
            && !std::mem::take(&mut error.has_had_permit)
        {
            call.wait_to_fail(Rank::Failure).await;
        }
        result
    })
}

pub(crate) fn step_name(name: &str) -> Result<Name, JobError> {
    Name::new(name).map_err(permanent_error)
}

/// Converts an error that another attempt would have too, so that the job is not retried.
#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
pub(crate) fn permanent_error(error: Error) -> JobError {
    JobError::fail(error.report())
}

/// The error for a name that was saved by another kind of call, such as `spawn` instead of `step`.
pub(super) fn wrong_step_kind(name: &Name) -> JobError {
    JobError::fail(format!(
        "the name {:?} belongs to another kind of step",
        name.as_str()
    ))
}

fn lost_claim() -> JobError {
    JobError::retry("the claim was lost before the step was saved")
}

fn taken_by_signal(name: &Name) -> JobError {
    JobError::fail(format!(
        "a signal has taken the name of the step {:?}; redrive the job from that step to discard the signal",
        name.as_str()
    ))
}
