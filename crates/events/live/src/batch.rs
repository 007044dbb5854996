//! Decides whether a batch of changes ends in a state that the store was in.
//!
//! A page of the change log can end inside a commit, and omits events that were removed since.
//!
//! A live query may show only results that match a state of the store, so it must know whether it has seen whole
//! commits. Offsets are consecutive, so a gap between two of them means that a change was omitted. Whenever a batch may
//! be incomplete, [`BatchEnd::whole_after`] moves past it.

use esker_events_api::{Change, PageLimits};

/// The state of the stream of changes after a batch.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct BatchEnd {
    /// The offset of the last change.
    pub(crate) offset: i64,
    /// The changes after this offset were whole commits. A reader that relies on earlier ones must read the
    /// log to its end before it shows a result.
    pub(crate) whole_after: i64,
}

impl BatchEnd {
    /// Moves to the end of the next batch.
    pub(crate) fn advance(&mut self, changes: &[Change]) {
        for offset in changes.iter().filter_map(Change::offset) {
            let previous = offset.saturating_sub(1);
            // A gap: the changes before this one may be incomplete.
            if previous != self.offset {
                self.whole_after = previous;
            }
            self.offset = offset;
        }

        // A batch as large as a page may have been cut inside a commit.
        let page = PageLimits::default();
        let bytes: usize = changes.iter().map(Change::json_bytes).sum();
        let fills_page = changes.len() >= page.events || bytes >= page.bytes;
        // A removal without its event comes from the log. The event that caused it, such as a newer version, may
        // have been omitted from the end of the page, where it leaves no gap in the offsets.
        let is_from_log =
            |change: &Change| matches!(change, Change::Removed(removal) if removal.event.is_none());
        if fills_page || changes.iter().any(is_from_log) {
            self.whole_after = self.offset;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use esker_events_api::Accepted;
    use esker_nostr::Keys;

    use super::*;

    #[test]
    fn live_16_a_batch_that_fills_a_page_in_bytes_may_end_inside_a_commit() {
        let batch_of = |bytes: usize| {
            let note = |content: &str| Keys::from_seed(1).unsigned::<&str>(1, 1, &[], content);
            let event = Arc::new(note(&"x".repeat(bytes / 2 - note("").json().len())));
            [1, 2].map(|offset| {
                Change::Accepted(Accepted {
                    offset: Some(offset),
                    event: Arc::clone(&event),
                })
            })
        };

        let page = PageLimits::default().bytes;
        for (bytes, whole_after) in [(page - 2, 0), (page, 2)] {
            let mut end = BatchEnd::default();
            end.advance(&batch_of(bytes));
            assert_eq!((end.offset, end.whole_after), (2, whole_after));
        }
    }
}
