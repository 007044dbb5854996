//! The runs on a link. Each has a [`RunChannel`] to the program, and an inbox with the messages from it.
//!
//! A run stays open until the program sends its last message or ends, even after Esker has cancelled the run. An open
//! run keeps its slot, so a program that is still cleaning up gets no extra job.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use esker_support::text::printable;
use tokio::sync::mpsc;

use super::{Link, Parsed, RUN_TAG_PREFIX};
use crate::messages::{CancelReason, Outgoing, RunMessage};

/// The time in which a program must end a run that was cancelled.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Receives the messages of one run, or the reason why one could not be parsed. It closes when the run ends.
pub(crate) type Inbox = mpsc::UnboundedReceiver<Parsed<RunMessage>>;

type InboxSender = mpsc::UnboundedSender<Parsed<RunMessage>>;

#[derive(Default)]
pub(super) struct RunTable {
    last_number: u64,
    /// The runs that the program has not ended, by their numbers.
    open: HashMap<u64, OpenRun>,
}

struct OpenRun {
    inbox: InboxSender,
    /// See [`Link::open_run`].
    _guard: Box<dyn Send>,
}

/// The action to take if a program ignores the cancellation of a run.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum OnHang {
    /// Cancel `Link::is_stuck` after `CANCEL_TIMEOUT`, upon which the process is killed.
    Kill,
    /// Leave the process alone. The run keeps its slot until it ends.
    Wait,
}

impl Link {
    /// Begins a run. Returns a channel for the messages to the program, and an inbox with the messages from it.
    /// `guard`, such as the run's slot, is dropped when the program has ended the run.
    pub(crate) fn open_run(
        self: &Arc<Self>,
        guard: impl Send + 'static,
        on_hang: OnHang,
    ) -> (RunChannel, Inbox) {
        let (sender, inbox) = mpsc::unbounded_channel();

        let mut runs = self.runs.lock();
        runs.last_number += 1;
        let run_number = runs.last_number;
        // If the program has ended, the sender is dropped instead, so the inbox is closed from the start.
        if self.ending().is_none() {
            runs.open.insert(
                run_number,
                OpenRun {
                    inbox: sender,
                    _guard: Box::new(guard),
                },
            );
        }

        let channel = RunChannel {
            link: Arc::clone(self),
            run_number,
            on_hang,
            is_cancelled: OnceLock::new(),
        };
        (channel, inbox)
    }

    /// Passes a message to the inbox of its run, and closes the run after its last message.
    pub(super) fn deliver(&self, run_number: u64, message: Parsed<RunMessage>) {
        let is_end = message.as_ref().is_ok_and(RunMessage::is_end);

        let mut runs = self.runs.lock();
        if let Some(OpenRun { inbox, .. }) = runs.open.get(&run_number) {
            let _cancelled = inbox.send(message);
        }
        if is_end {
            runs.open.remove(&run_number);
        }
    }

    /// Handles a line without a valid tag. If exactly one run is open, the line fails that run. Otherwise it is logged.
    pub(super) fn report_untagged(&self, line: &[u8]) {
        let start = printable(String::from_utf8_lossy(&line[..line.len().min(80)]).trim_end());
        let only_run = Some(self.runs.lock())
            .filter(|runs| runs.open.len() == 1)
            .and_then(|runs| runs.open.keys().next().copied());

        match only_run {
            Some(run_number) => self.deliver(run_number, Err(format!("the line has no tag: {start}"))),
            None => tracing::warn!(start, "a program has sent a line without a tag"),
        }
    }

    /// Closes the inboxes of all runs.
    pub(super) fn close_runs(&self) {
        self.runs.lock().open.clear();
    }
}

/// One run on a link.
pub(crate) struct RunChannel {
    pub(crate) link: Arc<Link>,
    pub(crate) run_number: u64,
    on_hang: OnHang,
    /// Set by the first `cancel`, so that the message is sent only once.
    is_cancelled: OnceLock<()>,
}

impl RunChannel {
    pub(crate) fn tag(run_number: u64) -> String {
        format!("{RUN_TAG_PREFIX}{run_number}")
    }

    pub(crate) fn send(&self, message: &Outgoing<'_>) {
        self.link
            .output_buffer
            .push(RUN_TAG_PREFIX, self.run_number, message, None);
    }

    /// Ends a run that the program has not heard of.
    pub(crate) fn discard(self) {
        self.link.runs.lock().open.remove(&self.run_number);
    }

    /// Cancels the run, unless the program has ended it.
    pub(crate) fn cancel(&self, reason: impl FnOnce() -> CancelReason) {
        let link = Arc::clone(&self.link);
        let run_number = self.run_number;
        let is_open = move |link: &Link| link.runs.lock().open.contains_key(&run_number);

        if is_open(&link) && self.is_cancelled.set(()).is_ok() {
            self.send(&Outgoing::Cancel { reason: reason() });
            if self.on_hang == OnHang::Wait {
                return;
            }

            tokio::spawn(async move {
                tokio::time::sleep(CANCEL_TIMEOUT).await;
                if is_open(&link) {
                    link.is_stuck.cancel();
                }
            });
        }
    }
}
