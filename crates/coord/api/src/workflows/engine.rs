//! The calls of an engine for workflows.

use crate::{BoxFuture, Child, Name, Result, Step, StepCall, StepReply, workflows::step_reset::StepReset};

/// The part of an [`Engine`](crate::Engine) for workflows.
pub trait WorkflowEngine: Send + Sync {
    /// Performs one action on a step of a job, such as saving its result (CP-01 to CP-06).
    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>>;

    /// Returns the steps whose names come after `after`, ordered by name, within a [`Budget`](crate::Budget).
    /// Returns `None` if the job is gone, so that a run does not mistake a cancelled job for one without steps (CP-01).
    fn steps(&self, queue: Name, job: i64, after: String) -> BoxFuture<'_, Result<Option<Vec<Step>>>>;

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

    /// Makes a dead job pending again, unless another job has its unique key or it needs force (CP-23), and returns whether it did (CI-02). If so, the
    /// same transaction deletes or reopens the steps that `reset` names, so that the job repeats them (CP-10).
    fn redrive(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>>;

    /// Cancels the live ones among a job and its descendants, and returns their number (CP-12).
    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>>;
}
