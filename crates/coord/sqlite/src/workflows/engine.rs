//! The engine's internal calls for workflows.
//!
//! A workflow is a job with *steps*: named parts whose results are saved, so that later attempts skip them. A step
//! may spawn child jobs. `read_at` and `write_at` run a closure in a snapshot or in the next commit, and pass it the
//! current time. `write_alone_at` uses a transaction of its own, for many changes.

use esker_coord_api::{
    BoxFuture, Child, Name, Result, Step,
    internal::{StepReset, WorkflowEngine},
};

use crate::{
    SqliteEngine,
    queues::dead,
    workflows::{repair, steps},
};

impl WorkflowEngine for SqliteEngine {
    /// Returns a page of the job's steps whose names come after `after`, or `None` if the job is gone.
    fn existing_steps(
        &self,
        queue: Name,
        job: i64,
        after: String,
    ) -> BoxFuture<'_, Result<Option<Vec<Step>>>> {
        self.read_at(move |snapshot, _| {
            let conn = snapshot.connection();
            let page = steps::page(conn, &queue, job, &after)?;
            // `None` means that the job is gone, which an empty page alone does not show.
            Ok((!page.is_empty() || steps::job_exists(conn, job)?).then_some(page))
        })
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
        self.read_at(move |snapshot, _| {
            steps::children(snapshot.connection(), &queue, (job, &step), after, limit)
        })
    }

    fn redrive_from(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>> {
        // Makes one dead job pending, and resets some of its steps so that they run again.
        self.write_at(move |tx, now| Ok(dead::redrive(tx, &queue, &(id..=id), Some(&reset), now)? > 0))
    }

    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        self.write_alone_at(move |tx, now| repair::cancel_with_children(tx, queue, id, now))
    }
}
