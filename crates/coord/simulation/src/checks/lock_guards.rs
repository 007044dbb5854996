//! The promises of lock guards (CL-12).

use std::{collections::BTreeMap, time::Duration};

use super::Breach;
use crate::{
    history::{Entry, Event, ProcessId},
    lock_guards::{GuardEvent, TASKS},
};

/// A frozen waiter's second (CL-06), and the latency of the calls and the wake from one holder to the next.
const LONGEST_HANDOVER: Duration = Duration::from_millis(2500);

/// Each task may pass a waiter with a request that is under way, and again after a frozen waiter.
const MOST_OVERTAKINGS: usize = 2 * TASKS;

/// No guard claims to hold the lock once another has a greater fence, and no two have the same one.
pub(super) fn check_exclusion(entries: &[Entry]) -> Result<(), Breach> {
    let mut holders = BTreeMap::new();
    for (position, entry) in entries.iter().enumerate() {
        match entry.event {
            Event::Guard(request, GuardEvent::Acquired(fence)) => {
                if let Some(other) = holders.insert(fence, request) {
                    Breach::at(
                        position,
                        "CL-03: a fence is repeated",
                        format!("Request {other} had it."),
                    )?;
                }
            }
            Event::Guard(_, GuardEvent::Used(fence)) => {
                if let Some((newer, _)) = holders.range(fence + 1..).next() {
                    let detail = format!("The other has the fence {newer}.");
                    Breach::at(position, "CL-08: two guards hold one lock", detail)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

struct Waiter {
    process: ProcessId,
    since: Duration,
    overtakings: usize,
}

/// Every living waiter gets the lock. Without faults, it is seldom overtaken, and the lock is never free for long.
pub(super) fn check_waits(entries: &[Entry]) -> Result<(), Breach> {
    let mut waiters = BTreeMap::new();
    let mut is_calm = false;
    let mut free_since = None;

    for (position, entry) in entries.iter().enumerate() {
        let Entry { process, time, .. } = *entry;
        if entry.event == Event::Crashed {
            waiters.retain(|_, waiter: &mut Waiter| waiter.process != process);
        }
        let Event::Guard(request, event) = entry.event else {
            continue;
        };

        match event {
            GuardEvent::Requested => {
                let waiter = Waiter {
                    process,
                    since: time,
                    overtakings: 0,
                };
                waiters.insert(request, waiter);
            }
            GuardEvent::Refused => drop(waiters.remove(&request)),
            GuardEvent::Acquired(_) => {
                let first_wait = waiters.values().map(|waiter| waiter.since).min();
                if let Some((free_since, first_wait)) = free_since.take().zip(first_wait)
                    && time > first_wait.max(free_since) + LONGEST_HANDOVER
                {
                    let detail = format!("It was released at {free_since:?}.");
                    Breach::at(position, "CL-06: a free lock keeps its waiters waiting", detail)?;
                }

                waiters.remove(&request);
                for (earlier, waiter) in waiters.range_mut(..request).filter(|_| is_calm) {
                    waiter.overtakings += 1;
                    if waiter.overtakings > MOST_OVERTAKINGS {
                        Breach::at(
                            position,
                            "CL-05: a waiter starves",
                            format!("It is request {earlier}."),
                        )?;
                    }
                }
            }
            GuardEvent::Released if is_calm => free_since = Some(time),
            GuardEvent::Calm => is_calm = true,
            GuardEvent::Finished if !waiters.is_empty() => {
                let detail = format!("The requests are {:?}.", waiters.keys());
                Breach::at(position, "CL-12: a living waiter never gets its lock", detail)?;
            }
            _ => {}
        }
    }
    Ok(())
}
