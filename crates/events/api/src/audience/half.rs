//! Partitions every index into two halves: public events, and the events of rooms.
//!
//! An event of a room is indexed under a time far in the past. A scan selects a half by its range of times
//! alone, so a reader of public events never steps over the rows of rooms. This is part of the stored format.
//!
//! An event with an audience has a `created_at` from 0 to 2^53 - 1. Subtracting 2^54 maps that range to `ROOMS`, far
//! below the time of any event that a client can send.

use std::ops::RangeInclusive;

use esker_nostr::EventFields;

/// An event with an audience is indexed this many seconds before its `created_at`.
const SHIFT: i64 = 1 << 54;
/// The times that such events have in an index. No event that a client can send is later than `2^53 - 1`.
const ROOMS: RangeInclusive<i64> = -SHIFT..=-SHIFT / 2 - 1;

/// The rows of an index that a scan covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Half {
    /// The rows of the events without an audience.
    Public,
    /// The rows of the events with an audience.
    Rooms,
    /// All rows of a store that has no audiences.
    Whole,
}

impl Half {
    /// Returns the half to which an indexed time belongs.
    pub fn of(time: i64) -> Self {
        if ROOMS.contains(&time) {
            Self::Rooms
        } else {
            Self::Public
        }
    }

    /// Translates a range of `created_at` into the first and the last indexed time in this half. The first is
    /// greater than the last if no event can match.
    pub fn times(self, since: i64, until: i64) -> (i64, i64) {
        match self {
            Self::Whole => (since, until),
            Self::Public => (since.max(ROOMS.end() + 1), until),
            // Each bound is clamped to the times that can be shifted, and then shifted. A negative `until` becomes
            // -1, which makes the range empty. A bound below `-SHIFT` stays as it is: an older store may have events
            // with such a `created_at`, and they are indexed unshifted.
            Self::Rooms => (
                if since < -SHIFT {
                    since
                } else {
                    since.max(0) - SHIFT
                },
                if until < -SHIFT {
                    until
                } else {
                    (until.max(-1) - SHIFT).min(*ROOMS.end())
                },
            ),
        }
    }
}

/// Returns `true` if an event with this `created_at` can have an audience.
pub(super) fn can_shift(time: i64) -> bool {
    (0..SHIFT / 2).contains(&time)
}

/// The time under which the indexes have an event.
pub fn indexed_time(event: &impl EventFields) -> i64 {
    let time = event.created_at();
    if event.audience().is_some() && can_shift(time) {
        time - SHIFT
    } else {
        time
    }
}

/// The `created_at` of an event that the indexes have under a time.
pub fn created_at(indexed: i64) -> i64 {
    if ROOMS.contains(&indexed) {
        indexed + SHIFT
    } else {
        indexed
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::*;

    #[test]
    fn store_a04_each_half_has_its_own_events_between_two_times() {
        let keys = Keys::from_secret([1; 32]).unwrap();
        for time in [0, 1, 1_700_000_000, (1 << 53) - 1] {
            let public = keys.sign(1, time, &[vec!["t", ""]], "");
            let of_room = public.with_audience("a", None, false);
            for (event, own, other) in [
                (public, Half::Public, Half::Rooms),
                (of_room, Half::Rooms, Half::Public),
            ] {
                let indexed = indexed_time(&event);
                let has = |half: Half, since, until| {
                    let (first, last) = half.times(since, until);
                    (first..=last).contains(&indexed)
                };
                assert_eq!((Half::of(indexed), created_at(indexed)), (own, time));
                assert!(has(own, time, time) && has(own, i64::MIN, i64::MAX));
                assert!(!has(own, time + 1, i64::MAX) && !has(own, i64::MIN, time - 1));
                assert!(!has(other, i64::MIN, i64::MAX));
            }
        }
    }
}
