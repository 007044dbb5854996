//! The promises of a consumer (CS-12 to CS-17, CS-27, CS-28).

use std::collections::{BTreeMap, BTreeSet};

use esker_coord_runtime::{ConsumerChange, FIRST_CONSUMER_VERSION, Trim};

use super::Breach;
use crate::{
    app::projection::ProjectionEvent,
    history::{Entry, Event},
};

/// Between two seeks, each event that was neither trimmed nor skipped takes effect once, in order, and through the
/// code of the consumer's version.
pub(super) fn check_effects(entries: &[Entry]) -> Result<(), Breach> {
    let mut stored_offset = 0;
    let mut trimmed_to = 0;
    // A seek may create the consumer before any worker does.
    let mut stored_version = FIRST_CONSUMER_VERSION;
    let mut versions = BTreeMap::new();

    for (position, entry) in entries.iter().enumerate() {
        let Event::Projection(event) = &entry.event else {
            continue;
        };
        let breach = |rule| Breach::at(position, rule, format!("The consumer was at {stored_offset}."));

        match *event {
            ProjectionEvent::Committed(offset, ref effects) => {
                if let Some(&first) = effects.first() {
                    if versions[&entry.process] != stored_version {
                        return breach("CS-28: a worker that is shut out has had an effect");
                    }
                    if first <= stored_offset {
                        return breach("CS-12: an event has taken effect twice");
                    }
                    if first - 1 > stored_offset.max(trimmed_to)
                        || !effects.iter().copied().eq(first..=offset)
                    {
                        return breach("CS-13: an event has had no effect");
                    }
                }
                stored_offset = offset;
            }
            ProjectionEvent::Trimmed(trim, deleted) => {
                trimmed_to += deleted.cast_signed();
                if trim == Trim::Consumed && deleted > 0 && trimmed_to > stored_offset {
                    return breach("CS-17: an unread event was trimmed");
                }
            }
            ProjectionEvent::BatchBegan {
                saved_offset,
                first_offset,
                version,
            } => {
                versions.insert(entry.process, version);
                if first_offset != saved_offset + 1 {
                    return breach("CS-27: a consumer passes over deleted events");
                }
            }
            ProjectionEvent::Stalled => return breach("CS-15: the consumer has not caught up"),
            ProjectionEvent::Changed(ConsumerChange::Create { version, .. }) => stored_version = version,
            ProjectionEvent::Changed(ConsumerChange::Version { to, rewinds, .. }) => {
                stored_version = to;
                stored_offset = if rewinds { 0 } else { stored_offset };
            }
            ProjectionEvent::BatchEnded | ProjectionEvent::Changed(ConsumerChange::Paused(_)) => {}
        }
    }
    Ok(())
}

/// Two batches overlap only if a freeze has kept the older one from noticing the end of its lock.
pub(super) fn check_one_replica(entries: &[Entry]) -> Result<(), Breach> {
    let mut active = BTreeSet::new();
    for (position, Entry { process, event, .. }) in entries.iter().enumerate() {
        match event {
            Event::Projection(ProjectionEvent::BatchBegan { .. }) => {
                if let Some(other) = active
                    .replace(*process)
                    .or(active.iter().copied().find(|other| other != process))
                {
                    let detail = format!("Process {other} has one.");
                    return Breach::at(position, "CS-14: a batch has begun beside another", detail);
                }
            }
            Event::Projection(ProjectionEvent::BatchEnded)
            | Event::Frozen
            | Event::Crashed
            | Event::Exited(_) => {
                active.remove(process);
            }
            _ => {}
        }
    }
    Ok(())
}
