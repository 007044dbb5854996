//! The requests that callers send to the writer.
//!
//! The calls of a held transaction reach the writer through a queue of their own, while all other requests wait.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::oneshot;

use crate::{Error, work_queue::WorkQueue, write::Write};

/// An entry of the writer's queue.
pub(crate) enum Request {
    /// A write, for the next group commit.
    Write(Box<dyn Write>),
    /// A held transaction, which occupies the writer until it ends.
    Begin(BeginHeld),
}

/// The request for a held transaction.
pub(crate) struct BeginHeld {
    /// The queue through which the transaction's calls will arrive.
    pub(crate) calls: Arc<HeldCalls>,
    /// Tells the caller that the transaction has begun, or why it could not.
    pub(crate) caller: oneshot::Sender<Result<(), Error>>,
}

/// A call of a held transaction.
pub(crate) enum HeldCall {
    Run(Box<dyn Write>),
    Commit(oneshot::Sender<Result<(), Error>>),
    Rollback(oneshot::Sender<Result<(), Error>>),
}

/// The queue of calls from a held transaction to the writer. It holds one call.
pub(crate) struct HeldCalls {
    pub(crate) queue: WorkQueue<HeldCall>,
    /// The reason why the transaction ended, once it has.
    end: Mutex<Option<Error>>,
}

impl HeldCalls {
    pub(crate) fn new() -> Self {
        Self {
            queue: WorkQueue::new(1),
            end: Mutex::new(None),
        }
    }

    /// Ends the transaction. Its later calls, and those that wait, fail with `reason`.
    pub(crate) fn end(&self, reason: Error) {
        *self.end.lock().unwrap_or_else(PoisonError::into_inner) = Some(reason);
        self.queue.close();
        // Dropping a waiting call closes its result channel. Its caller then asks for `reason`.
        while self.queue.pop().is_some() {}
    }

    /// The reason why the transaction ended.
    pub(crate) fn reason(&self) -> Error {
        let end = self.end.lock().unwrap_or_else(PoisonError::into_inner);
        end.clone().unwrap_or(Error::Closed)
    }
}
