//! Records during which attempt of a step an [isolated](crate::worker::isolation) job has crashed, so that the step can
//! fail instead of crashing again (CP-16). [`begin_alone`] describes the notes.

use std::mem::take;

use crate::{Attempt, AttemptNote, Crash, JobError};

/// The state of the handler's process at the end of a run.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum ProcessOutcome {
    Survived,
    Crashed,
}

/// Returns the number of runs that have saved a numbered note about an attempt, such as `Alone(1)`, `Alone(2)` and so
/// on.
fn count_notes(job: &Attempt, attempt: &str, note: fn(u32) -> AttemptNote) -> u32 {
    let mut runs = 0;
    while job.saved_order(&note(runs + 1).name(attempt)).is_some() {
        runs += 1;
    }
    runs
}

/// Returns `true` if an earlier run has crashed during this attempt in isolation. [`begin_alone`] explains the notes.
pub(super) fn has_crashed_alone(job: &Attempt, attempt: &str) -> bool {
    let has_note = |note: AttemptNote| job.saved_order(&note.name(attempt)).is_some();
    let runs = count_notes(job, attempt, AttemptNote::Alone);
    // If the latest `Alone` is this run's own, its `Survived` is missing only because the run has not ended yet.
    let began_in_this_run = job.replay().closing_notes.contains_key(attempt);

    has_note(AttemptNote::Crashed)
        || (runs > 0 && !began_in_this_run && !has_note(AttemptNote::Survived(runs)))
}

/// Saves the opening note of an attempt that begins in an isolated job, and chooses its closing note. The run keeps
/// that one in `closing_notes`, and `note_end_of_run` saves it.
///
/// - If the job is alone in its worker, any crash is its own. A dead worker can write nothing, so the run saves `Alone`
///   first, and `Survived` if it ends normally. `Alone` without `Survived` shows a crash.
/// - If the job only has a process of its own, another job may still kill the whole worker. The run saves `OwnProcess`,
///   and only a crash that the worker has seen counts, for which it saves `Crashed`.
pub(super) async fn begin_alone(job: &Attempt, attempt: &str) -> Result<(), JobError> {
    let (opening_note, closing_note) = if job.isolation.previous_crash.get() == Some(&Crash::Process) {
        let run = count_notes(job, attempt, AttemptNote::OwnProcess) + 1;
        (AttemptNote::OwnProcess(run), AttemptNote::Crashed)
    } else {
        let run = count_notes(job, attempt, AttemptNote::Alone) + 1;
        (AttemptNote::Alone(run), AttemptNote::Survived(run))
    };
    job.replay()
        .closing_notes
        .insert(attempt.to_owned(), closing_note);

    // An isolated run is the job's last attempt. From here on, each saved step resets the job's count of attempts. The
    // note is such a step, so the job gets another run after a crash.
    job.count_attempts_per_step().await?;
    job.save_note(&opening_note.name(attempt), None).await
}

/// Notes how a run has ended, for each attempt that it has begun in isolation and not finished.
pub(crate) async fn note_end_of_run(job: &Attempt, process: ProcessOutcome) {
    let has_crashed = process == ProcessOutcome::Crashed;
    let notes = take(&mut job.replay().closing_notes);
    for (attempt, note) in notes {
        // `Crashed` is saved only after a crash, and `Survived` only without one. An attempt with a saved value has
        // finished, and needs neither.
        let applies = has_crashed == (note == AttemptNote::Crashed);
        if applies
            && job.saved_order(&attempt).is_none()
            && let Err(error) = Box::pin(job.save_note(&note.name(&attempt), None)).await
        {
            tracing::warn!(
                job = job.id,
                step = attempt,
                error = error.text(),
                "could not note whether an interrupted step has crashed"
            );
        }
    }
}
