//! The engine's calls for workflows.

use esker_coord_api::{
    BoxFuture, Child, Name, Result, Step, StepAction, StepCall, StepReply, StepReset, WorkflowEngine,
};

use crate::{
    PostgresEngine,
    engine::submit,
    workflows::{
        repair,
        step_batches::{LoadSteps, SaveStep},
        steps::{self, StepStatement},
    },
};

impl WorkflowEngine for PostgresEngine {
    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            let now = self.database.now();
            // A call that saves a result can share a commit. Any other call runs by itself.
            let reply = match SaveStep::of(now, &call) {
                Some(save) => submit(&self.step_saves, save),
                None => {
                    let statement = StepStatement::new(now, &call);
                    let reads = call.action == StepAction::Read;
                    self.run(move |database| statement.run(database, reads))
                }
            };
            StepReply::parse(reply.await?.as_deref())
        })
    }

    fn steps(&self, queue: Name, job: i64, after: String) -> BoxFuture<'_, Result<Option<Vec<Step>>>> {
        submit(&self.step_loads, LoadSteps { queue, job, after })
    }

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

    fn redrive(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { repair::redrive_from(&database, &queue, id, &reset).await })
    }

    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        self.run(move |database| async move { repair::cancel_with_children(&database, &queue, id).await })
    }
}
