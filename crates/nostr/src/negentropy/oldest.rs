//! Finds the oldest items of a responder's set, in a few small messages.

use super::{
    Item, NegentropyError,
    wire::{RangeContent, Reader, VERSION, Writer},
};
use crate::EventId;

/// A responder that needs more answers than this is considered faulty. Each answer should divide the range by 16.
const REPLIES_MAX: u32 = 64;

/// An initiator's search for the oldest events of the other side's set. A relay that caps its set keeps the newest
/// events, so the result tells how far back a reconciliation reaches.
///
/// Each message claims a wrong fingerprint for the first range of the last answer, until that range is small enough to
/// be listed.
#[derive(Debug, Clone)]
pub struct Oldest {
    /// The inclusive start of the range that has the oldest items.
    lower: Item,
    /// The exclusive end of that range.
    upper: Item,
    /// The ids in that range, once the responder has listed them. The search is then over.
    ids: Option<Vec<EventId>>,
    /// The number of ranges that followed the first one in the responder's answers. Each counts as at least one item.
    later_ranges: usize,
    replies: u32,
}

impl Default for Oldest {
    fn default() -> Self {
        Self {
            lower: Item::START,
            upper: Item::END,
            ids: None,
            later_ranges: 0,
            replies: 0,
        }
    }
}

impl Oldest {
    /// The next message for the responder, or `None` at the end.
    pub fn message(&self) -> Option<Vec<u8>> {
        let mut message = Writer::new();
        // Zeros match no real fingerprint, so the responder must divide or list the range.
        message.fingerprint(self.lower, self.upper, [0; 16]);
        self.ids.is_none().then(|| message.finish())
    }

    /// Processes the responder's answer to the last [`message`](Self::message).
    pub fn take(&mut self, answer: &[u8]) -> Result<(), NegentropyError> {
        let Some((&VERSION, ranges)) = answer.split_first() else {
            return Err(NegentropyError("uses an unsupported protocol version"));
        };
        self.replies += 1;

        let mut reader = Reader::new(ranges);
        let mut first = None;
        while let Some((upper, content)) = reader.next()? {
            match content {
                RangeContent::Skip => {}
                _ if first.is_some() => self.later_ranges += 1,
                content => first = Some((upper, content)),
            }
        }

        match first.filter(|_| self.replies <= REPLIES_MAX) {
            None => return Err(NegentropyError("does not lead to the oldest events")),
            Some((upper, RangeContent::Ids([]))) if upper < Item::END => {
                // The first range is empty, so the oldest items come after it.
                self.lower = upper;
                self.upper = Item::END;
            }
            Some((upper, RangeContent::Ids(ids))) => {
                self.upper = upper;
                self.ids = Some(ids.iter().copied().map(EventId).collect());
            }
            // The first range has a fingerprint, so the search narrows to it.
            Some((upper, _)) => self.upper = upper,
        }
        Ok(())
    }

    /// The oldest ids, in order. There are none if the set is empty.
    pub fn ids(&self) -> &[EventId] {
        self.ids.as_deref().unwrap_or_default()
    }

    /// An inclusive upper bound for the times of the [`ids`](Self::ids). `None` if they are the whole set.
    pub fn before(&self) -> Option<i64> {
        (self.upper < Item::END).then_some(self.upper.time)
    }

    /// The size of the set, if the [`ids`](Self::ids) are the whole set.
    pub fn size(&self) -> Option<usize> {
        (self.upper == Item::END).then_some(self.ids().len())
    }

    /// A lower bound for the size of the set.
    pub fn at_least(&self) -> usize {
        self.ids().len() + self.later_ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::negentropy::{MESSAGE_MIN, Role, Set, Step};

    #[test]
    fn the_oldest_items_are_found_in_a_few_messages() {
        for (size, messages) in [(0_u32, 1), (31, 1), (32, 2), (100_000, 5)] {
            let item = |n: u32| {
                let mut id = [1; 32];
                id[..4].copy_from_slice(&n.to_be_bytes());
                Item {
                    time: 1_000 + i64::from(n / 3),
                    id: EventId(id),
                }
            };
            let set = Set::of_items((0..size).map(item).collect());
            let mut oldest = Oldest::default();
            while let Some(message) = oldest.message() {
                let Ok(Step::Done(answer)) = set.answer(Role::Responder, &message, MESSAGE_MIN) else {
                    panic!("it is loaded")
                };
                oldest.take(&answer.message.unwrap()).unwrap();
            }
            assert_eq!(
                (oldest.ids().first(), oldest.replies),
                ((size > 0).then_some(&item(0).id), messages)
            );
            assert_eq!(oldest.size(), (size < 32).then_some(size as usize));
            assert!((size.min(17) as usize..=size as usize).contains(&oldest.at_least()));
        }
    }
}
