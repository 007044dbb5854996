//! Finds the oldest items of a responder's set, in a few small messages.

use super::{
    Item, NegentropyError,
    wire::{Claim, Reader, VERSION, Writer},
};
use crate::EventId;

/// The answers after which a responder is taken to be faulty. Each should divide the range by 16.
const ANSWERS: u32 = 64;

/// An initiator's search for the beginning of the other side's set. A relay that caps its set keeps the newest events, so this tells
/// how far back a reconciliation reaches.
///
/// Each message claims a wrong fingerprint for the first part of the last answer, until that part is small enough to be listed.
#[derive(Debug, Clone)]
pub struct Oldest {
    /// The range that has the oldest items.
    lower: Item,
    upper: Item,
    ids: Option<Vec<EventId>>,
    /// The ranges that the responder has named beside it.
    others: usize,
    answers: u32,
}

impl Default for Oldest {
    fn default() -> Self {
        Self {
            lower: Item::START,
            upper: Item::END,
            ids: None,
            others: 0,
            answers: 0,
        }
    }
}

impl Oldest {
    /// The next message for the responder, or `None` at the end.
    pub fn message(&self) -> Option<Vec<u8>> {
        let mut message = Writer::new();
        message.fingerprint(self.lower, self.upper, [0; 16]);
        self.ids.is_none().then(|| message.finish())
    }

    /// Takes the responder's answer to that message.
    pub fn take(&mut self, answer: &[u8]) -> Result<(), NegentropyError> {
        let Some((&VERSION, ranges)) = answer.split_first() else {
            return Err(NegentropyError("uses an unsupported protocol version"));
        };
        self.answers += 1;
        let (mut reader, mut first) = (Reader::new(ranges), None);
        while let Some((upper, claim)) = reader.next()? {
            match claim {
                Claim::Skip => {}
                _ if first.is_some() => self.others += 1,
                claim => first = Some((upper, claim)),
            }
        }
        match first.filter(|_| self.answers <= ANSWERS) {
            None => return Err(NegentropyError("does not lead to the oldest events")),
            Some((upper, Claim::Ids([]))) if upper < Item::END => {
                (self.lower, self.upper) = (upper, Item::END);
            }
            Some((upper, Claim::Ids(ids))) => {
                (self.upper, self.ids) = (upper, Some(ids.iter().copied().map(EventId).collect()));
            }
            Some((upper, _)) => self.upper = upper,
        }
        Ok(())
    }

    /// The oldest ids, in order. There are none if the set is empty.
    pub fn ids(&self) -> &[EventId] {
        self.ids.as_deref().unwrap_or_default()
    }

    /// A time that none of those is after, unless they are the whole set.
    pub fn before(&self) -> Option<i64> {
        (self.upper < Item::END).then_some(self.upper.time)
    }

    /// The size of the set, if those ids are all of it.
    pub fn size(&self) -> Option<usize> {
        (self.upper == Item::END).then_some(self.ids().len())
    }

    /// A number that the set's size is not below.
    pub fn at_least(&self) -> usize {
        self.ids().len() + self.others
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
            let (set, mut oldest) = (Set::of_items((0..size).map(item).collect()), Oldest::default());
            while let Some(message) = oldest.message() {
                let Ok(Step::Done(answer)) = set.answer(Role::Responder, &message, MESSAGE_MIN) else {
                    panic!("it is loaded")
                };
                oldest.take(&answer.message.unwrap()).unwrap();
            }
            assert_eq!(
                (oldest.ids().first(), oldest.answers),
                ((size > 0).then_some(&item(0).id), messages)
            );
            assert_eq!(oldest.size(), (size < 32).then_some(size as usize));
            assert!((size.min(17) as usize..=size as usize).contains(&oldest.at_least()));
        }
    }
}
