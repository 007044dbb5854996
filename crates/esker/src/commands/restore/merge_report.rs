//! Prints the report of a merge: what it has brought back, and why other events are missing.
//!
//! The exit status is [`Exit::Partly`] if something was damaged, unreadable or withheld.

use esker_relay::internal::{Merged, events_and_files};
use serde_json::json;

use super::report::{counts_to_json, dry_run_heading, state_lines, warn_of_access};
use crate::{administration::events, backup::restore::RestoreMode, config::Config, exit::Exit, output};

pub(super) fn print_merge(
    merged: &Merged,
    restored_files: u64,
    problems: &[String],
    config: &Config,
    mode: RestoreMode,
    in_json: bool,
) -> anyhow::Result<Exit> {
    if in_json {
        let mut report = serde_json::to_value(merged)?;
        report["files"] = restored_files.into();
        report["carried_over"] = counts_to_json(&merged.state.kept);
        report["lost"] = counts_to_json(&merged.state.lost);
        report["grants"] = json!(merged.state.grants);
        report["dry_run"] = mode.is_dry_run.into();
        output::line(report)?;
    } else {
        if mode.is_dry_run {
            output::line(dry_run_heading(config))?;
        }
        output::line(format_args!(
            "brought back {}",
            events_and_files(merged.merged, restored_files)
        ))?;
        omission_lines(merged).into_iter().try_for_each(output::line)?;
        state_lines(&merged.state, "also left out:")
            .into_iter()
            .try_for_each(output::line)?;
    }

    if let Some(note) = crate::commands::room::replies::held_note(merged.held) {
        eprintln!("{note}");
    }
    // Withheld events were left out because more people could read them in this store than in the source.
    if let Some(limit) = merged.lacking_limit {
        eprintln!(
            "left out {} that more people could read here; merge again with {}, or set that key to its open value to publish them",
            events(merged.withheld),
            limit.setting()
        );
    } else if merged.withheld > 0 {
        eprintln!(
            "left out {} of rooms that are missing here, or have more readers; if the source is a later state of this store, name it in \
             `esker restore --in-place --previous`, and merge again; bring another relay's rooms with `esker room move-in`",
            events(merged.withheld)
        );
    }
    if merged.damaged > 0 {
        eprintln!(
            "some events of the backup are damaged ({} or more)",
            merged.damaged
        );
    }
    for problem in problems {
        eprintln!("{problem}");
    }
    warn_of_access(&merged.missing_access);

    let is_complete =
        merged.withheld + merged.damaged == 0 && !merged.state.has_damage && problems.is_empty();
    Ok(if is_complete { Exit::Done } else { Exit::Partly })
}

/// Says why events have not come back, or stay hidden.
fn omission_lines(merged: &Merged) -> Vec<String> {
    let mut lines = Vec::new();
    if merged.outdated > 0 {
        lines.push(format!("left out {} that today's retention rules do not keep; correct `[[retention]]`, reload the relay, and merge again", events(merged.outdated)));
    }

    // `outdated` is a part of `left_out`.
    let others = merged.left_out - merged.outdated;
    if others > 0 {
        lines.push(format!("left out {others}: withdrawn, banned, replaced, expired, in a purged room, or part of the relay's state"));
    }

    if merged.quarantined > 0 {
        lines.push(format!("this store's quarantine has {} of the backup; see `esker changes`, and lift the ban or correct the cause", events(merged.quarantined)));
    }

    if merged.has_undoable_rooms {
        lines.push("a deleted room stays hidden until you run `esker room undelete ID`; see `esker room list --deleted`".to_owned());
    }
    lines
}
