//! Support for handlers that forward their jobs to another process (WORK-03).
//!
//! The real handler, in any language, runs in that process. A handler in Rust relays its requests, and uses `Remote` to
//! reach the internals of the job's `Attempt`.
//!
//! A *run* is one execution of the handler. A *step* is a part of it whose result is saved, so that a later run, a
//! *replay*, skips it. Each step or wait in progress is a *call*. The attempt's *sequencer* gives the calls their
//! results in a repeatable order. When the handler only waits, the job *falls asleep*: its run ends, and is replayed
//! later.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Waker},
};

use super::{Attempt, JobError, error::FailureAction, executors::ExecutorSlot, outcomes::FailureObserver};
use crate::workflows::{
    calls::step_name,
    replay::{catch_up::OnChange, sequencer::Call},
};

/// Represents the other process to the sequencer, which cannot see that process's work by itself.
pub struct Remote<'a> {
    attempt: &'a Attempt,
    /// A placeholder call that stays open while the process is busy.
    busy: Option<Call<'a>>,
}

impl<'a> Remote<'a> {
    /// The process is idle at first.
    pub fn new(attempt: &'a Attempt) -> Self {
        // The protocol has no nested steps, so a replay has no reason to skip a saved result.
        attempt
            .sequencer
            .catch_up(|state| state.unreached.needs_all_results = true);
        Self { attempt, busy: None }
    }

    /// While the process is busy, no step gets its answer, and the job does not fall asleep. Call this at the end of each poll.
    pub fn set_busy(&mut self, is_busy: bool, cx: &Context<'_>) {
        if is_busy {
            let call = self.busy.get_or_insert_with(|| self.attempt.sequencer.enter());
            call.note_poll(cx.waker());
        } else {
            self.busy = None;
        }
    }

    /// A waker for the process's messages. Waiting with it does not keep the job awake.
    pub fn waker(&self, cx: &Context<'_>) -> Waker {
        self.attempt
            .sequencer
            .task()
            .unwrap_or_else(|| cx.waker().clone())
    }

    /// The claim's token. Unlike [`Attempt::token`], it does not make each step look for a value that was saved in SQL.
    pub fn token(&self) -> i64 {
        self.attempt.handle.token()
    }

    /// Sets the observer of the run.
    pub fn observe(attempt: &Attempt, observer: Arc<dyn FailureObserver>) {
        attempt.observer.get_or_init(|| observer);
    }

    /// Keeps the job from falling asleep while the process works beside its waits (WORK-15).
    pub fn keep_awake(attempt: &Attempt, stays_awake: bool) {
        attempt.sequencer.keep_awake(stays_awake);
    }

    /// Says whether the process may be doing I/O outside of steps. If so, a replay waits for the call that came next in
    /// the earlier run, because the process may still be on its way to it.
    pub fn expect_hidden_work(attempt: &Attempt, is_possible: bool) {
        attempt.sequencer.expect_hidden_work(is_possible);
    }

    /// Makes a workflow's run check that its replay matches the saved steps (CP-17, CP-18). A mismatch fails the run if
    /// `is_strict`, and is otherwise a warning.
    pub fn detect_changes(attempt: &Attempt, is_strict: bool) {
        attempt.detect_changes(if is_strict { OnChange::Fail } else { OnChange::Warn });
    }

    /// Fails if the handler has returned, but the job needs newer code (CP-20).
    pub async fn admit_completion(attempt: &Attempt) -> Result<(), JobError> {
        attempt.admit_completion().await
    }

    /// True if the run ends because its job falls asleep.
    pub fn is_asleep(attempt: &Attempt) -> bool {
        attempt.sleep.get().is_some()
    }

    /// True if the run ends because of its timeout.
    pub fn has_timed_out(attempt: &Attempt) -> bool {
        attempt.has_timed_out.load(Relaxed)
    }

    /// Returns the slot that the process must hold until it has ended the run. A dispatched job without
    /// one must get a new process for itself (CJ-21).
    pub fn slot(attempt: &Attempt) -> Option<Arc<ExecutorSlot>> {
        attempt.slot.get()?.upgrade()
    }

    /// The error of a run whose process has died.
    pub fn crash(text: &str) -> JobError {
        JobError::new(text, FailureAction::Crash)
    }

    /// Notes that the process saves a step in a transaction of its own (CP-02).
    pub fn note_save_in(attempt: &Attempt) {
        attempt.count_call();
        attempt.has_saved_in.store(true, Relaxed);
    }

    /// Like [`Attempt::leave_ack_to_sql`], but a cancellation still reaches the handler (CJ-23).
    pub fn leave_ack_to_process(attempt: &Attempt) {
        attempt.stays_cancellable.store(true, Relaxed);
        attempt.leave_ack_to_sql();
    }

    /// Attaches the name of the step that has failed, or whose value a signal may then correct (CP-10). If that name is
    /// invalid, returns the error about the name instead.
    pub fn about(error: JobError, step: &str) -> JobError {
        step_name(step).map_or_else(|invalid| invalid, |step| error.about(step))
    }

    /// Reports progress, given as JSON. It is retried like a step, because an error would end the process's run.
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
