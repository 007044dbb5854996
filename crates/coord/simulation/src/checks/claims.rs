//! The promises about claims: none loses its job, and none costs an attempt without a reason.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use super::Breach;
use crate::{
    faults::Delivery,
    history::{ClaimId, ClaimOutcome, Entry, Event, ProcessId},
};

/// A worker whose calls fail tries again within this time.
const LONGEST_RETRY_PAUSE: Duration = Duration::from_secs(8);

/// An ordinary call takes at most this long.
const LONGEST_LATENCY: Duration = Duration::from_millis(400);

type Period = Range<Duration>;

/// A job is acknowledged only after its handler has succeeded, and fails only after its handler has begun.
/// In the end, each job is done, dead or cancelled.
pub(super) fn check_outcomes(entries: &[Entry]) -> Result<(), Breach> {
    // For each process's latest claim of a job: whether the handler has begun, and whether it has succeeded.
    let mut begun = BTreeSet::new();
    let mut succeeded = BTreeSet::new();
    let mut enqueued = BTreeMap::new();
    let mut ended = BTreeSet::new();

    for (position, entry) in entries.iter().enumerate() {
        let Some(job) = entry.event.job() else { continue };
        let key = (entry.process, job);
        match &entry.event {
            Event::Enqueued(..) => drop(enqueued.insert(job, position)),
            Event::Claimed { .. } => {
                begun.remove(&key);
                succeeded.remove(&key);
            }
            Event::RunBegan(..) => drop(begun.insert(key)),
            Event::RunSucceeded(_) => drop(succeeded.insert(key)),
            Event::ClaimEnded(_, ClaimOutcome::Acked) if !succeeded.contains(&key) => {
                Breach::at(position, "CQ-07: a job is acknowledged without success", "")?;
            }
            Event::ClaimEnded(_, ClaimOutcome::Failed(error)) if error.starts_with("panicked") => {
                Breach::at(position, "CQ-07: the worker has panicked", "")?;
            }
            Event::ClaimEnded(_, ClaimOutcome::Failed(error)) if !begun.contains(&key) => {
                Breach::at(position, "CQ-07: a job fails without having run", error)?;
            }
            Event::ClaimEnded(_, ClaimOutcome::Acked)
            | Event::Cancelled(_)
            | Event::Dead(..)
            | Event::Stranded(_) => {
                ended.insert(job);
            }
            _ => {}
        }
    }

    match enqueued.iter().find(|(job, _)| !ended.contains(*job)) {
        Some((_, position)) => Breach::at(*position, "CQ-01: a job is lost", ""),
        None => Ok(()),
    }
}

/// A claim expires only if its worker could not keep it. So no job dies without having run for another reason.
pub(super) fn check_expiries(entries: &[Entry]) -> Result<(), Breach> {
    // The claims that have not ended, with their timeouts and the positions of their beginnings and renewals.
    let mut open: BTreeMap<ClaimId, (Duration, Vec<usize>)> = BTreeMap::new();
    let mut cancelled = BTreeSet::new();
    for (position, entry) in entries.iter().enumerate() {
        match &entry.event {
            Event::Claimed { claim, timeout, .. } => drop(open.insert(*claim, (*timeout, vec![position]))),
            Event::Renewed(claim) => open.get_mut(claim).unwrap().1.push(position),
            Event::ClaimEnded(claim, _) => drop(open.remove(claim)),
            Event::Cancelled(job) => drop(cancelled.insert(*job)),
            _ => {}
        }
    }

    for (claim, (timeout, renewals)) in open {
        let position = renewals[renewals.len() - 1];
        let last_renewal = &entries[position];
        // The last renewal and its retries may have been unconfirmed when the worker gave up, so the term before them counts too.
        let times = renewals.iter().map(|renewal| entries[*renewal].time);
        let earlier = times.rev().find(|time| *time + timeout / 4 <= last_renewal.time);
        let term = earlier.unwrap_or(entries[renewals[0]].time)..last_renewal.time + timeout;
        if cancelled.contains(&claim.job) || was_hindered(entries, last_renewal.process, &term, timeout) {
            continue;
        }

        let has_run = |entry: &Entry| matches!(entry.event, Event::RunBegan(run, _) if run.job == claim.job);
        let is_dead = |entry: &Entry| matches!(entry.event, Event::Dead(job, _) if job == claim.job);
        let rule = if entries.iter().any(is_dead) && !entries.iter().any(has_run) {
            "CQ-03: a job dies without having run"
        } else {
            "CQ-03: a healthy worker lets a claim expire"
        };
        let is_next = |entry: &Entry| entry.event.job() == Some(claim.job) && entry.time > term.end;
        let shown = entries.iter().position(is_next).unwrap_or(position);
        Breach::at(
            shown,
            rule,
            format!("Process {} had it from {term:?}.", last_renewal.process),
        )?;
    }
    Ok(())
}

/// True if a process had no fair chance to renew or end a claim during its term.
fn was_hindered(entries: &[Entry], process: ProcessId, term: &Period, timeout: Duration) -> bool {
    let mut troubles = freezes(entries, process);
    let mut failed_calls = Vec::new();
    let mut stop = None;
    for entry in entries.iter().filter(|entry| entry.process == process) {
        match entry.event {
            Event::CutOff(length) | Event::SlowCall(length) | Event::Call(_, Delivery::Late(length)) => {
                troubles.push(entry.time..entry.time + length + LONGEST_LATENCY);
                failed_calls.push(entry.time);
            }
            Event::Call(_, Delivery::Failed(_) | Delivery::AnswerLost) => failed_calls.push(entry.time),
            Event::Stopping(grace) => stop = Some(entry.time..entry.time + grace),
            Event::Crashed if entry.time <= term.end => return true,
            // A late call has claimed the job.
            Event::Exited(_) if entry.time <= term.start => return true,
            Event::Exited(_) if entry.time <= term.end => {
                // After the grace period, a worker tries each write only once more.
                let grace = stop.clone().unwrap_or(entry.time..entry.time);
                let last_chance = grace.end.saturating_sub(LONGEST_LATENCY);
                if !overlap(&troubles, &(grace.start..entry.time)).is_zero()
                    || failed_calls.iter().any(|time| *time >= last_chance)
                {
                    return true;
                }
            }
            _ => {}
        }
    }

    let trouble = overlap(&troubles, term);
    let last_tries = term.end.saturating_sub(LONGEST_RETRY_PAUSE)..term.end;
    trouble >= timeout / 4 || !trouble.is_zero() && failed_calls.iter().any(|time| last_tries.contains(time))
}

/// Returns the periods in which a process is frozen.
pub(super) fn freezes(entries: &[Entry], process: ProcessId) -> Vec<Period> {
    let mut periods: Vec<Period> = Vec::new();
    for entry in entries.iter().filter(|entry| entry.process == process) {
        match entry.event {
            Event::Frozen => periods.push(entry.time..Duration::MAX),
            Event::Thawed => periods.last_mut().unwrap().end = entry.time,
            _ => {}
        }
    }
    periods
}

/// Adds up the parts of `periods` that are within another.
pub(super) fn overlap(periods: &[Period], within: &Period) -> Duration {
    let part = |period: &Period| {
        period
            .end
            .min(within.end)
            .saturating_sub(period.start.max(within.start))
    };
    periods.iter().map(part).sum()
}
