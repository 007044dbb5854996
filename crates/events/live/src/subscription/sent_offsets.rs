//! Recognises the live events that a subscription's query has sent already.

use std::{cmp::Reverse, collections::BinaryHeap};

#[derive(Default)]
pub(super) struct SentOffsets {
    /// The offsets of sent stored events that may still be dispatched.
    offsets: BinaryHeap<Reverse<i64>>,
    /// The last offset that was dispatched before the subscription came into force. `None` while that is unknown.
    dispatched_before: Option<i64>,
    /// Set for a subscription to changes, once it has read the log up to this offset. All live events up to it are
    /// duplicates, so `offsets` is not needed.
    pub(super) complete_to: Option<i64>,
}

impl SentOffsets {
    /// Remembers a stored event, if it can still come as a live one.
    pub(super) fn add(&mut self, offset: i64) {
        if self.dispatched_before.is_none_or(|last| offset > last) {
            self.offsets.push(Reverse(offset));
        }
    }

    /// Forgets the events up to `last`, which will not be dispatched to this subscription.
    pub(super) fn begin_live_after(&mut self, last: Option<i64>) {
        self.dispatched_before = last;
        if let Some(last) = last {
            self.offsets.retain(|Reverse(offset)| *offset > last);
            self.offsets.shrink_to_fit();
        }
    }

    /// Returns `true` if a live event was sent as a stored one. Live offsets ascend, so this forgets all up to this one.
    pub(super) fn take_duplicate(&mut self, offset: Option<i64>) -> bool {
        let Some(offset) = offset else { return false };
        if let Some(end) = self.complete_to {
            return offset <= end;
        }
        if self.offsets.is_empty() {
            return false;
        }

        let mut found = false;
        while self
            .offsets
            .peek()
            .is_some_and(|Reverse(smallest)| *smallest <= offset)
        {
            found = self.offsets.pop() == Some(Reverse(offset));
        }
        if self.offsets.is_empty() {
            self.offsets.shrink_to_fit();
        }
        found
    }
}
