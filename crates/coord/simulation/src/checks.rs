//! The promises that each history must keep. They say what must never happen, and what must happen in the end.

mod claims;
mod endings;
mod keys;
mod lock_guards;
mod projection;
mod workflows;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use crate::{
    app::Limit,
    clock::Pace,
    faults::Delivery,
    history::{Entry, Event, History, ProcessId, RunId},
    scenario::TICK_INTERVAL_S,
};

/// The time after its grace period by which a worker has stopped (CJ-39).
const STOP_MARGIN: Duration = Duration::from_secs(15);

/// The most events that a violation prints.
const TRACE_LENGTH: usize = 40;

/// A promise that is broken at an entry of the history.
struct Breach {
    position: usize,
    /// The rule's id, and what has happened.
    rule: &'static str,
    detail: String,
}

impl Breach {
    fn at(position: usize, rule: &'static str, detail: impl Into<String>) -> Result<(), Self> {
        Err(Self {
            position,
            rule,
            detail: detail.into(),
        })
    }
}

/// A broken promise, with the seed and the events that led to it.
pub struct Violation {
    seed: u64,
    rule: &'static str,
    detail: String,
    trace: Vec<Entry>,
}

impl Violation {
    /// The seed of its history.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The id of the broken rule, and what has happened.
    pub fn rule(&self) -> &'static str {
        self.rule
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} breaks {}. {}", self.seed, self.rule, self.detail)?;
        self.trace.iter().try_for_each(|entry| writeln!(f, "{entry}"))
    }
}

/// Returns the promises that a history breaks, each with its first violation.
pub fn check(history: &History) -> Vec<Violation> {
    let entries = history.entries();
    let mut results = vec![
        check_ending(&entries),
        claims::check_outcomes(&entries),
        workflows::check_steps(&entries),
        workflows::check_reports(&entries),
        workflows::check_compensations(&entries),
        projection::check_effects(&entries),
        projection::check_one_replica(&entries),
        check_limits(&entries),
        endings::check_starts(&entries),
        endings::check_last_attempts(&entries),
        check_fences(&entries),
        lock_guards::check_exclusion(&entries),
        lock_guards::check_waits(&entries),
        check_schedule(&entries, history.pace),
    ];
    // A busy machine could make any real process late.
    if history.pace == Pace::Simulated {
        results.extend([claims::check_expiries(&entries), check_stops(&entries)]);
        // In real time, a job can change between its failure and the read that describes it.
        results.extend([
            endings::check_hooks(&entries),
            keys::check_held_keys(&entries),
            keys::check_order(&entries),
        ]);
    }

    let violation = |breach: Breach| Violation {
        seed: history.seed(),
        rule: breach.rule,
        detail: breach.detail,
        trace: trace(&entries[..=breach.position]),
    };
    results
        .into_iter()
        .filter_map(Result::err)
        .map(violation)
        .collect()
}

/// Selects the latest events about the job or the process of the last entry.
fn trace(entries: &[Entry]) -> Vec<Entry> {
    let last = entries.last().unwrap();
    let job = last.event.job();
    let is_involved = |entry: &&Entry| entry.event.job() == job && job.is_some();
    let mut processes: BTreeSet<_> = entries
        .iter()
        .filter(is_involved)
        .map(|entry| entry.process)
        .collect();
    processes.insert(last.process);

    let matters = |entry: &&Entry| match entry.event {
        Event::RunActive(_) | Event::Call(_, Delivery::Answered) => false,
        Event::LockAcquired(_) | Event::LockUsed(_) => job.is_none(),
        _ if entry.event.job().is_some() => is_involved(entry),
        _ => processes.contains(&entry.process),
    };
    let earlier = entries[..entries.len() - 1].iter().rev().filter(matters);
    let mut trace: Vec<_> = earlier.take(TRACE_LENGTH - 1).cloned().collect();
    trace.reverse();
    trace.push(last.clone());
    trace
}

/// Once the faults have ended, everything goes on.
fn check_ending(entries: &[Entry]) -> Result<(), Breach> {
    for (position, entry) in entries.iter().enumerate() {
        match &entry.event {
            Event::Stranded(_) => Breach::at(position, "CQ-07: a job is stranded", "")?,
            Event::ScheduleStalled => Breach::at(position, "CD-02: no runner fires the schedules", "")?,
            Event::OptionsIgnored(_) => Breach::at(position, "CQ-27: a declared option is ignored", "")?,
            Event::OldScheduleWrong(true) => Breach::at(position, "CD-06: a dropped schedule stays", "")?,
            Event::OldScheduleWrong(false) => {
                Breach::at(position, "CD-06: a declared schedule has ended", "")?;
            }
            Event::Exited(Some(error)) => Breach::at(position, "CQ-09: a worker has given up", error)?,
            _ => {}
        }
    }
    Ok(())
}

/// No job, worker, queue, serial key or tenant has more active runs than its limit. A frozen run counts again
/// when it is next polled.
fn check_limits(entries: &[Entry]) -> Result<(), Breach> {
    let mut unfinished: BTreeMap<RunId, &[Limit]> = BTreeMap::new();
    let mut active: BTreeMap<RunId, ProcessId> = BTreeMap::new();
    let mut cancelled = BTreeSet::new();

    for (position, entry) in entries.iter().enumerate() {
        match &entry.event {
            Event::RunBegan(run, limits) => drop(unfinished.insert(*run, limits)),
            Event::RunEnded(run) => {
                unfinished.remove(run);
                active.remove(run);
            }
            Event::Frozen | Event::Crashed | Event::Exited(_) => {
                active.retain(|_, process| *process != entry.process);
            }
            // A cancellation frees the job's slots before its handler hears of it.
            Event::Cancelled(job) => {
                cancelled.insert(*job);
                active.retain(|run, _| run.job != *job);
            }
            Event::RunActive(run) if unfinished.contains_key(run) && !cancelled.contains(&run.job) => {
                active.insert(*run, entry.process);
                for limit in unfinished[run] {
                    let runs = active.keys().filter(|other| unfinished[other].contains(limit));
                    let runs: Vec<_> = runs.collect();
                    if runs.len() > limit.most {
                        let detail = format!("{} has {runs:?}", limit.group);
                        Breach::at(position, "CQ-03, CJ-12: too many runs are active", detail)?;
                    }
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Each fence has one holder, who stops working before the next one begins.
fn check_fences(entries: &[Entry]) -> Result<(), Breach> {
    let mut acquired = BTreeSet::new();
    let mut newest_in_use = 0;

    for (position, entry) in entries.iter().enumerate() {
        match entry.event {
            Event::LockAcquired(fence) if !acquired.insert(fence) => {
                Breach::at(position, "CL-03: a fence has two holders", "")?;
            }
            Event::LockUsed(fence) if fence < newest_in_use => {
                Breach::at(position, "CL-02: a holder works after losing its lock", "")?;
            }
            Event::LockUsed(fence) => newest_in_use = fence,
            _ => {}
        }
    }
    Ok(())
}

/// Each boundary of the schedule gets exactly one job.
fn check_schedule(entries: &[Entry], pace: Pace) -> Result<(), Breach> {
    let mut jobs = BTreeMap::new();
    for (position, entry) in entries.iter().enumerate() {
        if let Event::Claimed {
            claim,
            boundary: Some(boundary),
            ..
        } = entry.event
        {
            jobs.insert((boundary, claim.job), position);
        }
    }

    for ((earlier, _), ((boundary, _), position)) in jobs.keys().zip(jobs.iter().skip(1)) {
        if boundary - earlier != pace.seconds(TICK_INTERVAL_S) {
            Breach::at(
                *position,
                "CD-03: a boundary is doubled or missed",
                format!("It follows {earlier}."),
            )?;
        }
    }
    Ok(())
}

/// A stop ends within the grace period and the margin, not counting the time for which the process is frozen.
fn check_stops(entries: &[Entry]) -> Result<(), Breach> {
    for (position, stop) in entries.iter().enumerate() {
        let Event::Stopping(grace) = stop.event else {
            continue;
        };
        let is_exit =
            |entry: &Entry| entry.process == stop.process && matches!(entry.event, Event::Exited(_));
        let Some(exit) = entries.iter().position(is_exit) else {
            return Breach::at(position, "CJ-39: a worker does not stop", "");
        };

        let period = stop.time..entries[exit].time;
        let frozen = claims::overlap(&claims::freezes(entries, stop.process), &period);
        let taken = period.end.saturating_sub(period.start + frozen);
        if taken > grace + STOP_MARGIN {
            Breach::at(
                exit,
                "CJ-39: a worker stops late",
                format!("It has taken {taken:?}."),
            )?;
        }
    }
    Ok(())
}
