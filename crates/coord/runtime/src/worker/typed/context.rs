//! The arguments of a worker's handlers and middleware.

use std::{fmt, ops::Deref, sync::Arc};

use super::RunFuture;
use crate::{Attempt, JobError, Store};

/// The values that all jobs of a worker share.
pub(super) struct Shared<S> {
    pub(super) store: Store,
    pub(super) state: S,
}

/// The running job, as a handler of a [`Worker`](crate::Worker) gets it. It dereferences to the [`Attempt`].
///
/// Another task can take a clone, for example to report progress. Await [steps](Attempt::step) only in the handler's
/// own task.
pub struct JobContext<S = ()> {
    attempt: Arc<Attempt>,
    shared: Arc<Shared<S>>,
}

impl<S> JobContext<S> {
    pub(super) fn new(attempt: Arc<Attempt>, shared: Arc<Shared<S>>) -> Self {
        Self { attempt, shared }
    }

    /// Returns the value that was given to [`Worker::with_state`](crate::Worker::with_state).
    pub fn state(&self) -> &S {
        &self.shared.state
    }

    /// Returns the worker's store.
    pub fn store(&self) -> &Store {
        &self.shared.store
    }
}

impl<S> Clone for JobContext<S> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.attempt), Arc::clone(&self.shared))
    }
}

impl<S> Deref for JobContext<S> {
    type Target = Attempt;

    fn deref(&self) -> &Attempt {
        &self.attempt
    }
}

impl<S> fmt::Debug for JobContext<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JobContext").field(&self.attempt).finish()
    }
}

/// The remaining middleware and the handler of a job, as [middleware](crate::Worker::middleware) gets it.
pub struct Next(pub(super) RunFuture);

impl Next {
    /// Runs the inner middleware and the handler.
    pub async fn run(self) -> Result<(), JobError> {
        self.0.await
    }
}

impl fmt::Debug for Next {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}
