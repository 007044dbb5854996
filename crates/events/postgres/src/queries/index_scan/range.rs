//! The bounds of an index scan.

use esker_events_api::{
    Position,
    audience::{Half, created_at},
    keys::Key,
};

use crate::heads::{SortKey, sort_key};

/// The part of an index that a scan reads, from the newest event to the oldest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Range {
    /// The sort key at which the scan starts, inclusive.
    pub(super) from: SortKey,
    /// The oldest time, inclusive.
    pub(super) since: i64,
}

impl Range {
    /// Returns the range of the events between the times `since` and `until`, both inclusive, or `None` if it is empty.
    ///
    /// `position` is the time and the full id of an event after which the scan continues.
    pub(crate) fn after(position: Option<Position>, since: Option<i64>, until: Option<i64>) -> Option<Self> {
        let mut from = SortKey::top_of(i64::MAX);
        if let Some(position) = position {
            let key = Key::after(position);
            from = sort_key(key);
            // The range normally includes the position's own sort key, because a later id may share its first 64 bits.
            // If the rest of the id is all ones, there is no such id, so the range starts at the next lower sort key.
            if key.position() == position {
                from = match key.id_order.checked_sub(1) {
                    Some(lower) => SortKey::new(key.time, lower),
                    None => SortKey::top_of(key.time.checked_sub(1)?),
                };
            }
        }

        let until = until.unwrap_or(i64::MAX);
        let range = Self {
            from: from.min(SortKey::top_of(until)),
            since: since.unwrap_or(i64::MIN),
        };
        (range.since <= range.from.time).then_some(range)
    }

    /// Translates the range to the times under which one half of the index stores its events. Returns `None`
    /// if the result is empty.
    pub(crate) fn within(self, half: Half) -> Option<Self> {
        let (since, time) = half.times(self.since, self.from.time);

        // If the half's bounds have clamped the time, the range includes every id at that time.
        let id_order = if created_at(time) == self.from.time {
            self.from.id_order
        } else {
            i64::MAX
        };
        let from = SortKey::new(time, id_order);
        (since <= time).then_some(Self { from, since })
    }
}

#[cfg(test)]
mod tests {
    use esker_events_api::Position;
    use esker_nostr::EventId;

    use super::{Range, SortKey};

    #[test]
    fn store_f08_a_range_begins_after_a_position() {
        let at = |created_at, first, rest| {
            let mut id = [rest; 32];
            id[..8].copy_from_slice(&[first; 8]);
            Position {
                created_at,
                id: EventId(id),
            }
        };
        let from = |position| Range::after(Some(position), None, None).map(|range| range.from);
        // Another event may share the first 64 bits of the id.
        assert_eq!(from(at(7, 0xff, 0)), Some(SortKey::new(7, i64::MIN)));
        assert_eq!(from(at(7, 0xff, 0xff)), Some(SortKey::new(6, i64::MAX)));
        assert_eq!(from(at(7, 0, 0xff)), Some(SortKey::new(7, i64::MAX - 1)));
        assert_eq!(from(at(i64::MIN, 0xff, 0xff)), None, "nothing can follow");
    }

    #[test]
    fn store_f01_a_range_keeps_within_its_times() {
        let all = Range::after(None, None, None).expect("a range");
        assert_eq!(
            (all.from, all.since),
            (SortKey::new(i64::MAX, i64::MAX), i64::MIN)
        );
        let some = Range::after(None, Some(3), Some(5)).expect("a range");
        assert_eq!((some.from, some.since), (SortKey::new(5, i64::MAX), 3));
        assert!(Range::after(None, Some(6), Some(5)).is_none());
    }
}
