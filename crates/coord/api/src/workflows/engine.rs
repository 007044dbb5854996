//! The storage operations for workflows that each engine (a database backend) implements, and that are not public API.
//!
//! A workflow is a job that saves *steps*: named values from which a later run continues. A step may have child jobs.
//! To *redrive* a dead job is to make it pending again.

use crate::{BoxFuture, Child, Name, Result, Step, workflows::step_reset::StepReset};

/// The part of a [`FullEngine`](crate::internal::FullEngine) for workflows.
pub trait WorkflowEngine: Send + Sync {
    /// Like [`steps`](crate::Engine::steps), returns a page of the steps whose names come after `after`. Returns `None`
    /// if the job is gone, so that a run does not mistake a cancelled job for one without steps (CP-01).
    fn existing_steps(
        &self,
        queue: Name,
        job: i64,
        after: String,
    ) -> BoxFuture<'_, Result<Option<Vec<Step>>>>;

    /// Returns up to `limit` children of a step whose ids are above `after`, ordered by id (CP-12). The page may be
    /// shorter, to stay within a [`Budget`](crate::Budget).
    fn children(
        &self,
        queue: Name,
        job: i64,
        step: Name,
        after: i64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Child>>>;

    /// Like [`redrive`](crate::Engine::redrive), makes a dead job pending again, and returns whether it did. If so, the
    /// same transaction deletes or reopens the steps that `reset` names, so that the job repeats them (CP-10).
    fn redrive_from(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>>;

    /// Cancels the live ones among a job and its descendants, and returns their number (CP-12).
    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>>;
}
