//! What a run does if its code differs from the code that has saved the job's steps (CP-17 to CP-20).

use std::{future::pending, mem::replace, sync::atomic::Ordering::Relaxed};

use super::{finish, lasting, other_use, step_name};
use crate::{
    Name, Payload, Step, StepAction, StepReply, log_targets,
    worker::{Attempt, JobError},
    workflows::{
        replay::{
            catch_up::OnChange,
            sequencer::{Call, Rank},
            unreached::MissedStep,
        },
        replay_notes::{CHANGE_NOTE, decode_patch, missing_patch_note, patch_note},
        step_attempts::{MAX_NAME_BYTES, Note},
        steps::encode,
    },
};

/// The seconds after which a job that needs newer code is offered to the workers again.
const HANDOVER_DELAY_S: i64 = 5;

/// The seconds after which that job is dead, because the deploy seems to have been rolled back.
const HANDOVER_TIMEOUT_S: i64 = 3600;

impl Attempt {
    /// Returns `false` if the job had passed this point before the call was added to the code, and `true`
    /// for all other jobs (CP-19). The answer is saved, so each call with this name returns the same.
    ///
    /// ```no_run
    /// # use esker_coord_api::{JobError, WorkflowContext};
    /// # async fn check_for_fraud() -> Result<(), JobError> { Ok(()) }
    /// # async fn fulfil(job: WorkflowContext) -> Result<(), JobError> {
    /// if job.patched("fraud-check").await? {
    ///     job.step("check", check_for_fraud).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn patched(&self, name: &str) -> Result<bool, JobError> {
        if step_name(name)?.as_str().len() > MAX_NAME_BYTES {
            return Err(JobError::fail(format!(
                "the patch {name:?} needs a name of at most {MAX_NAME_BYTES} bytes"
            )));
        }

        let (call, note) = self.begin_call(&patch_note(name))?;
        self.refuse_nesting(&call, &note)?;
        let body = async {
            let is_saved = self.find(&call, &note).await?.is_some();
            let rank = if is_saved { Rank::Recorded(0) } else { Rank::Patch };
            call.wait_for_permit(rank).await;

            // A parallel branch may have saved it in the meantime.
            let step = match self.find(&call, &note).await? {
                Some(step) => step,
                None => self.decide_patch(&note).await?,
            };
            let (_, applies) = decode_patch(&step).ok_or_else(|| other_use(&note))?;
            Ok(applies)
        };
        finish(&call, body).await
    }

    /// Saves whether a patch applies. Its order is that of its place in the code, for `redrive_from`.
    async fn decide_patch(&self, note: &Name) -> Result<Step, JobError> {
        let next_saved = self.sequencer.catch_up(|state| state.unreached.first_order());
        let order = next_saved.unwrap_or_else(|| self.replay().next_order());
        let applies = encode(&next_saved.is_none()).map_err(lasting)?;
        self.save_replay_note(note, applies, order).await
    }

    /// Makes the run check its replay. Only a workflow can, because other handlers do not save their errors.
    pub(crate) fn detect_changes(&self, on_change: OnChange) {
        self.sequencer.catch_up(|state| {
            state.on_change = Some(on_change);
            state.unreached.needs_all_results = true;
        });
    }

    /// Returns once a step, wait or spawn that is not saved may begin. Otherwise it ends the run.
    pub(super) async fn admit_new_step(&self, call: &Call<'_>, name: &Name) -> Result<(), JobError> {
        self.refuse_nesting(call, name)?;
        if self.missed_step().is_some() {
            call.wait_for_permit(Rank::NewStep).await;
        }

        if let Some(missed) = self.missed_step()
            && let Err(error) = Box::pin(self.report_change(name, &missed)).await
        {
            call.wait_to_fail(Rank::Recorded(0)).await;
            self.abort(error);
            // The call stays busy, so no other gets a permit.
            pending::<()>().await;
        }

        while let Some(loser) = self.take_loser() {
            // With the order of its step, the note says nothing new about how far the job has come.
            let order = loser.begin_order.unwrap_or(0);
            Box::pin(self.save_new_note(Note::Lost, &loser.name, order)).await?;
        }
        Ok(())
    }

    /// Fails if the handler has returned without the steps that a patch has added at its end.
    pub(crate) async fn admit_completion(&self) -> Result<(), JobError> {
        if let Some(missed) = self.missed_step()
            && let Some(patch) = &missed.unknown_patch
            && !self.in_transaction.load(Relaxed)
        {
            Box::pin(self.replay_if_dropped(&missed)).await?;
            return Box::pin(self.hand_over(patch)).await;
        }
        Ok(())
    }

    /// A replay skips the work of a saved step, so it would never reach a call inside that work.
    pub(super) fn refuse_nesting(&self, call: &Call<'_>, name: &Name) -> Result<(), JobError> {
        if self.on_change().is_some() && call.is_nested() {
            return Err(JobError::fail(format!(
                "the step {:?} is inside another, but a workflow's steps cannot be nested",
                name.as_str()
            )));
        }
        Ok(())
    }

    fn on_change(&self) -> Option<OnChange> {
        self.sequencer.catch_up(|state| state.on_change)
    }

    fn missed_step(&self) -> Option<MissedStep> {
        self.sequencer.catch_up(|state| state.missed_step())
    }

    fn take_loser(&self) -> Option<Step> {
        self.on_change()?;
        self.replay().take_loser()
    }

    /// Ends the run if it may have dropped the branch of the missed step itself. The next run waits for that branch.
    ///
    /// A loser has no note if its run has ended right after the race, or if its worker had an earlier release.
    async fn replay_if_dropped(&self, missed: &MissedStep) -> Result<(), JobError> {
        let note = Note::Awaited(self.replay().last_order());
        if missed.may_be_dropped && self.save_new_note(note, &missed.name, 0).await? {
            return Err(JobError::replay());
        }
        Ok(())
    }

    /// An error must end the run.
    async fn report_change(&self, new_step: &Name, missed: &MissedStep) -> Result<(), JobError> {
        self.replay_if_dropped(missed).await?;
        if let Some(patch) = &missed.unknown_patch {
            return self.hand_over(patch).await;
        }

        let change = format!(
            "the workflow has changed: it wants the new step {:?}, but has not reached the saved step {:?}",
            new_step.as_str(),
            missed.name
        );
        if self.on_change() == Some(OnChange::Fail) {
            return Err(JobError::fail(format!(
                "{change}; restore the code or guard the change with `patched`, and redrive the job"
            )));
        }

        let has_warned = replace(&mut self.replay().has_warned, true);
        if !has_warned {
            self.sequencer.catch_up(|state| state.has_warning = true);
            let warning = format!("{change}; the job continues, and may repeat or skip work");
            self.warn(CHANGE_NOTE, &warning).await?;
        }
        Ok(())
    }

    /// Always fails, with the error that leaves the job to a worker whose code has the patch (CP-20).
    async fn hand_over(&self, patch: &str) -> Result<(), JobError> {
        let warning =
            format!("a worker whose code lacks the patch {patch:?} has left the job to a newer one");
        let since = self.warn(&missing_patch_note(patch), &warning).await?;

        if self.claimed_at.unwrap_or(since) - since < HANDOVER_TIMEOUT_S {
            return Err(JobError::snooze(HANDOVER_DELAY_S));
        }
        Err(JobError::fail(format!(
            "the job has used the patch {patch:?}, which this worker's code lacks; \
             deploy the code with that patch, and redrive the job"
        )))
    }

    /// Logs a warning, and saves it unless the job has that note. Returns the time of the note.
    async fn warn(&self, note: &str, warning: &str) -> Result<i64, JobError> {
        tracing::warn!(target: log_targets::CHANGES, queue = %self.queue, job = self.id, "{warning}");

        let note = step_name(note)?;
        if let Some(earlier) = self.replay().get(&note) {
            return Ok(earlier.created_at);
        }
        // With the order 0, the note neither counts as a later step nor is forgotten by a redrive.
        let text = encode(warning).map_err(lasting)?;
        Ok(self.save_replay_note(&note, text, 0).await?.created_at)
    }

    /// Returns `false` if the job has the note already, or if the step's name leaves no space for it.
    async fn save_new_note(&self, note: Note, step: &str, order: i64) -> Result<bool, JobError> {
        let name = Name::new(&note.name(step)).ok();
        let Some(name) = name.filter(|name| self.replay().get(name).is_none()) else {
            return Ok(false);
        };

        self.save_replay_note(&name, Payload::new("true"), order).await?;
        Ok(true)
    }

    /// Returns the note as it is stored.
    async fn save_replay_note(&self, name: &Name, value: Payload, order: i64) -> Result<Step, JobError> {
        let mut save = self.step_call(name, StepAction::Save(self.handle.claim.clone(), value.clone()));
        save.order = Some(order);
        let value = match self.write(save).await? {
            StepReply::Stored(_) => value,
            StepReply::Value(earlier) => earlier,
            _ => return Err(other_use(name)),
        };

        let note = Step {
            name: name.to_string(),
            created_at: self.claimed_at.unwrap_or_default(),
            value: Some(value),
            begin_order: Some(order),
            ..Step::default()
        };
        self.replay().remember(name, note.clone());
        Ok(note)
    }
}
