//! Support for handlers that forward their jobs to another process (WORK-03).
//!
//! The real handler, in any language, runs in that process. A handler in Rust relays the process's requests to the
//! job's `Attempt`, and uses `Remote` to reach the attempt's private state from outside this crate.
//!
//! The sequencer gives permits, and lets the job sleep, only while the handler is idle. It recognises the activity of a
//! Rust handler by who holds the handler's waker, but it cannot see into another process. `set_busy`, `keep_awake` and
//! `expect_hidden_work` tell it what that process is doing.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Waker},
};

use serde_json::value::RawValue;

use super::{
    attempt::{Attempt, facts::FailureObserver},
    error::{FailureAction, JobError},
    executors::ExecutorSlot,
};
use crate::{
    JoinOptions, Joined, StepAttempt, StepOutcome, StepPolicy,
    workflows::{calls::step_name, replay::sequencer::Call},
};

type Json = Box<RawValue>;

/// Represents the other process during one run. The functions without `self` need only the attempt.
pub struct Remote<'a> {
    attempt: &'a Attempt,
    /// A placeholder call that stays open while the process is busy.
    busy: Option<Call<'a>>,
}

impl<'a> Remote<'a> {
    /// Prepares the attempt for a handler in another process. The process counts as idle at first.
    pub fn new(attempt: &'a Attempt) -> Self {
        Self { attempt, busy: None }
    }

    /// Sets whether the process is busy. While it is, no call gets its result, and the job does not fall asleep.
    ///
    /// Call this at the end of each poll of the Rust handler, because the sequencer ignores a call that is no longer
    /// polled.
    pub fn set_busy(&mut self, is_busy: bool, cx: &Context<'_>) {
        if is_busy {
            let call = self.busy.get_or_insert_with(|| self.attempt.sequencer.enter());
            call.note_poll(cx.waker());
        } else {
            self.busy = None;
        }
    }

    /// Returns the waker with which to wait for the process's messages. The sequencer takes a clone of the waker in
    /// `cx` for unfinished work, which delays the job's sleep. This waker wakes the same task without that effect.
    pub fn waker(&self, cx: &Context<'_>) -> Waker {
        self.attempt
            .sequencer
            .task_waker()
            .unwrap_or_else(|| cx.waker().clone())
    }

    /// Returns the claim's token, which the SQL functions that acknowledge the job or save a step require.
    ///
    /// [`Attempt::token`] assumes that the caller will save steps in SQL, and makes each later step check the store for
    /// such a value. This method has no such side effect.
    pub fn token(&self) -> i64 {
        self.attempt.handle.token()
    }

    /// Sets the observer that is told if the run fails, in place of the worker's own. Only the first call takes effect.
    pub fn observe(attempt: &Attempt, observer: Arc<dyn FailureObserver>) {
        attempt.observer.get_or_init(|| observer);
    }

    /// Sets whether the job must stay awake, because the handler carries on while a wait is still open (WORK-15).
    pub fn keep_awake(attempt: &Attempt, stays_awake: bool) {
        attempt.sequencer.keep_awake(stays_awake);
    }

    /// Says whether the process may be doing I/O outside of steps. If so, a replay waits for the call that came next in
    /// the earlier run, because the process may still be on its way to it.
    pub fn expect_hidden_work(attempt: &Attempt, is_possible: bool) {
        attempt.sequencer.expect_hidden_work(is_possible);
    }

    /// Runs or replays the attempts of a step, and returns its value, or as the inner error that of its last attempt.
    /// The outer error is not saved, so it must end the run without reaching the handler.
    pub async fn step<F>(
        attempt: &Attempt,
        name: &str,
        policy: StepPolicy,
        work: impl FnMut(StepAttempt) -> F,
    ) -> Result<Result<Json, Json>, JobError>
    where
        F: Future<Output = Result<StepOutcome, JobError>>,
    {
        attempt.retry_step(name, policy, work).await
    }

    /// Like [`Attempt::join_with`]. The errors are those of [`step`](Self::step).
    pub async fn join(
        attempt: &Attempt,
        name: &str,
        options: JoinOptions,
    ) -> Result<Result<Option<Joined>, Json>, JobError> {
        attempt.join_children(name, options).await
    }

    /// Prepares the redrive of a job that dies of this error, and returns the error to store. The worker does that anyway,
    /// so this is for a caller that needs the result.
    pub async fn prepare_redrive(attempt: &Attempt, error: JobError) -> JobError {
        attempt.prepare_redrive(error).await
    }

    /// Sets the job's result, or the reason why it could not be sent. It is stored once the run has succeeded.
    pub fn set_result(attempt: &Attempt, result: Result<Json, String>) {
        attempt.set_result(result);
    }

    /// True if the run ends because its job falls asleep.
    pub fn is_asleep(attempt: &Attempt) -> bool {
        attempt.interruption.sleep_request.get().is_some()
    }

    /// True if the run ends because of its timeout.
    pub fn has_timed_out(attempt: &Attempt) -> bool {
        attempt.interruption.has_timed_out.load(Relaxed)
    }

    /// Returns the run's slot. The caller must keep it until the process has ended the run.
    ///
    /// `None` means that the job must run alone in a new process, because its previous attempt has crashed (CJ-21).
    pub fn slot(attempt: &Attempt) -> Option<Arc<ExecutorSlot>> {
        attempt.slot.get()?.upgrade()
    }

    /// The error of a run whose process has died.
    pub fn crash(text: &str) -> JobError {
        JobError::new(text, FailureAction::Crash)
    }

    /// Notes that the process is about to save a step in a database transaction of its own (CP-02). That counts as one
    /// of the handler's calls, and may lock the job until the transaction ends.
    pub fn note_save_in(attempt: &Attempt) {
        attempt.count_call();
        attempt.transaction.has_locked_job.store(true, Relaxed);
    }

    /// Notes that the process will acknowledge the job itself, in SQL, so that the worker must not. Unlike with
    /// [`Attempt::leave_ack_to_sql`], a cancellation of the job still reaches the handler (CJ-23).
    pub fn leave_ack_to_process(attempt: &Attempt) {
        attempt.transaction.stays_cancellable.store(true, Relaxed);
        attempt.leave_ack_to_sql();
    }

    /// Records in `error` which step it is about: one that has failed, or whose value could not be decoded. If the job
    /// dies, that step can then be repaired (CP-10). If the name is invalid, returns an error about the name instead.
    pub fn about(error: JobError, step: &str) -> JobError {
        step_name(step).map_or_else(|invalid| invalid, |step| error.about(step))
    }

    /// Stores the job's progress, given as JSON, and returns `false` if the claim has ended. A failed write is retried
    /// like that of a step, because an error would end the process's run.
    pub async fn report_progress(attempt: &Attempt, progress: &str) -> Result<bool, JobError> {
        let handle = &attempt.handle;
        let report = || {
            handle
                .engine
                .report(handle.queue(), handle.claim.clone(), progress.to_owned())
        };
        // Register the write as a call, so that the sequencer does not take it for work outside of steps.
        Ok(attempt.sequencer.enter().run(attempt.retrying(report)).await?)
    }
}
