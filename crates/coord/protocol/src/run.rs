//! Forwards a job to a handler in another process, and carries out that handler's requests (WORK-03).
//!
//! For the runtime, [`Forwarder::forward`] is the job's handler. It sends the job to the program, and then handles the
//! program's messages until one ends the run. `run/calls.rs` answers the calls among them, and `run/ending.rs` turns
//! the last one into an error.
//!
//! The runtime's sequencer cannot see into another process, so this file tells it through [`Remote`] when the program
//! is busy. Meanwhile no call gets its answer, and the job does not sleep.
//!
//! Invariants:
//!
//! - The program counts as busy from each call or answer until it says `idle` and has seen every answer.
//! - `forward` returns only after the program has ended the run, or the process is gone.
//! - A message that breaks the protocol fails its own job, and no other.

mod calls;
mod ending;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashMap, hash_map::Entry},
    future::{pending, poll_fn},
    sync::Arc,
    task::{Context, Poll},
};

use esker_coord_runtime::{Attempt, JobError, LockHold, Remote, ResultWait, StepOutcome, Store};
use futures_util::{FutureExt as _, future::LocalBoxFuture};
use tokio::sync::oneshot;

use super::{
    failures::{ReportSender, RunObserver},
    link::{Inbox, Link, OnHang, RunChannel},
    messages::{Json, Keys, Outgoing, RunMessage, json_of},
    options::{QueueSpec, ceil_seconds, duration},
};

/// The most calls that one run may have open. Each poll goes through all of them.
const MAX_CALLS: usize = 1000;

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
        channel.send(&job_message(job, remote.token(), payload));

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

        let ended = run.serve(&mut remote, &mut inbox).await;
        run.cancel_and_wait(&mut inbox).await;

        match ended? {
            RunMessage::Done { result, result_error } => {
                if let Some(result) = result_error.map(Err).or(result.map(Ok)) {
                    Remote::set_result(job, result);
                }
                Ok(())
            }
            end => Err(Box::pin(run.end_with_error(end)).await),
        }
    }
}

/// The message that begins a job's run. `token` identifies its claim.
fn job_message(job: &Attempt, token: i64, payload: Json) -> Outgoing<'_> {
    Outgoing::Job {
        id: job.id,
        queue: job.queue.as_str(),
        token: token.to_string(),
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
    }
}

/// The unanswered calls of a run, by their numbers. They are polled by hand, because the sequencer would mistake a
/// `FuturesUnordered` for work outside of calls, and would let the job fall asleep later.
type Calls<'r> = BTreeMap<u64, LocalBoxFuture<'r, Result<(), JobError>>>;

/// Polls every call, and drops those that have finished. Resolves to the first error, which ends the run.
fn poll_calls(calls: &mut Calls<'_>, cx: &mut Context<'_>) -> Poll<JobError> {
    let mut failure = None;
    calls.retain(|_, call| match call.poll_unpin(cx) {
        Poll::Pending => true,
        Poll::Ready(result) => {
            failure = failure.take().or(result.err());
            false
        }
    });
    failure.map_or(Poll::Pending, Poll::Ready)
}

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
    /// Serves the program until it ends the run, a call fails, or the job is cancelled. Returns the run's last message.
    async fn serve(&self, remote: &mut Remote<'_>, inbox: &mut Inbox) -> Result<RunMessage, JobError> {
        let mut calls = Calls::new();
        // Resolves when the job is cancelled. Until then, it tells the program if the worker begins to stop.
        let mut cancelled = Box::pin(async {
            let stopping = async {
                self.job.stopping().cancelled().await;
                self.channel.send(&Outgoing::Stopping {});
                pending::<()>().await;
            };
            self.job.cancellation().run_until_cancelled(stopping).await;
        });

        poll_fn(|cx| {
            // Waiting for a message or for cancellation must not keep the job awake, so both use a waker
            // that the sequencer does not count.
            let waker = remote.waker(cx);
            let mut passive = Context::from_waker(&waker);
            if cancelled.poll_unpin(&mut passive).is_ready() {
                return Poll::Ready(Err(JobError::release()));
            }

            let mut polled = self.poll_inbox(inbox, &mut calls, &mut passive);
            if polled.is_pending() {
                polled = poll_calls(&mut calls, cx).map(Err);
            }
            remote.set_busy(self.is_busy.get() && polled.is_pending(), cx);
            polled
        })
        .await
    }

    /// Handles new messages. Resolves to the one that ends the run.
    fn poll_inbox<'r>(
        &'r self,
        inbox: &mut Inbox,
        calls: &mut Calls<'r>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<RunMessage, JobError>> {
        while let Poll::Ready(message) = inbox.poll_recv(cx) {
            let message = message.ok_or_else(|| self.note_lost_process())?;
            if let Some(end) = self.handle_message(message.map_err(protocol_error)?, calls)? {
                return Poll::Ready(Ok(end));
            }
        }
        Poll::Pending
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
            // A new call. Its future is only stored here, and `poll_calls` drives it.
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

fn protocol_error(reason: impl std::fmt::Display) -> JobError {
    JobError::fail(format!("the worker's process broke the protocol: {reason}"))
}
