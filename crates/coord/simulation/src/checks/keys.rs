//! The promises about the order under a serial key, whichever queues its jobs are in.

use std::collections::BTreeSet;

use super::Breach;
use crate::{
    app::Work,
    history::{ClaimOutcome, Entry, Event},
};

/// With a serial limit of 1, a job is claimed only after the earlier ones have ended, unless it or they were delayed.
pub(super) fn check_order(entries: &[Entry]) -> Result<(), Breach> {
    let mut in_line = BTreeSet::new();
    for (position, entry) in entries.iter().enumerate() {
        match &entry.event {
            Event::Enqueued(job, Work::Chore(chore))
                if chore.serial == Some(1) && !chore.is_delayed && !chore.expires =>
            {
                in_line.insert(*job);
            }
            Event::ClaimEnded(claim, ClaimOutcome::Acked) => drop(in_line.remove(&claim.job)),
            Event::Cancelled(job) | Event::Dead(job, _) => drop(in_line.remove(job)),
            Event::Claimed { claim, .. }
                if in_line.contains(&claim.job) && in_line.first() != Some(&claim.job) =>
            {
                let detail = format!("The line is {in_line:?}.");
                Breach::at(
                    position,
                    "CJ-65: a job overtakes an earlier one with its serial key",
                    detail,
                )?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// While a job with a serial limit of 1 is dead of a failure, no other job with its key is claimed.
pub(super) fn check_held_keys(entries: &[Entry]) -> Result<(), Breach> {
    let mut with_key = BTreeSet::new();
    let mut holders = BTreeSet::new();
    let mut last_claimed = None;
    for (position, entry) in entries.iter().enumerate() {
        match &entry.event {
            Event::Enqueued(job, Work::Chore(chore)) if chore.serial == Some(1) => {
                with_key.insert(*job);
                holders.extend((!chore.expires).then_some(*job));
            }
            Event::Claimed { claim, .. } if with_key.contains(&claim.job) => last_claimed = Some(claim.job),
            Event::Dead(job, _) if holders.contains(job) && last_claimed.is_some_and(|last| last != *job) => {
                Breach::at(
                    position,
                    "CJ-64: a job overtakes a dead one with its serial key",
                    "",
                )?;
            }
            _ => {}
        }
    }
    Ok(())
}
