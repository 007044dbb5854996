//! Steps in Rust: typed values, panics, and errors that end the run (WORK-13).
//!
//! A replay gets the saved errors of its steps, so the handler must see no others. Any other error, such as a lost connection
//! to the store, *interrupts* the run: the step never returns, and the worker drops the handler.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use esker_db_api::panic_message;
use futures_util::FutureExt as _;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::{
    calls::nested_step_error,
    retries::{StepAttempt, StepOutcome, StepPolicy},
    step_error::StepError,
};
use crate::{
    ErrorRecord, Name, Payload, to_exact_json,
    worker::{
        attempt::Attempt,
        error::{FailureAction, JobError},
    },
};

impl Attempt {
    /// Runs or replays a step, and returns its value or the error of its last attempt. `work` is called once for each
    /// new attempt, as often as `policy` allows.
    pub(crate) async fn typed_step<T, F>(
        &self,
        name: &str,
        policy: StepPolicy,
        mut work: impl FnMut() -> F,
    ) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, JobError>>,
    {
        if self.sequencer.is_inside_call() {
            return self.interrupt(nested_step_error(name)).await;
        }

        let begin_attempt = |attempt: StepAttempt| {
            outcome_of(name, attempt.number, catch_unwind(AssertUnwindSafe(&mut work)))
        };

        // The inner `Err` is the step's saved error, which the handler gets. The outer one interrupts the run.
        let error = match Box::pin(self.retry_step(name, policy, begin_attempt)).await {
            Ok(Ok(value)) => match self.decode_step(name, &value) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            },
            Ok(Err(error)) => return Err(StepError::saved(name, &error)),
            Err(error) => error,
        };
        self.interrupt(error).await
    }

    pub(super) fn decode_step<T: DeserializeOwned>(
        &self,
        name: &str,
        value: &RawValue,
    ) -> Result<T, JobError> {
        self.decode(&Name::trusted(name), &Payload::new(value.get().to_owned()))
    }
}

/// Runs the attempt of a step that has the number `attempt`. `work` is the result of calling the step's closure: its
/// future, or its panic.
///
/// Returns the outcome to save, which is a value or a failure. A panic is a failure that can be retried. `Err`
/// interrupts the run, and nothing is saved.
async fn outcome_of<T: Serialize>(
    step: &str,
    attempt: i64,
    work: thread::Result<impl Future<Output = Result<T, JobError>>>,
) -> Result<StepOutcome, JobError> {
    let ended = match work {
        Ok(work) => AssertUnwindSafe(work).catch_unwind().await,
        Err(panic) => Err(panic),
    };
    let error = match ended {
        Ok(Ok(value)) => {
            let not_json =
                |error| JobError::fail(format!("the result of the step {step:?} is not JSON: {error}"));
            return to_exact_json(&value).map(StepOutcome::Value).map_err(not_json);
        }
        Ok(Err(error)) => error,
        Err(panic) => JobError::retry(format!("panicked: {}", panic_message(&*panic))),
    };

    let delay = match error.action {
        FailureAction::Retry(delay) => delay,
        FailureAction::Fail => None,
        // A snooze, a release or the like is a request about the whole job, and not a failure of the step.
        _ => return Err(error),
    };
    let message = error.text().unwrap_or_default();
    tracing::warn!(step, attempt, error = message, "a step has failed");
    Ok(StepOutcome::Failed {
        // The saved record has a class name for the exceptions of Python and Node. Rust always uses `Error`.
        error: ErrorRecord::encode("Error", message),
        delay,
        is_permanent: error.action == FailureAction::Fail,
    })
}
