//! Patches, which let a workflow's code change while jobs that began with the old code are unfinished (CP-19 to CP-22).
//!
//! Each run of a workflow starts from the top, and *replays* the steps that earlier runs have saved. A *patch* is a
//! named change of the code. It *applies* to a job unless the job had already passed that place. The decision is saved
//! as a *note*, a step that Esker writes for itself. A patch takes three deploys, and each may be rolled back:
//!
//! 1. The code calls `patched`, and has both the old and the new branch.
//! 2. The old branch is removed, and the code calls `retire_patch`.
//! 3. That call is removed too.
//!
//! A worker whose code lacks a patch that a job has used *hands the job over*: it returns the job to its queue for a
//! worker with newer code.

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

            // The `Retired` note lets code without this call continue the job. It is saved before the patch, so that a
            // crash never leaves the patch without it.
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

        // The sequencer orders concurrent calls by rank. A saved decision continues first. `Rank::Patch` waits for the
        // other branches, because the decision depends on which saved steps remain unreached.
        let rank = if is_saved { Rank::Recorded(0) } else { Rank::Patch };
        call.wait_for_permit(rank).await;

        // A parallel branch may have saved it in the meantime.
        self.find(call, note).await
    }

    /// Decides and saves whether a patch applies. It does if no saved step is left to replay.
    ///
    /// The note gets the order of the next saved step, if there is one, so that `redrive_from` an earlier step forgets
    /// it.
    async fn decide_patch(&self, note: &Name) -> Result<Step, JobError> {
        let next_saved = self.next_saved_order();
        let order = next_saved.unwrap_or_else(|| self.replay().next_order());
        let applies = encode(&next_saved.is_none()).map_err(lasting)?;
        self.save_replay_note(note, applies, order).await
    }

    /// Returns the order, or position in the job's history, of the first saved step that the handler has not asked for.
    fn next_saved_order(&self) -> Option<i64> {
        self.sequencer.catch_up(|state| state.unreached.first_order())
    }

    /// Returns the error that ends a run which must not occupy the worker while it waits for a slow branch (CP-22).
    ///
    /// Only one run of each worker, the *probe*, waits to learn whether the code reaches a patch. The jobs of the other
    /// runs are handed over if it did not, and snooze for a second while that is unknown.
    pub(crate) async fn depart(&self, departure: Departure) -> JobError {
        match departure {
            Departure::HandOver(patch) => self.hand_over(&patch).await,
            Departure::AfterProbe => JobError::snooze(1),
        }
    }

    /// Returns the error that leaves the job to a worker whose code has the patch (CP-20).
    pub(super) async fn hand_over(&self, patch: &str) -> JobError {
        // If this run is the probe, the worker's later runs learn that the code does not reach the step.
        self.sequencer.catch_up(|state| state.probe.note_miss());

        let warning =
            format!("a worker whose code lacks the patch {patch:?} has left the job to a newer one");

        // The warning is saved only once, so `since` is the time of the job's first handover.
        match self.warn(&missing_patch_note(patch), &warning).await {
            Ok(since) if self.claimed_at.unwrap_or(since) - since < HANDOVER_TIMEOUT_S => {
                let reason = format!("this worker's code lacks the patch {patch:?}");

                // A refusal also shows operators why the job waits, and until when.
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

/// Decodes a patch's note, and returns whether the patch applies to the job.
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
