//! The engine's internal calls for workflows.
//!
//! A workflow is a job with *steps*: named parts whose results are saved, so that later attempts skip them. A step
//! may spawn child jobs. `PostgresEngine::run` lets an operation continue if its future is dropped.

use esker_coord_api::{
    BoxFuture, Child, Name, Result, Step,
    internal::{StepReset, WorkflowEngine},
};

use crate::{
    PostgresEngine,
    engine::share,
    workflows::{repair, step_batches::LoadSteps, steps},
};

impl WorkflowEngine for PostgresEngine {
    /// Returns a page of the job's steps whose names come after `after`, or `None` if the job is gone.
    fn existing_steps(
        &self,
        queue: Name,
        job: i64,
        after: String,
    ) -> BoxFuture<'_, Result<Option<Vec<Step>>>> {
        // `self.loads` batches the concurrent loads of many jobs into one statement.
        share(&self.loads, LoadSteps { queue, job, after })
    }

    /// Returns up to `limit` of the jobs that `step` has spawned, with ids above `after`.
    fn children(
        &self,
        queue: Name,
        job: i64,
        step: Name,
        after: i64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Child>>> {
        self.run(move |database| async move {
            steps::children(&database, &queue, (job, &step), after, limit).await
        })
    }

    /// Makes one dead job pending, and resets some of its steps so that they run again.
    fn redrive_from(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { repair::redrive_from(&database, &queue, id, &reset).await })
    }

    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { repair::cancel_with_children(&database, &queue, id).await })
    }
}
