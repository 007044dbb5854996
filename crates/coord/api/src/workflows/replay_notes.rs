//! The stored form of patches, and of the warnings about a changed workflow (CP-17 to CP-21).
//!
//! A *workflow* is a job that saves named results, its *steps*. A *replay* is a later run, which gets the saved results
//! instead of computing them again. A *patch* is a named change of a workflow's code. It applies only to jobs that had
//! not yet passed that place in the code. To *retire* a patch is to remove the old code.
//!
//! Esker records patches and warnings in *notes*: steps that it saves for itself. For a patch named `vat`, they are:
//!
//! | stored name | value |
//! |---|---|
//! | `vat (patch)` | the result of `patched("vat")` |
//! | `vat (patch) (retired)` | `true`, once the job has passed `retire_patch("vat")` |
//! | `vat (patch missing)` | the warning of the first worker whose code lacked that patch |
//! | `(changed)` | the warning of the first replay that did not match the saved steps |
//!
//! An ordinary step has an `answer_order`, which records when the workflow's code first got its value. A note has none.
//! `Step::unasked_value` returns a step's value only if it has no such order.

use crate::Step;

/// The step in which a done job keeps its result. The SQL of `job_status` has this name too.
pub const RESULT_STEP: &str = "(result)";

/// The step that holds a job's first warning about changed code.
pub const CHANGE_NOTE: &str = "(changed)";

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

/// If a step is a warning about a changed workflow, returns its text.
pub fn replay_warning(step: &Step) -> Option<String> {
    if step.name != CHANGE_NOTE && !step.name.ends_with(MISSING_PATCH_SUFFIX) {
        return None;
    }
    step.unasked_value()?.decode().ok()
}
