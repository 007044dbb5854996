//! The life of a patch: it is added, retired and removed, and each of those deploys may be rolled back (CP-19 to CP-22).

use super::{finish, lasting, other_use, step_name};
use crate::{
    Name, Step,
    worker::{Attempt, JobError, decline::refusal},
    workflows::{
        replay::{
            probes::Departure,
            sequencer::{Call, Rank},
        },
        replay_notes::{decode_patch, missing_patch_note, patch_note},
        step_attempts::{AttemptNote, MAX_NAME_BYTES},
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
        let (call, note) = self.begin_patch(name)?;
        let body = async {
            let step = match self.find_patch(&call, &note).await? {
                Some(step) => step,
                None => self.decide_patch(&note).await?,
            };
            applies(&step, &note)
        };
        finish(&call, body).await
    }

    /// Stands in the place of [`patched`](Self::patched) once the old branch is removed (CP-21). A later deploy can
    /// remove this call too, and either deploy can be rolled back.
    ///
    /// A job that has taken the old branch becomes dead here.
    ///
    /// ```no_run
    /// # use esker_coord_api::{JobError, WorkflowContext};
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
                Some(step) if !applies(step, &note)? => {
                    return self.end_run(&call, has_old_branch(name)).await;
                }
                // The job has passed this point without the patch. It began before the patch or after its removal, and
                // the replay of its saved steps will show which.
                None if self.next_saved_order().is_some() => return Ok(()),
                _ => {}
            }

            // This comes first, so that a crash never leaves a patch that the next deploy could not follow.
            self.save_new_note(AttemptNote::Retired, note.as_str(), 0).await?;
            if saved.is_none() {
                self.decide_patch(&note).await?;
            }
            Ok(())
        };
        finish(&call, body).await
    }

    /// Returns the call, and the name of the patch's note.
    fn begin_patch(&self, name: &str) -> Result<(Call<'_>, Name), JobError> {
        if step_name(name)?.as_str().len() > MAX_NAME_BYTES {
            return Err(JobError::fail(format!(
                "the patch {name:?} needs a name of at most {MAX_NAME_BYTES} bytes"
            )));
        }

        let (call, note) = self.begin_call(&patch_note(name))?;
        self.refuse_nesting(&call, &note)?;
        Ok((call, note))
    }

    /// Returns a patch's note. If there is none, this first lets the handler's other branches reach their saved steps.
    async fn find_patch(&self, call: &Call<'_>, note: &Name) -> Result<Option<Step>, JobError> {
        let is_saved = self.find(call, note).await?.is_some();
        let rank = if is_saved { Rank::Recorded(0) } else { Rank::Patch };
        call.wait_for_permit(rank).await;

        // A parallel branch may have saved it in the meantime.
        self.find(call, note).await
    }

    /// Saves whether a patch applies. Its order is that of its place in the code, for `redrive_from`.
    async fn decide_patch(&self, note: &Name) -> Result<Step, JobError> {
        let next_saved = self.next_saved_order();
        let order = next_saved.unwrap_or_else(|| self.replay().next_order());
        let applies = encode(&next_saved.is_none()).map_err(lasting)?;
        self.save_replay_note(note, applies, order).await
    }

    fn next_saved_order(&self) -> Option<i64> {
        self.sequencer.catch_up(|state| state.unreached.first_order())
    }

    /// Returns the error that ends a run which must not wait in its slot (CP-22).
    pub(crate) async fn depart(&self, departure: Departure) -> JobError {
        match departure {
            Departure::HandOver(patch) => self.hand_over(&patch).await,
            Departure::AfterProbe => JobError::snooze(1),
        }
    }

    /// Returns the error that leaves the job to a worker whose code has the patch (CP-20).
    pub(super) async fn hand_over(&self, patch: &str) -> JobError {
        self.sequencer.catch_up(|state| state.probe.note_miss());

        let warning =
            format!("a worker whose code lacks the patch {patch:?} has left the job to a newer one");
        match self.warn(&missing_patch_note(patch), &warning).await {
            Ok(since) if self.claimed_at.unwrap_or(since) - since < HANDOVER_TIMEOUT_S => {
                let reason = format!("this worker's code lacks the patch {patch:?}");
                refusal(self, &reason, since + HANDOVER_TIMEOUT_S, HANDOVER_DELAY_S)
                    .unwrap_or_else(|| JobError::snooze(HANDOVER_DELAY_S))
            }
            Ok(_) => JobError::fail(format!(
                "the job has used the patch {patch:?}, which this worker's code lacks; \
                 deploy code that has or retires that patch, and redrive the job"
            )),
            Err(error) => error,
        }
    }
}

fn applies(step: &Step, note: &Name) -> Result<bool, JobError> {
    let (_, applies) = decode_patch(step).ok_or_else(|| other_use(note))?;
    Ok(applies)
}

fn has_old_branch(patch: &str) -> JobError {
    JobError::fail(format!(
        "the job has taken the old branch of the patch {patch:?}, which this code has retired; \
         restore that branch, and redrive the job"
    ))
}
