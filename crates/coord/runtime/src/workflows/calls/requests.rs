//! A run's requests to the store about its steps.
//!
//! Each is a [`StepCall`]. A write carries the run's claim, and the store refuses it once the claim is lost.

use super::lost_claim;
use crate::{
    Effects, Name, Payload, Step, StepAction, StepCall, StepReply,
    worker::{attempt::Attempt, error::JobError},
    workflows::reading::read_all,
};

impl Attempt {
    /// Reads a step's value from the store, bypassing the cache.
    pub(super) async fn read_value(&self, name: &Name) -> Result<Option<Payload>, JobError> {
        let read = self.step_call(name, StepAction::Read);
        Ok(match self.send_step_call(read).await? {
            StepReply::Value(value) => Some(value),
            _ => None,
        })
    }

    /// Returns whether the store has a step with this name, with or without a value.
    pub(super) async fn is_stored(&self, name: &Name) -> Result<bool, JobError> {
        let read = self.step_call(name, StepAction::Read);
        Ok(self.send_step_call(read).await? != StepReply::Missing)
    }

    pub(in crate::workflows) async fn stored_steps(&self) -> Result<Vec<Step>, JobError> {
        let read = || read_all(&*self.handle.engine, &self.queue, self.id);
        self.retrying(read).await?.ok_or_else(lost_claim)
    }

    pub(super) async fn stored_step(&self, name: &Name) -> Result<Option<Step>, JobError> {
        let steps = self.stored_steps().await?;
        Ok(steps.into_iter().find(|step| step.name == name.as_str()))
    }

    /// Sends a request to the store, with retries. Fails if the claim was lost.
    pub(crate) async fn send_step_call(&self, call: StepCall) -> Result<StepReply, JobError> {
        let reply = self.retrying(|| self.handle.engine.step(call.clone())).await?;
        self.replay().has_lost_claim |= reply == StepReply::Refused;
        unless_refused(reply)
    }

    /// Like [`send_step_call`](Self::send_step_call), for a change of a step. The cache distrusts that step until the
    /// caller passes its new state to `Replay::remember`.
    pub(in crate::workflows) async fn write_step(&self, call: StepCall) -> Result<StepReply, JobError> {
        self.note_write(&call);
        self.send_step_call(call).await
    }

    /// Saves or spawns inside the handler's transaction.
    ///
    /// This never reads the steps first, because that read could wait for the transaction. If they are not loaded, the
    /// store chooses the step's order.
    pub(in crate::workflows) async fn write_in(
        &self,
        effects: &mut Effects<'_>,
        name: &Name,
        action: StepAction,
    ) -> Result<StepReply, JobError> {
        let mut call = self.step_call(name, action);
        call.order = {
            let mut replay = self.replay();
            replay.is_loaded().then(|| replay.next_order())
        };

        self.note_write(&call);
        unless_refused(self.unless_locked(effects.engine().step(call)).await?)
    }

    /// Marks the step's cache entry as stale, and notes a save or a spawn as progress. Progress may reset the job's
    /// count of attempts (CP-11).
    fn note_write(&self, call: &StepCall) {
        let mut replay = self.replay();
        replay.mark_unconfirmed(&call.name);
        replay.has_progressed |= matches!(call.action, StepAction::Save(..) | StepAction::Spawn(_));
    }
}

/// Returns the reply, or an error if the store has refused the call because the claim was lost.
pub(super) fn unless_refused(reply: StepReply) -> Result<StepReply, JobError> {
    match reply {
        StepReply::Refused => Err(lost_claim()),
        reply => Ok(reply),
    }
}
