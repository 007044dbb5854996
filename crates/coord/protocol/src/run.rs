//! Forwards a job to a handler in another process, and carries out that handler's requests (WORK-03).
//!
//! For the runtime, [`Forwarder::forward`] is the job's handler. It sends the job to the program, and then handles the
//! program's messages until one ends the run. `run/calls.rs` answers the calls among them.
//!
//! The runtime's sequencer cannot see into another process, so this file tells it through [`Remote`] when the program
//! is busy.
//!
//! Invariants:
//!
//! - The program counts as busy from each call or answer until it says `idle` and has seen every answer.
//! - `forward` returns only after the program has ended the run, or the process is gone.
//! - A message that breaks the protocol fails its own job, and no other.
//!
//! The `note_*` methods collect the details for the report of a failed run.

mod calls;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashMap, hash_map::Entry},
    future::{pending, poll_fn},
    sync::Arc,
    task::{Context, Poll},
};

use esker_coord_runtime::{Attempt, JobError, Store};
use esker_coord_runtime::{LockHold, Remote, ResultWait, StepOutcome, decline};
use futures_util::{FutureExt as _, future::LocalBoxFuture};

use tokio::sync::{mpsc, oneshot};

use super::{
    failures::{ReportSender, ReportedCause, RunObserver},
    link::{Link, OnHang, Parsed, RunChannel},
    messages::{CancelReason, Keys, Outgoing, RunMessage, json_of},
    options::{QueueSpec, ceil_seconds, duration},
};

/// The most calls that one run may have open. Each poll goes through all of them.
const MAX_CALLS: usize = 1000;

/// The start of the error of a job whose process has died.
const PROCESS_ENDED: &str = "the worker's process ended";

/// Gives jobs to programs.
pub(super) struct Forwarder<'a> {
    pub(super) store: &'a Store,
    /// Receives the reports of failed runs, if the program has asked for them.
    pub(super) reports: Option<&'a ReportSender>,
    pub(super) on_hang: OnHang,
}

impl Forwarder<'_> {
    /// Lets a program handle a job. The job's slot stays taken until the program has ended the run.
    pub(super) async fn forward(
        &self,
        queue: &QueueSpec,
        job: &Attempt,
        program: &Arc<Link>,
    ) -> Result<(), JobError> {
        // The link holds the slot, and a guard against the program's retirement, until the run has ended.
        let (channel, mut inbox) = program.open_run((Remote::slot(job), program.keep_in_use()), self.on_hang);
        let observer = self
            .reports
            .map(|reports| RunObserver::attach(job, &channel, reports));
        let Some(payload) = json_of(&job.payload) else {
            channel.discard();
            return Err(JobError::fail("the payload is not JSON"));
        };

        let mut remote = Remote::new(job);
        channel.send(&Outgoing::Job {
            id: job.id,
            queue: job.queue.as_str(),
            token: remote.token().to_string(),
            attempt: job.attempts,
            max_attempts: job.options.max_attempts,
            created_at: job.created_at,
            boundary: job.boundary,
            trace_context: job.trace_context.clone(),
            keys: Keys {
                tenant: job.tenant.as_deref(),
                serial_key: job.serial_key.as_deref(),
                unique_key: job.unique_key.as_deref(),
            },
            payload,
        });

        let run = ForwardedRun {
            store: self.store,
            job,
            channel,
            observer,
            answers_sent: Cell::new(0),
            is_busy: Cell::new(false),
            running_steps: RefCell::default(),
            result_waits: RefCell::default(),
            locks: RefCell::default(),
        };
        if let Some(is_strict) = queue.strict_replay {
            job.set_strict_replay(is_strict);
        }

        // Serve the program until it ends the run, a call fails, or the job is cancelled.
        let ended = {
            let mut calls = Calls::new();
            // Resolves when the job is cancelled. Until then, it tells the program if the worker begins to stop.
            let mut cancelled = Box::pin(async {
                let stopping = async {
                    job.stopping().cancelled().await;
                    run.channel.send(&Outgoing::Stopping {});
                    pending::<()>().await;
                };
                job.cancellation().run_until_cancelled(stopping).await;
            });
            poll_fn(|cx| {
                // Waiting for a message or for cancellation must not keep the job awake, so both use a waker
                // that the sequencer does not count.
                let waker = remote.waker(cx);
                let mut passive = Context::from_waker(&waker);
                if cancelled.poll_unpin(&mut passive).is_ready() {
                    return Poll::Ready(Err(JobError::release()));
                }
                let polled = run.poll(&mut calls, &mut inbox, &mut passive, cx);
                remote.set_busy(run.is_busy.get() && polled.is_pending(), cx);
                polled
            })
            .await
        };

        // Cancel the run unless it has ended, and wait until its inbox closes. The job must not run again while the
        // program still works on it.
        run.cancel();
        while let Some(message) = inbox.recv().await {
            if let Ok(RunMessage::Stuck { stack }) = message {
                run.note_stack(&stack);
            }
        }

        match ended? {
            RunMessage::Done { result, result_error } => {
                if let Some(result) = result_error.map(Err).or(result.map(Ok)) {
                    Remote::set_result(job, result);
                }
                Ok(())
            }
            end => Err(Box::pin(run.error_of(end)).await),
        }
    }
}

/// The unanswered calls of a run, by their numbers. They are polled by hand, because the sequencer would mistake a
/// `FuturesUnordered` for work outside of calls, and would let the job fall asleep later.
type Calls<'r> = BTreeMap<u64, LocalBoxFuture<'r, Result<(), JobError>>>;

/// One attempt of a job, while a program works on it.
struct ForwardedRun<'a> {
    store: &'a Store,
    job: &'a Attempt,
    channel: RunChannel,
    /// Collects the details for a report of the run's failure, if the program takes reports.
    observer: Option<Arc<RunObserver>>,
    answers_sent: Cell<u64>,
    /// Set by each call and answer. Cleared when the program reports `idle` and has seen every answer.
    is_busy: Cell<bool>,
    /// The steps whose work runs in the program, by call number.
    running_steps: RefCell<HashMap<u64, oneshot::Sender<StepOutcome>>>,
    /// The program's waits for the results of other jobs, by the queue and id of the awaited job. Each guard registers
    /// one wait until it is dropped, so that the worker notices if the jobs in all of its slots wait (CJ-44).
    result_waits: RefCell<HashMap<(String, i64), Vec<ResultWait>>>,
    /// The locks that the handler holds, by name.
    locks: RefCell<HashMap<String, LockHold>>,
}

impl ForwardedRun<'_> {
    /// Handles new messages and polls the open calls. Resolves to the message that ends the run.
    ///
    /// The inbox is polled with `passive`, whose wakes the sequencer does not count as work, and the calls with `cx`.
    fn poll<'r>(
        &'r self,
        calls: &mut Calls<'r>,
        inbox: &mut mpsc::UnboundedReceiver<Parsed<RunMessage>>,
        passive: &mut Context<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<RunMessage, JobError>> {
        while let Poll::Ready(message) = inbox.poll_recv(passive) {
            let message = message.ok_or_else(|| self.lost_process())?;
            if let Some(end) = self.handle_message(message.map_err(protocol_error)?, calls)? {
                return Poll::Ready(Ok(end));
            }
        }

        // Poll every call, and drop those that have finished. The first error ends the run.
        let mut failure = None;
        calls.retain(|_, call| match call.poll_unpin(cx) {
            Poll::Pending => true,
            Poll::Ready(result) => {
                failure = failure.take().or(result.err());
                false
            }
        });
        failure.map_or(Poll::Pending, |error| Poll::Ready(Err(error)))
    }

    /// The error of a job whose process has ended during the run.
    fn lost_process(&self) -> JobError {
        let link = &self.channel.link;
        // Esker has killed the process because another job was stuck, so this attempt does not count. But a job that allows
        // only one attempt must not begin again.
        if link.is_stuck.is_cancelled() && self.job.options.max_attempts > 1 {
            return JobError::release();
        }

        let error = format!("{PROCESS_ENDED}: {}", link.ending().unwrap_or_default());
        self.note_error(ReportedCause::Crash, &error);
        Remote::crash(&error)
    }

    /// Returns the error that a run's last message asks for.
    async fn error_of(&self, end: RunMessage) -> JobError {
        let (mut error, step) = match end {
            RunMessage::Retry {
                error,
                delay: None,
                step,
            } => (JobError::retry(error), step),
            RunMessage::Retry {
                error,
                delay: Some(delay),
                step,
            } => (JobError::retry_in(error, duration(delay)), step),
            RunMessage::Fail { error, step } => (JobError::fail(error), step),
            // The program leaves the job to another worker, which uses no attempt for up to `seconds`.
            RunMessage::Decline {
                error,
                seconds,
                permanent,
            } => match decline(self.job, &error, ceil_seconds(seconds)) {
                Some(declined) => {
                    self.cancel_report();
                    return declined;
                }
                // Workers have declined the job for too long, so this is a failure after all.
                None if permanent => (JobError::fail(error), None),
                None => (JobError::retry(error), None),
            },
            RunMessage::Snooze { delay } => (JobError::snooze_for(duration(delay)), None),
            // Only `Release` is left.
            _ => (JobError::release(), None),
        };

        if let Some(step) = step {
            error = Remote::about(error, &step);
        }
        let has_failed = error.text().is_some();
        // If the job dies, this records which steps a redrive must repeat.
        error = Remote::prepare_redrive(self.job, error).await;

        // Only a failure has a text. If `prepare_redrive` has dropped the text, an earlier redrive also covers this error,
        // and the job runs again instead of failing (CP-15).
        if has_failed && error.text().is_none() {
            self.cancel_report();
        }
        if let Some(text) = error.text() {
            self.note_error(ReportedCause::Handler, text);
        }
        error
    }

    /// Tells the program that the error with which it ended the run is no failure after all, so that it does not keep
    /// that error for a report.
    fn cancel_report(&self) {
        if self.observer.is_some() {
            self.channel.send(&Outgoing::Cancel {
                reason: CancelReason::Ended,
            });
        }
    }

    /// Tells the program to end the run, and why. Does nothing if the run has ended.
    fn cancel(&self) {
        self.channel.cancel(|| {
            if Remote::is_asleep(self.job) {
                CancelReason::Sleep
            } else if Remote::has_timed_out(self.job) {
                CancelReason::Timeout
            } else {
                CancelReason::Ended
            }
        });
    }

    fn note_error(&self, cause: ReportedCause, error: &str) {
        if let Some(observer) = &self.observer {
            observer.note_error(cause, error);
        }
    }

    fn note_stack(&self, stack: &str) {
        if let Some(observer) = &self.observer {
            observer.note_stack(stack);
        }
    }

    fn begin_result_wait(&self, queue: String, id: i64) {
        if let Some(wait) = ResultWait::begin(self.job, &queue, id) {
            self.result_waits
                .borrow_mut()
                .entry((queue, id))
                .or_default()
                .push(wait);
        }
    }

    fn end_result_wait(&self, queue: String, id: i64) {
        if let Entry::Occupied(mut waits) = self.result_waits.borrow_mut().entry((queue, id)) {
            waits.get_mut().pop();
            if waits.get().is_empty() {
                waits.remove();
            }
        }
    }

    /// Handles a message, or returns it if it ends the run.
    fn handle_message<'r>(
        &'r self,
        message: RunMessage,
        calls: &mut Calls<'r>,
    ) -> Result<Option<RunMessage>, JobError> {
        match message {
            RunMessage::Idle { seen, awake, blocked } => {
                // An answer that the program has not seen yet will give it more to do.
                self.is_busy.set(seen != self.answers_sent.get());
                Remote::keep_awake(self.job, awake);
                // `blocked` promises that no call follows before the next answer. Without it, the program may be doing
                // I/O on the way to its next call, and a replay must wait for that call.
                Remote::expect_hidden_work(self.job, !blocked);
            }
            RunMessage::Stuck { stack } => self.note_stack(&stack),
            RunMessage::Timeout { seconds } => self.job.set_timeout(duration(seconds)),
            RunMessage::Workflow { strict_replay } => {
                self.job.set_strict_replay(strict_replay != Some(false));
            }
            RunMessage::Locked { name } => {
                let hold = LockHold::begin(self.job, &name);
                self.locks.borrow_mut().insert(name, hold);
            }
            RunMessage::Unlocked { name } => drop(self.locks.borrow_mut().remove(&name)),
            RunMessage::AckInSql {} => Remote::leave_ack_to_process(self.job),
            RunMessage::SaveInSql {} => Remote::note_save_in(self.job),
            RunMessage::ResultWaitBegan { queue, id } => self.begin_result_wait(queue, id),
            RunMessage::ResultWaitEnded { queue, id } => self.end_result_wait(queue, id),
            RunMessage::Save { call, value } => self.end_work(call, StepOutcome::Value(value))?,
            RunMessage::StepFailed {
                call,
                error,
                delay,
                permanent,
            } => self.end_work(
                call,
                StepOutcome::Failed {
                    error,
                    delay: delay.map(ceil_seconds),
                    is_permanent: permanent,
                },
            )?,
            // The program no longer waits for this call, so dropping its future cancels it.
            RunMessage::Drop { call } => {
                self.running_steps.borrow_mut().remove(&call);
                calls.remove(&call);
                self.is_busy.set(true);
            }
            // A new call. Its future is only stored here, and `poll` drives it.
            RunMessage::Step { call, .. }
            | RunMessage::Saved { call, .. }
            | RunMessage::Patched { call, .. }
            | RunMessage::RetirePatch { call, .. }
            | RunMessage::Sleep { call, .. }
            | RunMessage::Wait { call, .. }
            | RunMessage::Receive { call, .. }
            | RunMessage::Spawn { call, .. }
            | RunMessage::Join { call, .. }
            | RunMessage::Children { call, .. }
            | RunMessage::Report { call, .. } => {
                if calls.len() == MAX_CALLS {
                    return Err(JobError::fail(format!(
                        "more than {MAX_CALLS} steps are open at once; spawn children instead"
                    )));
                }

                let answered = async move {
                    self.send_answer(&self.answer_to(call, message).await?);
                    Ok(())
                };
                if calls.insert(call, answered.boxed_local()).is_some() {
                    return Err(protocol_error(format!("the call {call} is open already")));
                }
                self.is_busy.set(true);
            }
            end => return Ok(Some(end)),
        }
        Ok(None)
    }
}

impl Drop for ForwardedRun<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}

fn protocol_error(reason: impl std::fmt::Display) -> JobError {
    JobError::fail(format!("the worker's process broke the protocol: {reason}"))
}
