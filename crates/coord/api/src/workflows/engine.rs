//! The internal calls of an engine for workflows.

use crate::{BoxFuture, Child, Name, Result, Step, workflows::repair::StepReset};

/// The part of a [`FullEngine`](crate::internal::FullEngine) for workflows.
pub trait WorkflowEngine: Send + Sync {
    /// Like [`steps`](crate::Engine::steps), but `None` if the job is gone. A run must not take a job that was
    /// cancelled for one without steps (CP-01).
    fn existing_steps(
        &self,
        queue: Name,
        job: i64,
        after: String,
    ) -> BoxFuture<'_, Result<Option<Vec<Step>>>>;

    /// Up to `limit` children of a step whose ids come after this one, ordered by id, within a [`Budget`](crate::Budget) (CP-12).
    fn children(
        &self,
        queue: Name,
        job: i64,
        step: Name,
        after: i64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Child>>>;

    /// Like [`redrive`](crate::Engine::redrive). If the job is pending again, its steps change in the same transaction (CP-10).
    fn redrive_from(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>>;

    /// Cancels the live ones among a job and its descendants, and returns their number (CP-12).
    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>>;
}
