//! The stored form of patches, and of the warnings about a changed workflow (CP-17 to CP-21).
//!
//! Esker records them in notes (see [`Step`]). To *retire* a patch is to remove the old code. For a patch named `vat`, the notes are:
//!
//! | stored name | value |
//! |---|---|
//! | `vat (patch)` | the result of `patched("vat")` |
//! | `vat (patch) (retired)` | `true`, once the job has passed `retire_patch("vat")` |
//! | `vat (patch missing)` | the warning of the first worker whose code lacked that patch |
//! | `(changed)` | the warning of the first replay that did not match the saved steps |
//! | `(compensated)` | `true`, while a redrive would retry a step whose failure the job has made up for |
//! | `(may release locks)` | `true`, in a job that had begun before the upgrade to 0.2.0 |

use crate::Step;

/// The step in which a done job keeps its result. The SQL of `job_status` has this name too.
pub const RESULT_STEP: &str = "(result)";

/// The step that holds a job's first warning about changed code.
pub const CHANGE_NOTE: &str = "(changed)";

/// The note of a dead job that only a forced redrive revives (CP-23). The engines' SQL has this name too.
pub const COMPENSATION_NOTE: &str = "(compensated)";

/// The note of a job that may sleep or be interrupted under a lock (CP-24).
pub const LOCKS_EXEMPTION_NOTE: &str = "(may release locks)";

const PATCH_SUFFIX: &str = " (patch)";
const MISSING_PATCH_SUFFIX: &str = " (patch missing)";

/// Returns the name of the step that records whether a patch applies.
pub fn patch_note(patch: &str) -> String {
    format!("{patch}{PATCH_SUFFIX}")
}

/// Returns the name of the step that holds the warning of a worker whose code lacks a patch.
pub fn missing_patch_note(patch: &str) -> String {
    format!("{patch}{MISSING_PATCH_SUFFIX}")
}

/// If a step is the note of a patch, returns the patch's name and whether it applies to the job.
pub fn decode_patch(step: &Step) -> Option<(&str, bool)> {
    let patch = step.name.strip_suffix(PATCH_SUFFIX)?;
    Some((patch, step.unasked_value()?.decode().ok()?))
}

/// Returns `true` for a note about the whole job, which is not shown among its steps.
pub(super) fn is_about_job(step: &Step) -> bool {
    let is_flag = [COMPENSATION_NOTE, LOCKS_EXEMPTION_NOTE].contains(&step.name.as_str());
    is_flag && step.unasked_value().is_some() || replay_warning(step).is_some()
}

/// If a step is a warning about a changed workflow, returns its text.
pub fn replay_warning(step: &Step) -> Option<String> {
    if step.name != CHANGE_NOTE && !step.name.ends_with(MISSING_PATCH_SUFFIX) {
        return None;
    }
    step.unasked_value()?.decode().ok()
}
