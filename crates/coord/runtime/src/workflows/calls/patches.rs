//! Patches, which let a workflow's code change while jobs that began with the old code are unfinished (CP-19 to CP-22).
//!
//! A patch *applies* to a job unless the job had already passed its place, which shows in saved steps that are still
//! unreached there. The decision is saved as a note. A patch takes three deploys, and each may be rolled back:
//!
//! 1. The code calls `patched`, and has both the old and the new branch of an `if`.
//! 2. The old branch is removed, and the code calls `retire_patch`.
//! 3. That call is removed too.
//!
//! `changes.rs` hands a job over to another worker if this one's code lacks a patch that the job has used.

use super::{permanent_error, run_holding_back_error, step_name, wrong_step_kind};
use crate::{
    AttemptNote, MAX_NAME_BYTES, Name, Step, decode_patch, encode, patch_note,
    worker::{attempt::Attempt, error::JobError},
    workflows::replay::{rank::Rank, sequencer::Call},
};

impl Attempt {
    /// Returns `false` if the job had passed this point before the call was added to the code, and `true` for all other
    /// jobs (CP-19). The decision is saved, so each call with this name returns the same.
    ///
    /// ```no_run
    /// # use esker_coord_runtime::{JobError, WorkflowContext};
    /// # async fn check_for_fraud() -> Result<(), JobError> { Ok(()) }
    /// # async fn fulfil(job: WorkflowContext) -> Result<(), JobError> {
    /// if job.patched("fraud-check").await? {
    ///     job.step("check", check_for_fraud).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn patched(&self, name: &str) -> Result<bool, JobError> {
        let (call, note) = self.begin_patch(name)?;
        let body = async {
            let step = match self.find_patch(&call, &note).await? {
                Some(step) => step,
                None => self.decide_patch(&note).await?,
            };
            applies(&step, &note)
        };
        run_holding_back_error(&call, body).await
    }

    /// Stands in the place of [`patched`](Self::patched) once the old branch is removed (CP-21). A later deploy can
    /// remove this call too, and either deploy can be rolled back.
    ///
    /// A job that has taken the old branch becomes dead here.
    ///
    /// ```no_run
    /// # use esker_coord_runtime::{JobError, WorkflowContext};
    /// # async fn check_for_fraud() -> Result<(), JobError> { Ok(()) }
    /// # async fn fulfil(job: WorkflowContext) -> Result<(), JobError> {
    /// job.retire_patch("fraud-check").await?;
    /// job.step("check", check_for_fraud).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn retire_patch(&self, name: &str) -> Result<(), JobError> {
        let (call, note) = self.begin_patch(name)?;
        let body = async {
            let saved = self.find_patch(&call, &note).await?;
            match &saved {
                // The job has taken the old branch, which this code lacks.
                Some(step) if !applies(step, &note)? => {
                    return self.end_run(&call, has_old_branch(name)).await;
                }
                // The job has passed this point without a note, under code from before the patch or after its removal.
                // The replay of its saved steps will show whether they fit this code.
                None if self.next_saved_order().is_some() => return Ok(()),
                _ => {}
            }

            // A second note, `Retired`, says that a replay need not ask for the patch's note. So code without this call
            // can continue the job. It is saved first, so that a crash never leaves the patch's note without it. The 0
            // is its order.
            self.save_new_note(AttemptNote::Retired, note.as_str(), 0).await?;
            if saved.is_none() {
                self.decide_patch(&note).await?;
            }
            Ok(())
        };
        run_holding_back_error(&call, body).await
    }

    /// Validates a patch's name, and registers a call with the sequencer. Returns the call, and the name of the patch's
    /// note. Fails inside another step, because a replay skips that step's code and would never reach the patch.
    fn begin_patch(&self, name: &str) -> Result<(Call<'_>, Name), JobError> {
        if step_name(name)?.as_str().len() > MAX_NAME_BYTES {
            return Err(JobError::fail(format!(
                "the patch {name:?} needs a name of at most {MAX_NAME_BYTES} bytes"
            )));
        }

        let (call, note) = self.begin_call(&patch_note(name))?;
        call.refuse_nesting(&note)?;
        Ok((call, note))
    }

    /// Returns a patch's note. If there is none, this first lets the handler's other futures reach their saved steps.
    async fn find_patch(&self, call: &Call<'_>, note: &Name) -> Result<Option<Step>, JobError> {
        let is_saved = self.reach_step(call, note).await?.is_some();

        // `Recorded(0)` lets a saved decision continue before the results of all saved steps. `Rank::Patch` comes after
        // those results, because a new decision depends on which saved steps remain unreached.
        let rank = if is_saved { Rank::Recorded(0) } else { Rank::Patch };
        call.wait_for_permit(rank).await;

        // A concurrent call may have saved the note in the meantime.
        self.reach_step(call, note).await
    }

    /// Decides and saves whether a patch applies. It does if no saved step is left to replay.
    ///
    /// The note gets the order of the next saved step, if there is one. `redrive_from` deletes a job's history from a
    /// chosen step on, so a redrive from before the patch deletes the decision too.
    async fn decide_patch(&self, note: &Name) -> Result<Step, JobError> {
        let next_saved = self.next_saved_order();
        let order = next_saved.unwrap_or_else(|| self.replay().next_order());
        let applies = encode(&next_saved.is_none()).map_err(permanent_error)?;
        self.save_replay_note(note, applies, order).await
    }

    /// Returns the order of the first unreached step.
    fn next_saved_order(&self) -> Option<i64> {
        self.sequencer
            .with_progress(|state| state.unreached.first_order())
    }
}

/// Decodes a patch's note, and returns whether the patch applies to the job. Fails if the step is not such a note.
fn applies(step: &Step, note: &Name) -> Result<bool, JobError> {
    let (_patch_name, applies) = decode_patch(step).ok_or_else(|| wrong_step_kind(note))?;
    Ok(applies)
}

/// The error for a job that needs the old branch of a retired patch.
fn has_old_branch(patch: &str) -> JobError {
    JobError::fail(format!(
        "the job has taken the old branch of the patch {patch:?}, which this code has retired; \
         restore that branch, and redrive the job"
    ))
}
