//! A caller's read as the readers' queue holds it: the closure, its result, and the channel back to the caller.
//!
//! A reader thread takes the read from the queue, calls `run` inside a read transaction, and then calls `answer`.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use esker_db_api::panic_message;
use tokio::sync::oneshot;

use crate::{Error, Snapshot};

/// A read, with the types of its closure and its result erased.
pub(crate) trait Read: Send {
    /// Returns `true` if the caller still waits.
    fn is_wanted(&self) -> bool;
    /// The time that the read may take.
    fn budget(&self) -> Duration;
    /// Runs the closure, once, and keeps its result. Returns `true` if the closure returned an error, which the reader
    /// replaces with `Error::OverBudget` if the deadline has passed. A panic is kept as an error too, but returns
    /// `false`.
    fn run(&mut self, snapshot: &mut Snapshot<'_>) -> bool;
    /// Replaces the result by this error.
    fn fail(&mut self, error: Error);
    /// Sends the result to the caller.
    fn answer(self: Box<Self>);
}

/// One allocation holds the closure and its result.
struct QueuedRead<T, E, F> {
    budget: Duration,
    work: Option<F>,
    result: Option<Result<T, E>>,
    caller: oneshot::Sender<Result<T, E>>,
}

/// A read that runs `work`, and the receiver of its result.
pub(crate) fn read<T, E, F>(budget: Duration, work: F) -> (Box<dyn Read>, oneshot::Receiver<Result<T, E>>)
where
    F: FnOnce(&mut Snapshot<'_>) -> Result<T, E> + Send + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    let (caller, answer) = oneshot::channel();
    (
        Box::new(QueuedRead {
            budget,
            work: Some(work),
            result: None,
            caller,
        }),
        answer,
    )
}

impl<T, E, F> Read for QueuedRead<T, E, F>
where
    F: FnOnce(&mut Snapshot<'_>) -> Result<T, E> + Send,
    T: Send,
    E: From<Error> + Send,
{
    fn is_wanted(&self) -> bool {
        !self.caller.is_closed()
    }

    fn budget(&self) -> Duration {
        self.budget
    }

    fn run(&mut self, snapshot: &mut Snapshot<'_>) -> bool {
        let Some(work) = self.work.take() else {
            return false;
        };
        match catch_unwind(AssertUnwindSafe(|| work(snapshot))) {
            Ok(result) => {
                let failed = result.is_err();
                self.result = Some(result);
                failed
            }
            Err(panic) => {
                self.fail(Error::Panicked(panic_message(&*panic).to_owned()));
                false
            }
        }
    }

    fn fail(&mut self, error: Error) {
        self.result = Some(Err(error.into()));
    }

    fn answer(self: Box<Self>) {
        if let Some(result) = self.result {
            drop(self.caller.send(result));
        }
    }
}
