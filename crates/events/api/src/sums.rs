//! Sums of ids over spans of events, which a store keeps for its reconciliations (STORE-N02).
//!
//! A reconciliation compares fingerprints of ranges of events, and a fingerprint is derived from the sum of their ids.
//! The store divides its events, ordered by time and id, into *spans*, and keeps a row with the sum of each. A
//! fingerprint then needs only the events of the spans at both ends of its range.
//!
//! - A span begins at the bound that its row names, and ends at the next row's. The first begins at [`Item::START`].
//! - A bound is a time and the first 64 bits of an id.
//! - Events that belong to a room are in no span, because not every reader may see them.
//!
//! This module has the arithmetic that the engines share. They read and write the rows themselves.

use std::{collections::BTreeMap, ops::Add};

use esker_nostr::{
    EventFields, EventId, kind,
    negentropy::{ITEMS_PER_RUN, Item, Sum, cut},
};

use crate::keys::{id_order, id_prefix};

/// The most events in a span. A larger span is cut into spans of about `ITEMS_PER_RUN` events. That is fewer, so
/// that the pieces have space to grow.
pub const SPAN_MAX: u64 = 1000;

/// The kinds of encrypted messages, which relays send to their parties only. A span has a sum of these alone, so that a
/// reconciliation can leave them out.
pub const PRIVATE: [u16; 2] = [kind::DIRECT_MESSAGE, kind::GIFT_WRAP];

/// The sums of a span.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpanSum {
    /// The sum of all its events.
    pub all: Sum,
    /// The sum of those of [`PRIVATE`] kinds.
    pub private: Sum,
}

impl Add for SpanSum {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            all: self.all + other.all,
            private: self.private + other.private,
        }
    }
}

/// The events of one or more spans.
#[derive(Debug, Clone, Default)]
pub struct SpanEvents {
    /// All of them, in any order.
    pub all: Vec<Item>,
    /// Those of [`PRIVATE`] kinds. Items that are not also in `all` are ignored.
    pub private: Vec<Item>,
}

impl SpanEvents {
    fn sort(&mut self) {
        self.all.sort_unstable();
        self.private.sort_unstable();
    }

    /// The sums of `items`, which are some of these events. `self.private` must be sorted.
    fn sum(&self, items: &[Item]) -> SpanSum {
        let sum = |items: &mut dyn Iterator<Item = &Item>| items.map(|item| Sum::of(item.id)).sum();
        let is_private = |item: &&Item| self.private.binary_search(item).is_ok();
        SpanSum {
            all: sum(&mut items.iter()),
            private: sum(&mut items.iter().filter(is_private)),
        }
    }
}

/// A position in the order of events, as the columns of a table store it. It is the bound at which a span begins, or
/// the position of one event. It orders as its [`Item`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpanStart {
    /// Unix seconds.
    pub time: i64,
    /// The id's first 64 bits, as a number that is greater for greater ids.
    pub id_prefix: i64,
}

impl From<Item> for SpanStart {
    fn from(item: Item) -> Self {
        Self {
            time: item.time,
            // `id_order` maps an id's first 64 bits to a number that is greater for lower ids. Inverting its bits
            // reverses that order.
            id_prefix: !id_order(item.id),
        }
    }
}

impl From<SpanStart> for Item {
    fn from(start: SpanStart) -> Self {
        let mut item = Self::at(start.time);
        // The function `id_prefix` is the inverse of `id_order`. The rest of the id stays zero.
        item.id.0[..8].copy_from_slice(&id_prefix(!start.id_prefix));
        item
    }
}

/// Merges adjacent spans for as long as they fit into one. `spans` must be consecutive and in order. Returns the spans
/// that have grown, and the starts of those that were merged into them.
pub fn join(
    spans: impl IntoIterator<Item = (SpanStart, SpanSum)>,
) -> (Vec<(SpanStart, SpanSum)>, Vec<SpanStart>) {
    struct KeptSpan {
        start: SpanStart,
        sum: SpanSum,
        has_grown: bool,
    }

    let mut kept: Vec<KeptSpan> = Vec::new();
    let mut gone = Vec::new();
    for (start, sum) in spans {
        match kept.last_mut() {
            Some(last) if (last.sum + sum).all.count <= SPAN_MAX => {
                last.sum = last.sum + sum;
                last.has_grown = true;
                gone.push(start);
            }
            _ => kept.push(KeptSpan {
                start,
                sum,
                has_grown: false,
            }),
        }
    }

    let grown = kept.into_iter().filter(|span| span.has_grown);
    (grown.map(|span| (span.start, span.sum)).collect(), gone)
}

/// The changes that one write makes to the sums. Each is stored under the position of its event, and the engine adds it
/// to the span that contains that position.
#[derive(Debug, Default)]
pub struct SumChanges(BTreeMap<SpanStart, SpanSum>);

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

    /// Combines all changes from `start` on into one change at `start`. An engine passes the start of the newest span,
    /// so that it looks that span up only once.
    pub fn merge_from(&mut self, start: SpanStart) {
        let later = self.0.split_off(&start).into_values();
        self.0
            .extend(later.reduce(|sum, change| sum + change).map(|sum| (start, sum)));
    }

    /// Returns the changes with their positions, in ascending order, without those that have cancelled out.
    pub fn iter(&self) -> impl Iterator<Item = (SpanStart, SpanSum)> {
        let changes = self.0.iter().filter(|(_, change)| **change != SpanSum::default());
        changes.map(|(key, change)| (*key, *change))
    }

    /// Records the change for an event, unless the event is in no span: it belongs to a room, or its time is outside
    /// the range that the spans cover.
    fn note(&mut self, event: &impl EventFields, change: Sum) {
        let item = Item::of(event);
        if (Item::START..Item::END).contains(&item) && event.audience().is_none() {
            let private = if PRIVATE.contains(&event.kind()) {
                change
            } else {
                Sum::default()
            };
            let sum = self.0.entry(item.into()).or_default();
            *sum = *sum + SpanSum { all: change, private };
        }
    }
}

/// Cuts a span into smaller ones of equal size, given all its events. The newest span is cut into full spans and a
/// remainder instead, because new events arrive at its end.
pub fn cut_span(start: SpanStart, mut events: SpanEvents, is_newest: bool) -> Vec<(SpanStart, SpanSum)> {
    events.sort();
    let count = events.all.len();
    let size = if is_newest {
        ITEMS_PER_RUN
    } else {
        // Use the fewest spans of at most `ITEMS_PER_RUN` events, and spread the events evenly over them. For example, 1,001
        // events become spans of 501 and 500. Each `max(1)` handles a span without events.
        count.div_ceil(count.div_ceil(ITEMS_PER_RUN).max(1)).max(1)
    };

    let mut spans: Vec<_> = cut(&events.all, size)
        .into_iter()
        .map(|(start, items)| (start.into(), events.sum(items)))
        .collect();

    // The first piece keeps the bound of the whole span, even if it has no events.
    match spans.first_mut() {
        Some(first) => first.0 = start,
        None => spans.push((start, SpanSum::default())),
    }
    spans
}

/// Describes the mismatch if a span's stored sums differ from those of its events (STORE-K06).
pub fn problem(start: SpanStart, sum: &SpanSum, events: &mut SpanEvents) -> Option<String> {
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

/// The beginning of the first span.
pub const FIRST: SpanStart = SpanStart {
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

    use super::{SPAN_MAX, SpanEvents, SpanStart, SpanSum, Sum, cut_span, id, join};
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
    fn store_a03_neighbours_are_joined_while_they_fit_into_one_span() {
        let span = |time, count| {
            let all = Sum::from_parts(count, &[0; 32]);
            let private = Sum::default();
            (SpanStart::from(Item::at(time)), SpanSum { all, private })
        };
        let spans = (0..).zip([0, 400, 600, 1, SPAN_MAX, 0, 7]);
        let (grown, gone) = join(spans.map(|(time, count)| span(time, count)));
        assert_eq!(grown, [span(0, SPAN_MAX), span(4, SPAN_MAX)]);
        assert_eq!(gone, [1, 2, 5].map(|time| span(time, 0).0));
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
        let starts = items.map(SpanStart::from);
        assert!(starts.is_sorted_by(|a, b| a < b));
        for (item, start) in items.into_iter().zip(starts) {
            let bound = Item::from(start);
            assert!(bound <= item && SpanStart::from(bound) == start);
            assert_eq!(id(id_order(item.id), &item.id.0[8..]), item.id);
        }
        assert_eq!(SpanStart::from(Item::START).id_prefix, i64::MIN);
    }

    #[test]
    fn store_n02_a_run_is_cut_evenly_or_after_a_full_one_at_the_newest_end() {
        let items: Vec<_> = (0..=i64::try_from(SPAN_MAX).unwrap_or_default())
            .map(|time| item(time, 0))
            .collect();
        let events = SpanEvents {
            private: items[700..900].to_vec(),
            all: items,
        };
        let sizes = |is_newest| -> Vec<_> {
            let spans = cut_span(Item::START.into(), events.clone(), is_newest);
            spans
                .iter()
                .map(|(_, sum)| (sum.all.count, sum.private.count))
                .collect()
        };
        assert_eq!(sizes(false), [(501, 0), (500, 200)]);
        assert_eq!(sizes(true), [(750, 50), (251, 150)]);
        assert_eq!(cut_span(Item::START.into(), SpanEvents::default(), true).len(), 1);
    }
}
