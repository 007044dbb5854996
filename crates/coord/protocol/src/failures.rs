//! Reports failures to the app's log and error hooks: each failed run (WORK-16), each failed batch (WORK-61), and
//! each job that dies without a run (CJ-46).
//!
//! - A report goes first to the process of its run, which has the handler's exception. That process cannot retire
//!   until then.
//! - No report is lost silently: one that reaches no process goes to Esker's own log.
//!
//! The types in `failures/sources.rs` each put a `FailureReport` into a channel, whose receiver calls `deliver`.

mod sources;

use std::{sync::Arc, time::Duration};

use esker_coord_runtime::{BacklogEntry, HookBacklog};
use serde::Serialize;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    link::{InUse, Link, OnHang},
    messages::Outgoing,
};

pub(super) use self::sources::{FailedBatch, RunObserver, RunOrigin, WorkerObserver};

/// The longest wait for a program to confirm a report.
const CONFIRM_TIMEOUT: Duration = Duration::from_mins(1);

/// Queues reports for delivery.
#[derive(Clone)]
pub(super) struct ReportSender {
    queue: mpsc::UnboundedSender<FailureReport>,
    backlog: HookBacklog,
}

impl ReportSender {
    pub(super) fn channel() -> (Self, mpsc::UnboundedReceiver<FailureReport>) {
        let (queue, reports) = mpsc::unbounded_channel();
        let backlog = HookBacklog::default();
        (Self { queue, backlog }, reports)
    }

    /// Waits until the program has caught up with its reports.
    pub(super) async fn wait_for_room(&self) {
        self.backlog.room().await;
    }

    /// Returns a token that is cancelled once [`FailureReport::deliver`] has ended, or the report is dropped.
    fn send(&self, failure: FailedMessage, run_process: Option<InUse>) -> CancellationToken {
        let is_settled = CancellationToken::new();
        // If the receiver is gone, the report is dropped, which logs it.
        let _stopped = self.queue.send(FailureReport {
            _entry: self.backlog.add(failure.bytes()),
            failure,
            run_process,
            settles: Some(is_settled.clone().drop_guard()),
            is_delivered: false,
        });
        is_settled
    }
}

/// The field `cause` of a report.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReportedCause {
    /// The app's handler has returned an error.
    Handler,
    /// The run has exceeded its time limit.
    Timeout,
    /// The process, or an earlier worker, has died.
    Crash,
    /// The job has expired while no worker held it.
    Expired,
    /// Esker has ended the run.
    Esker,
}

/// The message `failed`, with which the program is told about a failure.
#[derive(Serialize)]
pub(super) struct FailedMessage {
    id: i64,
    queue: String,
    attempt: i64,
    max_attempts: i64,
    /// `retrying`, `dead`, or `lost` if the claim had ended, so that the failure was not stored.
    state: &'static str,
    cause: ReportedCause,
    error: String,
    /// The handler's stack trace at the moment of its timeout.
    stack: Option<String>,
    trace_context: Option<String>,
    /// The tag of the failed run, by which its process finds the exception. `None` if there was no run, or the report
    /// goes to another process.
    run: Option<String>,
    payload_json: Option<String>,
}

impl FailedMessage {
    fn bytes(&self) -> usize {
        let texts = [self.stack.as_ref(), self.payload_json.as_ref(), Some(&self.error)];
        texts.into_iter().flatten().map(String::len).sum()
    }
}

/// A failure on its way to the app. If it never arrives, it goes to Esker's own log.
pub(super) struct FailureReport {
    failure: FailedMessage,
    /// The process of the run, if there was one.
    run_process: Option<InUse>,
    /// Counts the report in the backlog until it is dropped.
    _entry: BacklogEntry,
    /// Cancels the token that `ReportSender::send` has returned.
    settles: Option<DropGuard>,
    is_delivered: bool,
}

impl FailureReport {
    /// Sends the report to the run's process. If there is none, or it ends first, the report goes to the process that
    /// `another` yields. Returns whether the report is delivered.
    pub(super) async fn deliver(&mut self, another: impl Future<Output = Option<Arc<Link>>>) -> bool {
        if let Some(process) = &self.run_process {
            self.is_delivered = self.send_to(&process.link).await;
        }

        if !self.is_delivered
            && let Some(link) = another.await
        {
            self.deliver_to(&link).await;
        }
        drop(self.settles.take());
        self.is_delivered
    }

    /// Sends the report to a process other than that of its run.
    pub(super) async fn deliver_to(&mut self, link: &Arc<Link>) {
        self.failure.run = None;
        self.is_delivered = self.send_to(link).await;
    }

    /// Returns `false` if the process ends before it confirms the report. A timeout counts as delivery.
    async fn send_to(&self, link: &Arc<Link>) -> bool {
        let _in_use = link.keep_in_use();
        // A report travels like a run of its own, which the program ends to confirm it.
        let (channel, mut inbox) = link.open_run((), OnHang::Wait);
        channel.send(&Outgoing::Failed(&self.failure));
        // The inbox yields `None` if the process has ended.
        !matches!(timeout(CONFIRM_TIMEOUT, inbox.recv()).await, Ok(None))
    }
}

impl Drop for FailureReport {
    fn drop(&mut self) {
        if !self.is_delivered {
            let FailedMessage {
                id,
                queue,
                state,
                error,
                ..
            } = &self.failure;
            tracing::error!(
                job = id,
                queue,
                state,
                error,
                "a job has failed, and no process was left to log it"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::{FailedMessage, ReportSender, ReportedCause};

    #[test]
    fn work_78_reports_of_16_mib_leave_no_room_until_one_is_gone() {
        let (sender, mut reports) = ReportSender::channel();
        let mut sent = 0;
        while sender.wait_for_room().now_or_never().is_some() && sent < 99 {
            let failure = FailedMessage {
                id: sent,
                queue: "q".to_owned(),
                attempt: 1,
                max_attempts: 1,
                state: "dead",
                cause: ReportedCause::Handler,
                error: "x".repeat(1 << 19),
                stack: None,
                trace_context: None,
                run: None,
                payload_json: Some("x".repeat(1 << 19)),
            };
            sender.send(failure, None);
            sent += 1;
        }
        assert_eq!(sent, 16);

        reports.try_recv().unwrap().is_delivered = true;
        assert!(sender.wait_for_room().now_or_never().is_some());
    }
}
