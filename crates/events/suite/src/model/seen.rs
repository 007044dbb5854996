//! Compares the changes that the observers of an engine and of memory saw.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use esker_nostr::{Event, EventFields, EventId, kind};

use super::step::short;
use crate::world::{Log, Seen};

/// The difference that was found, if any.
pub(crate) type Verdict = Result<(), String>;

/// Memory's changes.
#[derive(Default)]
pub(crate) struct Expected(Vec<Change>);

struct Change {
    /// The handle that the engine was called on.
    handle: usize,
    observed: Observed,
    /// True for the removal of a vanished event. Any handle may report it, and at any later time.
    may_wait: bool,
}

impl Expected {
    /// Takes over the changes since the last call, with the events that were submitted meanwhile. Memory reports them before
    /// it answers.
    pub(crate) fn add(&mut self, handle: usize, log: &Log, submitted: &[Arc<Event>]) {
        let vanishes: HashSet<EventId> = submitted
            .iter()
            .filter(|event| event.kind() == kind::VANISH)
            .map(|event| event.id())
            .collect();
        // The events that an event removes come before it.
        let mut may_wait = false;
        let first = self.0.len();
        for seen in log.wait(0).into_iter().skip(first).rev() {
            may_wait = match seen {
                Seen::Removed(_) => may_wait,
                Seen::Accepted(id, _) => vanishes.contains(&id),
            };
            self.0.push(Change {
                handle,
                observed: seen.into(),
                may_wait: may_wait && matches!(seen, Seen::Removed(_)),
            });
        }
        self.0[first..].reverse();
    }

    fn observed(&self, test: impl Fn(&Change) -> bool) -> Vec<Observed> {
        let changes = self.0.iter().filter(|change| test(change));
        changes.map(|change| change.observed).collect()
    }
}

/// Asserts that one handle's observer saw exactly the changes of memory's. With two handles, each must report at least
/// its own changes, may report those of the other, and nothing else. An event that was removed soon may be missing, because a
/// handle may read it from the log. Ephemeral events are not in the log: only those
/// of one handle have an order.
pub(crate) fn compare(logs: &[Vec<Seen>], expected: &Expected) -> Verdict {
    let all = expected.observed(|_| true);
    let mut told: Vec<Observed> = Vec::new();
    for (handle, log) in logs.iter().enumerate() {
        let offsets: Vec<i64> = log
            .iter()
            .filter_map(|seen| match seen {
                Seen::Accepted(_, offset) => *offset,
                Seen::Removed(_) => None,
            })
            .collect();
        if !offsets.is_sorted_by(|a, b| a < b) {
            return Err(format!("offsets do not increase: {offsets:?}"));
        }
        let log: Vec<Observed> = log.iter().map(|seen| (*seen).into()).collect();
        let right = if logs.len() == 1 {
            by_id(&log) == by_id(&all) && punctual(&log, expected) == punctual(&all, expected)
        } else {
            let own = expected.observed(|change| change.handle == handle && !change.may_wait);
            let own = lasting(own, &all);
            let in_own_order = in_order(&own, &log, |observed| matches!(observed, Observed::Ephemeral(_)));
            in_own_order && within(&own, &log) && within(&log, &all)
        };
        if !right {
            return Err(format!(
                "observer {handle} saw\n  {}\nmemory's\n  {}",
                text(&log),
                text(&all)
            ));
        }
        told.extend(log);
    }
    if has_all(&told, &lasting(all.clone(), &all)) {
        Ok(())
    } else {
        Err(format!(
            "the observers of all handles saw\n  {}\nmemory's\n  {}",
            text(&told),
            text(&all)
        ))
    }
}

/// A change without its offset, because engines number differently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Observed {
    Removed(EventId),
    Ephemeral(EventId),
    Stored(EventId),
}

impl From<Seen> for Observed {
    fn from(seen: Seen) -> Self {
        match seen {
            Seen::Removed(id) => Self::Removed(id),
            Seen::Accepted(id, None) => Self::Ephemeral(id),
            Seen::Accepted(id, Some(_)) => Self::Stored(id),
        }
    }
}

impl Observed {
    fn is_removal(&self) -> bool {
        matches!(self, Self::Removed(_))
    }
}

/// The changes of each event, in order.
fn by_id(changes: &[Observed]) -> Vec<Observed> {
    let mut changes = changes.to_vec();
    changes.sort_by_key(|observed| match observed {
        Observed::Removed(id) | Observed::Ephemeral(id) | Observed::Stored(id) => *id,
    });
    changes
}

/// The changes without the removals that may wait. Removals of one step are in no particular order.
fn punctual(changes: &[Observed], expected: &Expected) -> Vec<Observed> {
    // An event may be removed several times: the first removal here is the first of memory's.
    let mut waiting: HashMap<Observed, Vec<bool>> = HashMap::new();
    for change in expected.0.iter().rev() {
        waiting.entry(change.observed).or_default().push(change.may_wait);
    }
    let mut punctual: Vec<Observed> = changes
        .iter()
        .copied()
        .filter(|observed| waiting.get_mut(observed).and_then(Vec::pop) != Some(true))
        .collect();
    for run in punctual.chunk_by_mut(|a, b| a.is_removal() && b.is_removal()) {
        run.sort_unstable();
    }
    punctual
}

/// The changes without the acceptance of events that were removed later.
fn lasting(mut changes: Vec<Observed>, all: &[Observed]) -> Vec<Observed> {
    changes.retain(|observed| match observed {
        Observed::Stored(id) => !all.contains(&Observed::Removed(*id)),
        Observed::Removed(_) | Observed::Ephemeral(_) => true,
    });
    changes
}

/// True if `whole` has the stored events of `part` in the same order, and all its other changes.
fn within(part: &[Observed], whole: &[Observed]) -> bool {
    in_order(part, whole, |observed| matches!(observed, Observed::Stored(_))) && has_all(whole, part)
}

/// True if `whole` has the changes of one sort in the order in which `part` has them.
fn in_order(part: &[Observed], whole: &[Observed], sort: fn(&&Observed) -> bool) -> bool {
    let mut rest = whole.iter().filter(sort);
    part.iter()
        .filter(sort)
        .all(|observed| rest.any(|other| other == observed))
}

/// True if `whole` has each change of `part` at least as often.
fn has_all(whole: &[Observed], part: &[Observed]) -> bool {
    let count =
        |list: &[Observed], observed: &Observed| list.iter().filter(|other| *other == observed).count();
    part.iter()
        .all(|observed| count(part, observed) <= count(whole, observed))
}

fn text(observed: &[Observed]) -> String {
    let word = |observed: &Observed| match observed {
        Observed::Removed(id) => format!("-{}", short(*id)),
        Observed::Ephemeral(id) => format!("~{}", short(*id)),
        Observed::Stored(id) => format!("+{}", short(*id)),
    };
    observed.iter().map(word).collect::<Vec<_>>().join(" ")
}
