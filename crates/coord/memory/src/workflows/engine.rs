//! The engine's calls for workflows.

use esker_coord_api::{
    BoxFuture, Child, Name, Result, Step, StepCall, StepReply, StepReset, WorkflowEngine, channels,
};

use super::steps::StepKey;
use crate::{MemoryEngine, engine::cancel, workflows::step_calls};

impl WorkflowEngine for MemoryEngine {
    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        let resources = step_calls::resources(&call);
        // No channel is named, because `State::change` wakes the queues of the jobs that the step affects.
        self.write_holding(resources, None, move |state, now| state.jobs.step(&call, now))
    }

    fn steps(&self, queue: Name, job: i64, after: String) -> BoxFuture<'_, Result<Option<Vec<Step>>>> {
        self.view(|state, _| {
            let exists = state.jobs.has_job(&queue, job);
            exists.then(|| state.jobs.steps_after(&queue, job, &after))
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
        self.view(|state, _| {
            state
                .jobs
                .children(&queue, &StepKey::new(job, step.as_str()), after, limit)
        })
    }

    fn redrive(&self, queue: Name, id: i64, reset: StepReset) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, wakes| {
            let is_redriven = state.jobs.redrive(&queue, now, &reset, |dead| dead == id) > 0;
            if is_redriven {
                wakes.push(channels::queue(&queue));
            }
            is_redriven
        })
    }

    fn cancel_with_children(&self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        self.write(|state, _, wakes| {
            let family = state.jobs.family(&queue, id).into_iter();
            family
                .map(|(queue, id)| u64::from(cancel(&mut state.jobs, &queue, id, wakes)))
                .sum()
        })
    }
}
