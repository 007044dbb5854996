//! Sums of ids over runs of events, which a store keeps for its reconciliations (STORE-N02).
//!
//! A reconciliation (NIP-77) compares fingerprints of ranges of events, and a fingerprint is derived from the sum of
//! their ids. The store divides its events, ordered by time and id, into *runs*, and keeps a row with the sum of each.
//! A fingerprint then needs only the events of the runs at both ends of its range.
//!
//! - A run begins at the bound that its row names, and ends at the next row's. The first begins at [`Item::START`].
//! - A bound is a time and the first 64 bits of an id.
//! - Events that belong to a room (a NIP-29 group) are in no run, because not every reader may see them.
//!
//! An `Item` is an event's time and id, and a `Sum` is a count of events with the sum of their ids. This module has the
//! arithmetic that the *engines*, the implementations of the store, share. They read and write the rows themselves.

use std::{collections::BTreeMap, ops::Add};

use esker_nostr::{
    EventFields, EventId, kind,
    negentropy::{Item, RUN, Sum, cut},
};

use crate::keys::{id_order, id_prefix};

/// The most events in a run. A larger run is cut into runs of about `RUN` events. `RUN` is smaller, so that the pieces
/// have space to grow.
pub const RUN_MAX: u64 = 1000;

/// The kinds of encrypted messages, which relays send to their parties only. A run has a sum of these alone, so that a
/// reconciliation can leave them out.
pub const PRIVATE: [u16; 2] = [kind::DIRECT_MESSAGE, kind::GIFT_WRAP];

/// The sums of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RunSum {
    /// The sum of all its events.
    pub all: Sum,
    /// The sum of those of [`PRIVATE`] kinds.
    pub private: Sum,
}

impl Add for RunSum {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            all: self.all + other.all,
            private: self.private + other.private,
        }
    }
}

/// The events of one or more runs.
#[derive(Debug, Clone, Default)]
pub struct RunEvents {
    /// All of them, in any order.
    pub all: Vec<Item>,
    /// Those of [`PRIVATE`] kinds. Items that are not also in `all` are ignored.
    pub private: Vec<Item>,
}

impl RunEvents {
    fn sort(&mut self) {
        self.all.sort_unstable();
        self.private.sort_unstable();
    }

    /// The sums of `items`, which are some of these events. `self.private` must be sorted.
    fn sum(&self, items: &[Item]) -> RunSum {
        let sum = |items: &mut dyn Iterator<Item = &Item>| items.map(|item| Sum::of(item.id)).sum();
        let is_private = |item: &&Item| self.private.binary_search(item).is_ok();
        RunSum {
            all: sum(&mut items.iter()),
            private: sum(&mut items.iter().filter(is_private)),
        }
    }
}

/// A position in the order of events, as the columns of a table store it. It is the bound at which a run begins, or the
/// position of one event. It orders as its [`Item`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunStart {
    /// Unix seconds.
    pub time: i64,
    /// The id's first 64 bits, as a number that is greater for greater ids.
    pub id_prefix: i64,
}

impl From<Item> for RunStart {
    fn from(item: Item) -> Self {
        Self {
            time: item.time,
            // `id_order` maps an id's first 64 bits to a number that is greater for lower ids. Inverting its bits
            // reverses that order.
            id_prefix: !id_order(item.id),
        }
    }
}

impl From<RunStart> for Item {
    fn from(start: RunStart) -> Self {
        let mut item = Self::at(start.time);
        // The function `id_prefix` is the inverse of `id_order`. The rest of the id stays zero.
        item.id.0[..8].copy_from_slice(&id_prefix(!start.id_prefix));
        item
    }
}

/// Merges adjacent runs for as long as they fit into one. `runs` must be consecutive and in order. Returns the runs
/// that have grown, and the starts of those that were merged into them.
pub fn join(runs: impl IntoIterator<Item = (RunStart, RunSum)>) -> (Vec<(RunStart, RunSum)>, Vec<RunStart>) {
    // The flag is true once a run has grown.
    let mut kept: Vec<(RunStart, RunSum, bool)> = Vec::new();
    let mut gone = Vec::new();
    for (start, sum) in runs {
        match kept.last_mut() {
            Some((_, last, has_grown)) if (*last + sum).all.count <= RUN_MAX => {
                *last = *last + sum;
                *has_grown = true;
                gone.push(start);
            }
            _ => kept.push((start, sum, false)),
        }
    }

    let grown = kept.into_iter().filter(|(_, _, has_grown)| *has_grown);
    (grown.map(|(start, sum, _)| (start, sum)).collect(), gone)
}

/// The changes that one write makes to the sums. Each is stored under the position of its event, and the engine adds it
/// to the run that contains that position.
#[derive(Debug, Default)]
pub struct SumChanges(BTreeMap<RunStart, RunSum>);

impl SumChanges {
    /// Notes an event that is stored.
    pub fn add(&mut self, event: &impl EventFields) {
        self.note(event, Sum::default() + Sum::of(event.id()));
    }

    /// Notes an event that is removed.
    pub fn remove(&mut self, event: &impl EventFields) {
        self.note(event, Sum::default() - Sum::of(event.id()));
    }

    /// Adds other changes.
    pub fn absorb(&mut self, other: Self) {
        for (key, change) in other.0 {
            let sum = self.0.entry(key).or_default();
            *sum = *sum + change;
        }
    }

    /// Combines all changes from `start` on into one change at `start`. An engine passes the start of the newest run,
    /// so that it looks that run up only once.
    pub fn merge_from(&mut self, start: RunStart) {
        let later = self.0.split_off(&start).into_values();
        self.0
            .extend(later.reduce(|sum, change| sum + change).map(|sum| (start, sum)));
    }

    /// Returns the changes with their positions, in ascending order, without those that have cancelled out.
    pub fn iter(&self) -> impl Iterator<Item = (RunStart, RunSum)> {
        let changes = self.0.iter().filter(|(_, change)| **change != RunSum::default());
        changes.map(|(key, change)| (*key, *change))
    }

    /// Records the change for an event, unless the event is in no run: it belongs to a room (its `audience`), or its
    /// time is outside the range that the runs cover.
    fn note(&mut self, event: &impl EventFields, change: Sum) {
        let item = Item::of(event);
        if (Item::START..Item::END).contains(&item) && event.audience().is_none() {
            let private = if PRIVATE.contains(&event.kind()) {
                change
            } else {
                Sum::default()
            };
            let sum = self.0.entry(item.into()).or_default();
            *sum = *sum + RunSum { all: change, private };
        }
    }
}

/// Cuts a run into smaller ones of equal size, given all its events. The newest run is cut into full runs and a
/// remainder instead, because new events arrive at its end.
pub fn cut_run(start: RunStart, mut events: RunEvents, is_newest: bool) -> Vec<(RunStart, RunSum)> {
    events.sort();
    let count = events.all.len();
    let size = if is_newest {
        RUN
    } else {
        // Use the fewest runs of at most `RUN` events, and spread the events evenly over them. For example, 1,001
        // events become runs of 501 and 500. Each `max(1)` handles a run without events.
        count.div_ceil(count.div_ceil(RUN).max(1)).max(1)
    };

    let mut runs: Vec<_> = cut(&events.all, size)
        .into_iter()
        .map(|(start, items)| (start.into(), events.sum(items)))
        .collect();

    // The first piece keeps the bound of the whole run, even if it has no events.
    match runs.first_mut() {
        Some(first) => first.0 = start,
        None => runs.push((start, RunSum::default())),
    }
    runs
}

/// Describes the mismatch if a run's stored sums differ from those of its events (STORE-K06).
pub fn problem(start: RunStart, sum: &RunSum, events: &mut RunEvents) -> Option<String> {
    events.sort();
    if events.sum(&events.all) == *sum {
        return None;
    }

    let time = start.time;
    let counted = sum.all.count;
    let stored = events.all.len();
    Some(format!(
        "the id sum starting at time {time} is wrong; it counts {counted} events, but {stored} are stored"
    ))
}

/// The beginning of the first run.
pub const FIRST: RunStart = RunStart {
    time: 0,
    id_prefix: i64::MIN,
};

/// Reassembles an id from the two columns in which an index stores it: its [`id_order`] and its last 24 bytes.
pub fn id(id_order: i64, rest: &[u8]) -> EventId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&id_prefix(id_order));
    let length = rest.len().min(24);
    id[8..][..length].copy_from_slice(&rest[..length]);
    EventId(id)
}

#[cfg(test)]
mod tests {
    use esker_nostr::{EventId, negentropy::Item};

    use super::{RUN_MAX, RunEvents, RunStart, RunSum, Sum, cut_run, id, join};
    use crate::keys::id_order;

    fn item(time: i64, first: u8) -> Item {
        let mut id = [7; 32];
        id[0] = first;
        Item {
            time,
            id: EventId(id),
        }
    }

    #[test]
    fn store_a03_neighbours_are_joined_while_they_fit_into_one_run() {
        let run = |time, count| {
            let all = Sum::from_parts(count, &[0; 32]);
            let private = Sum::default();
            (RunStart::from(Item::at(time)), RunSum { all, private })
        };
        let runs = (0..).zip([0, 400, 600, 1, RUN_MAX, 0, 7]);
        let (grown, gone) = join(runs.map(|(time, count)| run(time, count)));
        assert_eq!(grown, [run(0, RUN_MAX), run(4, RUN_MAX)]);
        assert_eq!(gone, [1, 2, 5].map(|time| run(time, 0).0));
    }

    #[test]
    fn store_n02_the_columns_of_a_run_order_as_items_do() {
        let items = [
            item(0, 0),
            item(0, 0x7f),
            item(0, 0x80),
            item(0, 0xff),
            item(1, 0),
        ];
        let starts = items.map(RunStart::from);
        assert!(starts.is_sorted_by(|a, b| a < b));
        for (item, start) in items.into_iter().zip(starts) {
            let bound = Item::from(start);
            assert!(bound <= item && RunStart::from(bound) == start);
            assert_eq!(id(id_order(item.id), &item.id.0[8..]), item.id);
        }
        assert_eq!(RunStart::from(Item::START).id_prefix, i64::MIN);
    }

    #[test]
    fn store_n02_a_run_is_cut_evenly_or_after_a_full_one_at_the_newest_end() {
        let items: Vec<_> = (0..=i64::try_from(RUN_MAX).unwrap_or_default())
            .map(|time| item(time, 0))
            .collect();
        let events = RunEvents {
            private: items[700..900].to_vec(),
            all: items,
        };
        let sizes = |is_newest| -> Vec<_> {
            let runs = cut_run(Item::START.into(), events.clone(), is_newest);
            runs.iter()
                .map(|(_, sum)| (sum.all.count, sum.private.count))
                .collect()
        };
        assert_eq!(sizes(false), [(501, 0), (500, 200)]);
        assert_eq!(sizes(true), [(750, 50), (251, 150)]);
        assert_eq!(cut_run(Item::START.into(), RunEvents::default(), true).len(), 1);
    }
}
