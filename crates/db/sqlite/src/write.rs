//! A caller's write as the writer's queue holds it: the closure, its result, and the channel back to the caller.
//!
//! The writer calls `run`, then `fail` if the commit or its flush fails, and finally `answer`.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use esker_db_api::panic_message;
use tokio::sync::oneshot;

use crate::{Error, Savepoint};

/// A write, with its types erased. It keeps its result until the commit has succeeded or failed.
pub(crate) trait Write: Send {
    /// Runs the closure in a savepoint, once, and keeps its result. Returns `false` when the savepoint was
    /// rolled back.
    fn run(&mut self, savepoint: &mut Savepoint<'_>) -> bool;
    /// Returns `true` if the write needs a transaction of its own, because it runs without a savepoint.
    fn is_alone(&self) -> bool;
    /// Returns `false` if the caller accepts that a power cut undoes the write.
    fn needs_flush(&self) -> bool;
    /// Replaces a success by this error. An error stays, because that write was undone already.
    fn fail(&mut self, error: &Error);
    /// Returns `true` if the result says that the disk is full. This works only if the closure's error type
    /// is [`Error`].
    fn found_disk_full(&self) -> bool;
    /// Sends the result to the caller, if it still waits.
    fn answer(self: Box<Self>);
}

/// How a write is committed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommitMode {
    /// In a savepoint of a group commit.
    Grouped,
    /// In a transaction of its own, without a savepoint.
    Alone,
    /// Like `Grouped`, but the write requests no flush, so a power cut may undo it.
    Unflushed,
}

/// One allocation holds the closure and its result.
struct QueuedWrite<T, E, F> {
    work: Option<F>,
    mode: CommitMode,
    result: Option<Result<T, E>>,
    caller: oneshot::Sender<Result<T, E>>,
}

/// A write that runs `work`, and the receiver of its result.
pub(crate) fn write<T, E, F>(work: F) -> (Box<dyn Write>, oneshot::Receiver<Result<T, E>>)
where
    F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    new_write(work, CommitMode::Grouped)
}

/// Like [`write()`], in any mode.
pub(crate) fn new_write<T, E, F>(
    work: F,
    mode: CommitMode,
) -> (Box<dyn Write>, oneshot::Receiver<Result<T, E>>)
where
    F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    let (caller, answer) = oneshot::channel();
    (
        Box::new(QueuedWrite {
            work: Some(work),
            mode,
            result: None,
            caller,
        }),
        answer,
    )
}

impl<T, E, F> Write for QueuedWrite<T, E, F>
where
    F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send,
    T: Send,
    E: From<Error> + Send + 'static,
{
    fn run(&mut self, savepoint: &mut Savepoint<'_>) -> bool {
        let Some(work) = self.work.take() else {
            return false;
        };

        let is_alone = self.is_alone();
        let call = || {
            if is_alone {
                work(savepoint)
            } else {
                savepoint.savepoint(work)
            }
        };
        let result = catch_unwind(AssertUnwindSafe(call))
            .unwrap_or_else(|panic| Err(Error::Panicked(panic_message(&*panic).to_owned()).into()));
        let kept = result.is_ok();
        self.result = Some(result);
        kept
    }

    fn is_alone(&self) -> bool {
        self.mode == CommitMode::Alone
    }

    fn needs_flush(&self) -> bool {
        self.mode != CommitMode::Unflushed
    }

    fn fail(&mut self, error: &Error) {
        if !matches!(self.result, Some(Err(_))) {
            self.result = Some(Err(error.clone().into()));
        }
    }

    fn found_disk_full(&self) -> bool {
        let error = self.result.as_ref().and_then(|result| result.as_ref().err());
        error
            .and_then(|error| (error as &dyn Any).downcast_ref::<Error>())
            .is_some_and(Error::is_full)
    }

    fn answer(self: Box<Self>) {
        if let Some(result) = self.result {
            // The caller may be gone (CX-10).
            drop(self.caller.send(result));
        }
    }
}
