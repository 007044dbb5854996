//! Prints the report of a restore: what it has carried over, and what is lost. A merge's report shares some parts.
//!
//! The report goes to standard output, and its warnings to standard error. The exit status is
//! [`Exit::Partly`] if something was damaged or unreadable.

use std::collections::BTreeMap;

use crate::backup::restore::{CarryOver, RestoreMode, RestoreReport};
use esker_coord::engine::with_sources;
use esker_relay::internal::{AccessRule, AccessWarning, Carried, LaterGrants, Subject};
use serde_json::{Value, json};

use crate::{
    administration::{events, shown},
    config::Config,
    exit::Exit,
    output::{self, printable},
    package, table,
};

const MAX_PROBLEMS_SHOWN: usize = 5;

/// `--json` lists all of them.
const MAX_NAMES_SHOWN: usize = 50;

const DRY_RUN: &str = "dry run: nothing was changed; this would be the result";

const DRY_RUN_ON_POSTGRES: &str = "dry run: nothing was changed, except that the offsets and fences of a restored database \
    jump ahead when it is first opened; this would be the result";

/// Returns the first line of a dry run. A store without a file is a PostgreSQL database.
pub(super) fn dry_run_heading(config: &Config) -> &'static str {
    if crate::store::file(config).is_some() {
        DRY_RUN
    } else {
        DRY_RUN_ON_POSTGRES
    }
}

/// Converts counts to an array of objects. Their names are prose, so they are not used as field names.
pub(super) fn counts_to_json(counts: &BTreeMap<&str, u64>) -> Value {
    counts
        .iter()
        .map(|(what, count)| json!({ "what": what, "count": count }))
        .collect()
}

/// Warns of the limits on reading and writing that the backup records, and that the configuration lacks.
pub(super) fn warn_of_access(missing: &[AccessRule]) {
    if let Some(AccessWarning { found, remedy }) = AccessRule::warning(missing) {
        eprintln!("warning: {found}; {remedy}");
    }
}

/// Lists the counts of what was carried over, those of what was not (under `lost_heading`), and the later grants.
pub(super) fn state_lines(carried: &Carried, lost_heading: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for (heading, counts) in [("carried over:", &carried.kept), (lost_heading, &carried.lost)] {
        if !counts.is_empty() {
            lines.push(heading.to_owned());
        }
        for (name, count) in counts {
            lines.push(format!("  {name}: {}", table::number(*count)));
        }
    }
    lines.extend(grant_lines(&carried.grants));
    lines
}

/// Lists the keys that got a membership or a role after the backup.
fn grant_lines(grants: &LaterGrants) -> Vec<String> {
    let mut lines = Vec::new();
    if grants.carried_over {
        lines.push("these keys keep their later memberships and roles:".to_owned());
    } else if !grants.holders.is_empty() {
        lines.push(
            "these keys have lost a membership or a role, which --with-grants carries over:".to_owned(),
        );
    }

    for holder in grants.holders.iter().take(MAX_NAMES_SHOWN) {
        let key = shown(Subject::Author, &holder.key);
        lines.push(match &holder.room {
            Some(room) => format!("  {key} in the room {}", printable(room)),
            None => format!("  {key}"),
        });
    }
    if grants.holders.len() > MAX_NAMES_SHOWN {
        lines.push(format!(
            "  and {} more, which --json lists",
            grants.holders.len() - MAX_NAMES_SHOWN
        ));
    }

    // A ban, a removal or a request to vanish rules out these grants.
    if grants.refused > 0 {
        lines.push(format!(
            "memberships and roles that stay withdrawn: {}",
            grants.refused
        ));
    }
    lines
}

pub(super) fn print_restore(
    report: &RestoreReport,
    config: &Config,
    mode: RestoreMode,
    in_json: bool,
) -> anyhow::Result<Exit> {
    let carried = report.carry_over.carried();
    if in_json {
        output::line(json!({
            "events": report.events,
            "previous": report.previous_path,
            "carried_over": carried.map(|carried| counts_to_json(&carried.kept)),
            "lost": carried.map(|carried| counts_to_json(&carried.lost)),
            "grants": carried.map(|carried| &carried.grants),
            "dry_run": mode.is_dry_run,
        }))?;
    } else {
        if mode.is_dry_run {
            output::line(dry_run_heading(config))?;
        }
        restore_lines(report, config)
            .into_iter()
            .try_for_each(output::line)?;
    }

    for problem in report.problems.iter().take(MAX_PROBLEMS_SHOWN) {
        eprintln!("warning: {}", printable(problem));
    }
    if let CarryOver::Failed(reason) = &report.carry_over {
        eprintln!(
            "warning: cannot use the previous store: {}",
            printable(&with_sources(reason))
        );
    }
    if matches!(report.carry_over, CarryOver::NotAttempted | CarryOver::Failed(_)) {
        eprintln!(
            "warning: bans, deletions, requests to vanish and withdrawn rights since the backup are undone; repeat those that you \
                 know of"
        );
    }
    warn_of_access(&report.missing_access);

    let is_complete = report.problems.is_empty()
        && !matches!(report.carry_over, CarryOver::Failed(_))
        && carried.is_none_or(|carried| !carried.has_damage);
    Ok(if is_complete { Exit::Done } else { Exit::Partly })
}

fn restore_lines(report: &RestoreReport, config: &Config) -> Vec<String> {
    let restored = report.events.map_or_else(
        || "the store is restored".to_owned(),
        |count| format!("the restored store has {}", events(count)),
    );
    let mut lines = vec![format!("{restored}; offsets and fences jump ahead")];

    if let Some(carried) = report.carry_over.carried() {
        let state = state_lines(carried, "lost:");
        if state.is_empty() {
            lines.push("the previous store has no later events or decisions".to_owned());
        }
        lines.extend(state);
    }
    lines.push("jobs and streams, if any, are as they were at the time of the backup".to_owned());

    if let Some(previous_path) = report
        .previous_path
        .as_ref()
        .map(|previous_path| previous_path.to_string_lossy())
    {
        lines.push(format!(
            "the previous store is now {}; delete it when all is well",
            printable(&previous_path)
        ));
        if let Some(carried) = report.carry_over.carried() {
            lines.extend(merge_advice(carried, &previous_path, config));
        }
    }
    lines
}

/// The commands that bring back what only the previous store has.
fn merge_advice(carried: &Carried, previous_path: &str, config: &Config) -> Vec<String> {
    let advice = |what: &str, flags: &str| {
        let arguments = format!("restore {flags} {}", package::quoted(previous_path));
        let command = package::command(config.file(), &arguments);
        format!("to bring back its later {what}, run `{}`", printable(&command))
    };

    let mut lines = Vec::new();
    if carried.lost.contains_key("events") {
        lines.push(advice("events", "--merge"));
    }
    if !carried.grants.carried_over && !carried.grants.holders.is_empty() {
        lines.push(advice("events and members", "--merge --with-grants"));
    }
    lines
}
