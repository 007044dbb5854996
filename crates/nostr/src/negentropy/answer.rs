//! Computes one side's reply to a negentropy message.
//!
//! A message is a series of ranges, each with a [`RangeContent`]. A range whose fingerprints differ
//! is divided, until it is small enough to list its ids.
//!
//! A [`Set`] knows each run's [`Sum`], from which fingerprints are made, but may not have loaded
//! the run's items. If a reply touches such a run, it is discarded, and the caller gets
//! [`Step::Load`].

use std::collections::HashSet;

use super::{
    Item, MESSAGE_MIN, NegentropyError, Set, Sum,
    set::SetView,
    wire::{RangeContent, Reader, VERSION, Writer},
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

/// The number of parts into which a range is divided if its fingerprints differ.
const PARTS: u64 = 16;
/// A range with fewer items is not divided: its ids are listed.
const DIVIDE_MIN: u64 = 2 * PARTS;
/// A range with more items is divided at the starts of runs instead of evenly, because the sums there are known.
const EVEN_DIVISION_MAX: u64 = 4096;
/// The most runs whose items one answer reads, unless its last range needs more. One message can name thousands of ranges.
const RUNS_MAX: usize = 128;
/// The most items that an initiator compares with a list. It divides a larger range.
const COMPARE_MAX: u64 = 50_000;
/// The space that an answer keeps free for the parts of one range, and for the fingerprint of the rest.
const RESERVED_BYTES: usize = 1500;

impl Set {
    /// Creates an initiator's first message, of at most `max_bytes` bytes. A `max_bytes` below [`MESSAGE_MIN`] is raised to it.
    pub fn begin(&self, max_bytes: usize) -> Step {
        let mut answer = AnswerBuilder::new(self, Role::Initiator, max_bytes);
        answer.divide(Item::START, Item::END);
        answer.finish()
    }

    /// Answers a message from the other side, in at most `max_bytes` bytes. `role` is this side's role.
    pub fn answer(&self, role: Role, message: &[u8], max_bytes: usize) -> Result<Step, NegentropyError> {
        let ranges = match message.split_first() {
            Some((&VERSION, ranges)) => ranges,
            // The bytes 0x60 to 0x6F are protocol versions. The responder names its own, and the initiator may
            // begin again with that one.
            Some((0x60..=0x6F, _)) if role == Role::Responder => {
                return Ok(Step::Done(Answer {
                    message: Some(vec![VERSION]),
                    ..Answer::default()
                }));
            }
            Some((0x60..=0x6F, _)) => return Err(NegentropyError("uses an unsupported protocol version")),
            _ => return Err(NegentropyError("has no version")),
        };

        let mut answer = AnswerBuilder::new(self, role, max_bytes);
        let mut reader = Reader::new(ranges);
        let mut lower = Item::START;
        while let Some((upper, content)) = reader.next()? {
            if answer.is_full() {
                answer.fingerprint_rest(lower);
                break;
            }

            match content {
                RangeContent::Skip => {}
                RangeContent::Fingerprint(theirs) => {
                    if answer.sum(lower, upper).fingerprint() != theirs {
                        answer.divide(lower, upper);
                    }
                }
                RangeContent::Ids(theirs) if role == Role::Initiator => answer.compare(lower, upper, theirs),
                RangeContent::Ids(_) => {
                    if let Some(end) = answer.list(lower, upper) {
                        answer.fingerprint_rest(end);
                        break;
                    }
                }
            }
            lower = upper;
        }
        Ok(answer.finish())
    }
}

/// Builds an answer, range by range.
struct AnswerBuilder<'s> {
    view: SetView<'s>,
    role: Role,
    max_bytes: usize,
    /// The message so far. A range for which nothing is written counts as skipped.
    out: Writer,
    have: Vec<EventId>,
    need: Vec<EventId>,
}

impl<'s> AnswerBuilder<'s> {
    fn new(set: &'s Set, role: Role, max_bytes: usize) -> Self {
        Self {
            view: SetView::new(set),
            role,
            max_bytes: max_bytes.max(MESSAGE_MIN),
            out: Writer::new(),
            have: Vec::new(),
            need: Vec::new(),
        }
    }

    /// True if the rest of the message must wait for the next round.
    fn is_full(&self) -> bool {
        self.out.len() + RESERVED_BYTES > self.max_bytes || self.view.used_runs.len() >= RUNS_MAX
    }

    fn sum(&mut self, lower: Item, upper: Item) -> Sum {
        self.view.sum_before(upper) - self.view.sum_before(lower)
    }

    /// Writes one fingerprint for everything from `lower` on, which defers those ranges to the next round.
    fn fingerprint_rest(&mut self, lower: Item) {
        if lower < Item::END {
            let sum = self.sum(lower, Item::END);
            self.out.fingerprint(lower, Item::END, sum.fingerprint());
        }
    }

    /// Lists the ids of a range, or the fingerprints of its parts.
    fn divide(&mut self, lower: Item, upper: Item) {
        let before_lower = self.view.sum_before(lower);
        let before_upper = self.view.sum_before(upper);
        let count = (before_upper - before_lower).count;
        if count < DIVIDE_MIN {
            let items = self.view.items_between(lower, upper, usize::MAX);
            return self.out.ids(lower, upper, items.iter().map(|item| item.id));
        }

        let mut start = lower;
        let mut before_start = before_lower;
        for part in 1..PARTS {
            // The number of items before the end of this part. It adds `count * part / PARTS`, computed without
            // overflow.
            let rank = before_lower.count + count / PARTS * part + count % PARTS * part / PARTS;
            // The start of a run needs no loaded items.
            let bound = if count > EVEN_DIVISION_MAX {
                self.view.run_start_from_rank(rank)
            } else {
                self.view.bound_at_rank(rank)
            };
            // A bound that is not strictly inside the rest of the range is skipped, which joins two parts.
            if let Some((bound, sum)) = bound
                && start < bound
                && bound < upper
            {
                self.out
                    .fingerprint(start, bound, (sum - before_start).fingerprint());
                start = bound;
                before_start = sum;
            }
        }
        self.out
            .fingerprint(start, upper, (before_upper - before_start).fingerprint());
    }

    /// Lists the responder's ids in a range. If only some of them fit, returns the bound at which the list ends.
    fn list(&mut self, lower: Item, upper: Item) -> Option<Item> {
        // An id takes 32 bytes. Half of the reserve is enough, because only one fingerprint follows a list that is cut
        // short. One extra item is read, to learn whether the list is cut short, and where.
        let ids_max = (self.max_bytes - self.out.len()).saturating_sub(RESERVED_BYTES / 2) / 32;
        let mut items = self.view.items_between(lower, upper, ids_max + 1);
        let first_omitted = (items.len() > ids_max).then(|| items.pop()).flatten();
        let end = first_omitted
            .zip(items.last())
            .map(|(next, last)| Item::bound_between(last, &next));

        let ids = items.iter().map(|item| item.id);
        self.out.ids(lower, end.unwrap_or(upper), ids);
        end
    }

    /// Compares the initiator's items of a range with the ids that the responder has there.
    fn compare(&mut self, lower: Item, upper: Item, theirs: &[[u8; 32]]) {
        if self.sum(lower, upper).count > COMPARE_MAX {
            return self.divide(lower, upper);
        }

        let ours = self.view.items_between(lower, upper, usize::MAX);
        let mut theirs: HashSet<_> = theirs.iter().copied().map(EventId).collect();
        // Removing the shared ids leaves in `theirs` the ids that only the responder has.
        let only_ours = ours.iter().filter(|item| !theirs.remove(&item.id));
        self.have.extend(only_ours.map(|item| item.id));
        self.need.extend(theirs);
    }

    /// Returns the answer, or discards it if it has touched runs that are not loaded.
    fn finish(self) -> Step {
        if !self.view.missing_runs.is_empty() {
            return Step::Load(self.view.missing_runs);
        }

        // If every range is skipped, the message has only its version byte, and an initiator has nothing left to ask.
        let is_over = self.role == Role::Initiator && self.out.len() == 1;
        Step::Done(Answer {
            message: (!is_over).then(|| self.out.finish()),
            have: self.have,
            need: self.need,
        })
    }
}
