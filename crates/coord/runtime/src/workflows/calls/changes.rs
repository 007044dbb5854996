//! What a run does if its code differs from the code that has saved the job's steps (CP-17, CP-18).
//!
//! A note with the order 0 has no position in the job's history.
//!
//! Before a new step begins, the run checks whether it has *missed* a saved step, which unchanged code would have asked
//! for by now. If so, the first of these cases applies:
//!
//! 1. The handler may have dropped the step's branch in a race. The job replays once more, and waits for that branch.
//! 2. The job has used a patch that this code lacks. The job is *handed over*: it goes back to its queue, for a worker
//!    with newer code.
//! 3. The workflow is *strict*, as it is by default, and the job fails.
//! 4. The run saves a warning, and continues.

use std::{future::pending, mem::replace, sync::atomic::Ordering::Relaxed, time::Duration};

use super::{permanent_error, step_name, wrong_step_kind};
use crate::{
    AttemptNote, CHANGE_NOTE, Name, Payload, Step, StepAction, StepReply, encode, missing_patch_note,
    worker::{attempt::Attempt, decline::refusal, error::JobError},
    workflows::replay::{
        catch_up::OnChange,
        probes::{Departure, Probe},
        rank::Rank,
        sequencer::Call,
        unreached::MissedStep,
    },
};

/// The seconds after which a job that needs newer code is offered to the workers again.
const HANDOVER_DELAY_S: i64 = 5;

/// The seconds from its first handover after which such a job is dead, because the deploy seems to have been rolled
/// back.
const HANDOVER_TIMEOUT_S: i64 = 3600;

impl Attempt {
    /// Turns strict replay on or off for this run (CP-18). It is on by default: if the code no longer matches the job's saved
    /// steps, the job becomes dead before a new step runs.
    ///
    /// Without it, the job continues with a warning, so turn it off only if all steps are safe to repeat.
    pub fn set_strict_replay(&self, is_strict: bool) {
        let on_change = if is_strict { OnChange::Fail } else { OnChange::Warn };
        self.sequencer.with_progress(|state| state.on_change = on_change);
    }

    /// Begins the detection of changed code, once the run has read its steps.
    pub(super) fn expect_steps(&self, steps: &[Step]) {
        self.sequencer.with_progress(|state| {
            state.probe = Probe::new(self.probes(), &self.queue);
            // No race has dropped a branch yet, so unchanged code must ask for every saved result.
            state.unreached.needs_all_results = true;
        });
        self.sequencer.expect_saved_steps(steps);
    }

    /// Runs the check for changed code before the new step `name` begins. Waits and spawns of child jobs count as steps
    /// too. In cases 1 to 3 above, this ends the run and never returns.
    pub(super) async fn admit_new_step(&self, call: &Call<'_>, name: &Name) -> Result<(), JobError> {
        call.refuse_nesting(name)?;

        // Another branch may still reach the missed step. The sequencer delays this permit to give that branch time, so
        // the check is repeated afterwards.
        if self.missed_step().is_some() {
            call.wait_for_permit(Rank::NewStep).await;
        }

        if let Some(missed) = self.missed_step()
            && let Err(error) = Box::pin(self.report_change(name, &missed)).await
        {
            return self.end_run(call, error).await;
        }
        if let Some(error) = self.lost_lock(name.as_str()) {
            return self.end_run(call, error).await;
        }

        // Each saved step gives the job its attempts back (CP-11). The enqueuer does not know that the job has steps, so
        // the worker sets that option. A count of 1 needs no reset.
        if self.attempts > 1 && !replace(&mut self.replay().counts_per_step, true) {
            self.count_attempts_per_step().await?;
        }

        // A `Lost` note tells later replays that they may skip a loser.
        while let Some(loser) = self.take_loser() {
            // The note reuses the loser's order. A new order would look as if the job had made further progress.
            let order = loser.begin_order.unwrap_or(0);
            Box::pin(self.save_new_note(AttemptNote::Lost, &loser.name, order)).await?;
        }
        Ok(())
    }

    /// Ends the run with an error that the handler never sees. This does not return.
    pub(crate) async fn end_run<T>(&self, call: &Call<'_>, error: JobError) -> T {
        // Wait until no step's work is running. The order 0 goes before all saved results.
        call.wait_to_fail(Rank::Recorded(0)).await;
        self.abort(Box::pin(self.prepare_redrive(error)).await);

        // `abort` asks the worker to drop the handler. Until then this call keeps its permit, so no other call runs.
        pending().await
    }

    /// Checks a handler that has returned successfully. If it has missed saved steps of a patch that this code lacks,
    /// the job is not complete, and the returned error replays it or hands it over (cases 1 and 2).
    ///
    /// The check is skipped if the application's own transaction completes the job.
    pub(crate) async fn admit_completion(&self) -> Result<(), JobError> {
        if let Some(missed) = self.missed_step()
            && let Some(patch) = &missed.unknown_patch
            && !self.transaction.acks_job.load(Relaxed)
        {
            Box::pin(self.replay_if_dropped(&missed)).await?;
            return Err(Box::pin(self.hand_over(patch)).await);
        }
        Ok(())
    }

    /// Returns the first saved step that the handler should have asked for by now, but has not.
    pub(crate) fn missed_step(&self) -> Option<MissedStep> {
        self.sequencer.with_progress(|state| state.missed_step())
    }

    fn take_loser(&self) -> Option<Step> {
        self.replay().take_loser()
    }

    /// Returns an error that restarts the run, if the handler may have dropped the branch of the missed step. The
    /// `Awaited` note makes the next run wait for that branch, and prevents a second restart at the same point.
    ///
    /// Usually a `Lost` note excuses a dropped step. That note is missing if the earlier run ended right after the
    /// race, or ran on an older release of Esker.
    async fn replay_if_dropped(&self, missed: &MissedStep) -> Result<(), JobError> {
        // The note applies until the job has a step with a higher order than it has now.
        let note = AttemptNote::Awaited(self.replay().last_order());
        if missed.may_be_dropped && self.save_new_note(note, &missed.name, 0).await? {
            return Err(JobError::replay());
        }
        Ok(())
    }

    /// Applies the four cases of the module docs to a missed step. After an error, the caller must end the run.
    async fn report_change(&self, new_step: &Name, missed: &MissedStep) -> Result<(), JobError> {
        self.replay_if_dropped(missed).await?;
        if let Some(patch) = &missed.unknown_patch {
            return Err(self.hand_over(patch).await);
        }

        let change = format!(
            "the workflow has changed: it wants the new step {:?}, but has not reached the saved step {:?}",
            new_step.as_str(),
            missed.name
        );
        if self.sequencer.with_progress(|state| state.on_change) == OnChange::Fail {
            return Err(JobError::fail(format!(
                "{change}; restore the code or guard the change with `patched`, and redrive the job"
            )));
        }

        // Once the sequencer knows of the change, it spends less time waiting for further missed steps.
        let has_warned = replace(&mut self.replay().has_warned, true);
        if !has_warned {
            self.sequencer
                .with_progress(|state| state.has_saved_warning = true);
            let warning = format!("{change}; the job continues, and may repeat or skip work");
            self.warn(CHANGE_NOTE, &warning).await?;
        }
        Ok(())
    }

    /// Returns the error that ends a run early, instead of letting it wait for an unreached patch (CP-22).
    ///
    /// The run would otherwise wait beside the worker's [`Probe`].
    pub(crate) async fn error_of_departure(&self, departure: Departure) -> JobError {
        match departure {
            Departure::HandOver(patch) => self.hand_over(&patch).await,
            Departure::AfterProbe => JobError::snooze_for(Duration::from_secs(1)),
        }
    }

    /// Returns the error that leaves the job to a worker whose code has the patch (CP-20).
    async fn hand_over(&self, patch: &str) -> JobError {
        // If this run is the probe, the worker's later runs learn that the code does not reach the step.
        self.sequencer.with_progress(|state| state.probe.note_miss());

        let warning =
            format!("a worker whose code lacks the patch {patch:?} has left the job to a newer one");

        // The warning is saved only once, so `since` is the time of the job's first handover.
        match self.warn(&missing_patch_note(patch), &warning).await {
            Ok(since) if self.claimed_at.unwrap_or(since) - since < HANDOVER_TIMEOUT_S => {
                let reason = format!("this worker's code lacks the patch {patch:?}");

                // A refusal postpones the job like a snooze, and also shows operators why it waits, and until when.
                refusal(self, &reason, since + HANDOVER_TIMEOUT_S, HANDOVER_DELAY_S).unwrap_or_else(|| {
                    JobError::snooze_for(Duration::from_secs(HANDOVER_DELAY_S.unsigned_abs()))
                })
            }
            Ok(_) => JobError::fail(format!(
                "the job has used the patch {patch:?}, which this worker's code lacks; \
                 deploy code that has or retires that patch, and redrive the job"
            )),
            Err(error) => error,
        }
    }

    /// Logs a warning, and saves it unless the job has that note. Returns the time of the note.
    async fn warn(&self, note: &str, warning: &str) -> Result<i64, JobError> {
        tracing::warn!(queue = %self.queue, job = self.id, "{warning}");

        let note = step_name(note)?;
        if let Some(earlier) = self.replay().get(&note) {
            return Ok(earlier.created_at);
        }

        // With the order 0, the note does not count as progress, and survives a redrive.
        let text = encode(warning).map_err(permanent_error)?;
        Ok(self.save_replay_note(&note, text, 0).await?.created_at)
    }

    /// Saves a note about a step, and returns `true`. Returns `false` if the job has the note already, or if the note's
    /// name would be too long.
    pub(super) async fn save_new_note(
        &self,
        note: AttemptNote,
        step: &str,
        order: i64,
    ) -> Result<bool, JobError> {
        let name = Name::new(&note.name(step)).ok();
        let Some(name) = name.filter(|name| self.replay().get(name).is_none()) else {
            return Ok(false);
        };

        self.save_replay_note(&name, Payload::new("true"), order).await?;
        Ok(true)
    }

    /// Saves and caches a note, and returns it. If the store has the note already, its earlier value is kept.
    pub(super) async fn save_replay_note(
        &self,
        name: &Name,
        value: Payload,
        order: i64,
    ) -> Result<Step, JobError> {
        let mut save = self.step_call(name, StepAction::Save(self.handle.claim.clone(), value.clone()));
        save.order = Some(order);
        let value = match self.write_step(save).await? {
            StepReply::Stored(_) => value,
            StepReply::Value(earlier) => earlier,
            // Another kind of step, such as a spawn, has this name.
            _ => return Err(wrong_step_kind(name)),
        };

        let mut note = Step::named(name);
        note.created_at = self.claimed_at.unwrap_or_default();
        note.value = Some(value);
        note.begin_order = Some(order);
        self.replay().remember(name, note.clone());
        Ok(note)
    }
}
