//! The answer to a message.

use std::collections::HashSet;

use super::{
    Item, MESSAGE_MIN, NegentropyError, Set, Sum,
    set::View,
    wire::{Claim, Reader, VERSION, Writer},
};
use crate::EventId;

/// Which side of a reconciliation a set is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The client, which sends the first message and learns the differences.
    Initiator,
    /// The relay.
    Responder,
}

/// An answer, or the runs that must be loaded to produce it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The answer.
    Done(Answer),
    /// [Load](Set::load) the items of these runs, then call again.
    Load(Vec<usize>),
}

/// The answer to a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Answer {
    /// The next message for the other side. If an initiator has none, it is done.
    pub message: Option<Vec<u8>>,
    /// The ids that only the initiator has, as revealed by this message.
    pub have: Vec<EventId>,
    /// The ids that only the responder has.
    pub need: Vec<EventId>,
}

/// The parts into which a range that differs is divided.
const PARTS: u64 = 16;
/// A range with fewer items is not divided: its ids are listed.
const LISTED: u64 = 2 * PARTS;
/// A range with more items is divided between runs, whose sums are known, instead of evenly.
const EVEN: u64 = 4096;
/// The runs whose items one answer reads, unless a single range needs more. One message can name thousands of ranges.
const RUNS: usize = 128;
/// The most items that an initiator compares with a list. It divides a larger range.
const COMPARED: u64 = 50_000;
/// The room for the parts of one range, and for the fingerprint of the rest.
const ROOM: usize = 1500;

impl Set {
    /// Creates an initiator's first message. A `message` has at most `max` bytes, and `max` is at least
    /// [`MESSAGE_MIN`].
    pub fn begin(&self, max: usize) -> Step {
        let mut answer = Answering::new(self, Role::Initiator, max);
        answer.divide(Item::START, Item::END);
        answer.end()
    }

    /// Answers a message from the other side.
    pub fn answer(&self, role: Role, message: &[u8], max: usize) -> Result<Step, NegentropyError> {
        let ranges = match message.split_first() {
            Some((&VERSION, ranges)) => ranges,
            // The responder names its version, and the initiator may begin again with that one.
            Some((0x60..=0x6F, _)) if role == Role::Responder => {
                return Ok(Step::Done(Answer {
                    message: Some(vec![VERSION]),
                    ..Answer::default()
                }));
            }
            Some((0x60..=0x6F, _)) => return Err(NegentropyError("uses an unsupported protocol version")),
            _ => return Err(NegentropyError("has no version")),
        };
        let mut answer = Answering::new(self, role, max);
        let mut reader = Reader::new(ranges);
        let mut lower = Item::START;
        while let Some((upper, claim)) = reader.next()? {
            if answer.is_full() {
                answer.compare_rest(lower);
                break;
            }
            match claim {
                Claim::Skip => {}
                Claim::Fingerprint(theirs) => {
                    if answer.sum(lower, upper).fingerprint() != theirs {
                        answer.divide(lower, upper);
                    }
                }
                Claim::Ids(theirs) if role == Role::Initiator => answer.compare(lower, upper, theirs),
                Claim::Ids(_) => {
                    if let Some(end) = answer.list(lower, upper) {
                        answer.compare_rest(end);
                        break;
                    }
                }
            }
            lower = upper;
        }
        Ok(answer.end())
    }
}

/// An answer in the making.
struct Answering<'s> {
    view: View<'s>,
    role: Role,
    max: usize,
    out: Writer,
    have: Vec<EventId>,
    need: Vec<EventId>,
}

impl<'s> Answering<'s> {
    fn new(set: &'s Set, role: Role, max: usize) -> Self {
        Self {
            view: View::new(set),
            role,
            max: max.max(MESSAGE_MIN),
            out: Writer::new(),
            have: Vec::new(),
            need: Vec::new(),
        }
    }

    /// True if the rest of the message must wait for the next round.
    fn is_full(&self) -> bool {
        self.out.len() + ROOM > self.max || self.view.used.len() >= RUNS
    }

    fn sum(&mut self, lower: Item, upper: Item) -> Sum {
        self.view.before(upper) - self.view.before(lower)
    }

    /// Asks for everything from a bound on in one range.
    fn compare_rest(&mut self, lower: Item) {
        if lower < Item::END {
            let sum = self.sum(lower, Item::END);
            self.out.fingerprint(lower, Item::END, sum.fingerprint());
        }
    }

    /// Lists the ids of a range, or the fingerprints of its parts.
    fn divide(&mut self, lower: Item, upper: Item) {
        let (first, last) = (self.view.before(lower), self.view.before(upper));
        let count = (last - first).count;
        if count < LISTED {
            let items = self.view.between(lower, upper, usize::MAX);
            return self.out.ids(lower, upper, items.iter().map(|item| item.id));
        }
        let (mut start, mut before) = (lower, first);
        for part in 1..PARTS {
            let rank = first.count + count / PARTS * part + count % PARTS * part / PARTS;
            let bound = if count > EVEN {
                self.view.start_after(rank)
            } else {
                self.view.after(rank)
            };
            if let Some((bound, sum)) = bound
                && start < bound
                && bound < upper
            {
                self.out.fingerprint(start, bound, (sum - before).fingerprint());
                (start, before) = (bound, sum);
            }
        }
        self.out.fingerprint(start, upper, (last - before).fingerprint());
    }

    /// Lists the responder's ids of a range. If they do not fit, this gives the bound up to which they do.
    fn list(&mut self, lower: Item, upper: Item) -> Option<Item> {
        let fitting = (self.max - self.out.len()).saturating_sub(ROOM / 2) / 32;
        let mut items = self.view.between(lower, upper, fitting + 1);
        let end = (items.len() > fitting).then(|| items.pop()).flatten();
        let end = end
            .zip(items.last())
            .map(|(next, last)| Item::between(last, &next));
        let ids = items.iter().map(|item| item.id);
        self.out.ids(lower, end.unwrap_or(upper), ids);
        end
    }

    /// Compares the initiator's items of a range with the ids that the responder has there.
    fn compare(&mut self, lower: Item, upper: Item, theirs: &[[u8; 32]]) {
        if self.sum(lower, upper).count > COMPARED {
            return self.divide(lower, upper);
        }
        let ours = self.view.between(lower, upper, usize::MAX);
        let mut theirs: HashSet<_> = theirs.iter().copied().map(EventId).collect();
        let only_ours = ours.iter().filter(|item| !theirs.remove(&item.id));
        self.have.extend(only_ours.map(|item| item.id));
        self.need.extend(theirs);
    }

    fn end(self) -> Step {
        if !self.view.missing.is_empty() {
            return Step::Load(self.view.missing);
        }
        // An initiator has nothing to ask if every range is skipped.
        let is_over = self.role == Role::Initiator && self.out.len() == 1;
        Step::Done(Answer {
            message: (!is_over).then(|| self.out.finish()),
            have: self.have,
            need: self.need,
        })
    }
}
