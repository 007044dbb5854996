//! The promises that no job and no worker ends unseen.

use std::collections::BTreeSet;

use esker_coord_runtime::{Outcome, last_error};

use super::Breach;
use crate::{
    faults::Delivery,
    history::{Entry, Event, Failure, ProcessId},
};

/// Each failure that a worker has stored and heard of reaches its hook once, as the store has it.
pub(super) fn check_hooks(entries: &[Entry]) -> Result<(), Breach> {
    let mut with_hooks = entries.iter().filter(|entry| entry.event == Event::HookAdded);
    with_hooks.try_for_each(|entry| check_hook_of(entries, entry.process))
}

fn check_hook_of(entries: &[Entry], process: ProcessId) -> Result<(), Breach> {
    let mut unreported: Vec<(usize, &Failure)> = Vec::new();
    // After such a call, the worker can only assume that its failure is stored.
    let mut unanswered_writes = 0;

    let own = entries
        .iter()
        .enumerate()
        .filter(|(_, entry)| entry.process == process);
    for (position, entry) in own {
        match &entry.event {
            Event::FailureHeard(failure) => unreported.push((position, failure)),
            Event::Call(
                "end_claim",
                Delivery::AnswerLost | Delivery::Late(_) | Delivery::Failed(Outcome::Unknown),
            ) => unanswered_writes += 1,
            Event::HookCalled(failure) => match unreported.iter().position(|(_, heard)| *heard == failure) {
                Some(index) => drop(unreported.remove(index)),
                None if unanswered_writes > 0 => unanswered_writes -= 1,
                None => Breach::at(
                    position,
                    "CJ-45: a hook gets a failure twice, or not as it is stored",
                    "",
                )?,
            },
            Event::Exited(_) => {
                if let Some((heard, _)) = unreported.first() {
                    Breach::at(
                        *heard,
                        "CJ-45, CJ-46: a stored failure does not reach the hook",
                        "",
                    )?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// A job with several attempts does not die of the first claim that it loses.
pub(super) fn check_last_attempts(entries: &[Entry]) -> Result<(), Breach> {
    for (position, entry) in entries.iter().enumerate() {
        let Event::FailureHeard(failure) = &entry.event else {
            continue;
        };
        if !failure.is_dead || failure.max_attempts == 1 || failure.error == last_error::EXPIRED {
            continue;
        }

        let mut unended = Vec::new();
        let mut latest = None;
        for earlier in entries[..position]
            .iter()
            .filter(|earlier| earlier.event.job() == Some(failure.job))
        {
            match earlier.event {
                Event::Claimed { claim, .. } => {
                    unended.push(claim);
                    latest = Some(claim);
                }
                Event::ClaimEnded(claim, _) => unended.retain(|other| *other != claim),
                _ => {}
            }
        }

        // A redrive may have started the job again before its death was heard of.
        let stays_dead = entries
            .iter()
            .any(|entry| matches!(entry.event, Event::Dead(job, _) if job == failure.job));
        if stays_dead && latest.is_some_and(|latest| unended == [latest]) {
            Breach::at(position, "CJ-47: a job dies of one crash without a run alone", "")?;
        }
    }
    Ok(())
}

/// A worker whose setup meets an outage waits for its end.
pub(super) fn check_starts(entries: &[Entry]) -> Result<(), Breach> {
    let mut hindered = BTreeSet::new();
    for (position, entry) in entries.iter().enumerate() {
        match &entry.event {
            Event::Call("schedule", Delivery::Answered) => drop(hindered.remove(&entry.process)),
            Event::Call("schedule", _) => drop(hindered.insert(entry.process)),
            Event::Exited(Some(error)) if hindered.contains(&entry.process) => {
                Breach::at(
                    position,
                    "CJ-48: a worker gives up during an outage at its start",
                    error,
                )?;
            }
            _ => {}
        }
    }
    Ok(())
}
