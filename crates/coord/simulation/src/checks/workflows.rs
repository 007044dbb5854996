//! The promises about saved steps, and about code that changes while its jobs sleep.

use std::collections::{BTreeMap, BTreeSet};

use super::Breach;
use crate::{
    app::{Flow, Release, Work},
    history::{ClaimOutcome, Entry, Event},
};

/// No saved step runs again, and no step of a strict or patched workflow begins past a result that its run has
/// not reached.
pub(super) fn check_steps(entries: &[Entry]) -> Result<(), Breach> {
    let guarded = select_jobs(entries, |work| match work {
        Work::Strict(order) => order.flow.is_changed() || order.flow == Flow::Patched,
        Work::Lenient(order) => order.flow == Flow::Patched,
        Work::Chore(_) => false,
    });
    let mut saved: BTreeMap<i64, BTreeSet<&str>> = BTreeMap::new();
    let mut reached = BTreeSet::new();

    for (position, entry) in entries.iter().enumerate() {
        match &entry.event {
            Event::StepSaved(job, step) => drop(saved.entry(*job).or_default().insert(step)),
            // A redrive gives that step new attempts (CP-15).
            Event::NoteSaved(job, note) if note.ends_with("(fatal)") => {
                let step = note.split(" (").next().unwrap();
                saved.entry(*job).or_default().remove(step);
            }
            Event::StepReached(run, name) => drop(reached.insert((*run, *name))),
            Event::StepBegan(run, name) => {
                let saved = saved.entry(run.job).or_default();
                if saved.contains(name) {
                    Breach::at(position, "CP-01: a saved step runs again", "")?;
                }

                let skipped = saved.iter().find(|earlier| !reached.contains(&(*run, **earlier)));
                if let Some(skipped) = skipped.filter(|_| guarded.contains(&run.job)) {
                    let detail = format!("The run has not reached {skipped:?}.");
                    Breach::at(position, "CP-18: changed code starts a new step", detail)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// No compensation overtakes a step that has begun, and no redrive ships a refunded order.
pub(super) fn check_compensations(entries: &[Entry]) -> Result<(), Breach> {
    let mut saved = BTreeSet::new();
    let mut begun = BTreeSet::new();
    for (position, entry) in entries.iter().enumerate() {
        match &entry.event {
            Event::StepSaved(job, step) => drop(saved.insert((*job, step.as_str()))),
            Event::StepBegan(run, "ship") if saved.contains(&(run.job, "refund")) => {
                Breach::at(position, "CP-23: a refunded order is shipped", "")?;
            }
            Event::StepBegan(run, "cancel")
                if begun.contains(&(*run, "hotel")) && !saved.contains(&(run.job, "hotel")) =>
            {
                Breach::at(position, "WORK-13: a compensation overtakes a running step", "")?;
            }
            Event::StepBegan(run, step) => drop(begun.insert((*run, *step))),
            _ => {}
        }
    }
    Ok(())
}

/// A job reports a change only if both releases have run it, and they differ without a patch. It is handed over only
/// for a patch that one release lacks.
pub(super) fn check_reports(entries: &[Entry]) -> Result<(), Breach> {
    let changed = select_jobs(entries, |work| match work {
        Work::Strict(order) | Work::Lenient(order) => order.flow.is_changed(),
        Work::Chore(_) => false,
    });
    let patched = select_jobs(entries, |work| match work {
        Work::Strict(order) | Work::Lenient(order) => order.flow == Flow::Patched,
        Work::Chore(_) => false,
    });
    let mut releases = BTreeMap::new();
    let mut runs: BTreeSet<(i64, Release)> = BTreeSet::new();

    for (position, entry) in entries.iter().enumerate() {
        let is_report = match &entry.event {
            Event::NoteSaved(_, name) => name == "(changed)",
            Event::ClaimEnded(_, ClaimOutcome::Failed(error)) => error.contains("the workflow has changed"),
            _ => false,
        };

        match (&entry.event, entry.event.job()) {
            (Event::Started(release), _) => drop(releases.insert(entry.process, *release)),
            (Event::RunBegan(..), Some(job)) => drop(runs.insert((job, releases[&entry.process]))),
            (Event::NoteSaved(_, note), Some(job))
                if note.ends_with("(patch missing)") && !patched.contains(&job) =>
            {
                Breach::at(position, "CP-21: a retired patch holds up its job", "")?;
            }
            (_, Some(job)) if is_report => {
                let has_met_both = runs.contains(&(job, Release::Old)) && runs.contains(&(job, Release::New));
                if !(has_met_both && changed.contains(&job)) {
                    Breach::at(position, "CP-17: unchanged code reports a change", "")?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn select_jobs(entries: &[Entry], is_wanted: impl Fn(&Work) -> bool) -> BTreeSet<i64> {
    let select = |entry: &Entry| match &entry.event {
        Event::Enqueued(job, work) if is_wanted(work) => Some(*job),
        _ => None,
    };
    entries.iter().filter_map(select).collect()
}
