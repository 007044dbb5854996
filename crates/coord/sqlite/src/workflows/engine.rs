//! The engine's calls for workflows.

use esker_coord_api::{
    BoxFuture, Child, Name, Result, Step, StepAction, StepCall, StepReply, StepReset, WorkflowEngine,
};

use crate::{
    SqliteEngine,
    queues::{self, Children, dead},
    workflows::{reading, steps},
};

impl WorkflowEngine for SqliteEngine {
    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            let statements = steps::statements(&call);
            let answer = if call.action == StepAction::Read {
                self.read_at(move |snapshot, now| steps::run(snapshot.connection(), statements, &call, now))
            } else {
                self.write_at(move |tx, now| steps::run(tx.connection(), statements, &call, now))
            };
            StepReply::parse(answer.await?.as_deref())
        })
    }

    fn steps(&self, queue: Name, job: i64, after: String) -> BoxFuture<'_, Result<Option<Vec<Step>>>> {
        self.read_at(move |snapshot, _| {
            let conn = snapshot.connection();
            let page = reading::page(conn, &queue, job, &after)?;
            // `None` means that the job is gone, which an empty page alone does not show.
            Ok((!page.is_empty() || reading::job_exists(conn, job)?).then_some(page))
        })
    }

    fn children(
        &self,
        queue: Name,
        job: i64,
        step: Name,
        after: i64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Child>>> {
        self.read_at(move |snapshot, _| {
            reading::children(snapshot.connection(), &queue, (job, &step), after, limit)
        })
    }

    fn redrive(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| Ok(dead::redrive(tx, &queue, &(id..=id), Some(&reset), now)? > 0))
    }

    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        self.write_alone_at(move |tx, now| queues::cancel(tx.connection(), &queue, id, Children::Cancel, now))
    }
}
