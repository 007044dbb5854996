//! The wire format of a message: a version byte, then ranges in ascending order. A range states only its upper
//! bound, and begins where the previous range ends.

use super::{Item, NegentropyError};
use crate::EventId;

/// Version 1 of the protocol. The versions are 0x60 to 0x6F.
pub(super) const VERSION: u8 = 0x61;

/// What a message says about a range.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RangeContent<'m> {
    /// The range needs no further comparison.
    Skip,
    /// The fingerprint of the sender's items.
    Fingerprint([u8; 16]),
    /// The ids of the sender's items, 32 bytes each.
    Ids(&'m [[u8; 32]]),
}

// The numbers of the modes on the wire.
const SKIP: u64 = 0;
const FINGERPRINT: u64 = 1;
const IDS: u64 = 2;

const TRUNCATED: NegentropyError = NegentropyError("is truncated");

/// Reads the ranges of a message, without its version.
pub(super) struct Reader<'m> {
    rest: &'m [u8],
    /// The upper bound of the previous range.
    end: Item,
}

impl<'m> Reader<'m> {
    pub(super) fn new(ranges: &'m [u8]) -> Self {
        Self {
            rest: ranges,
            end: Item::START,
        }
    }

    /// The next range's upper bound and content; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<(Item, RangeContent<'m>)>, NegentropyError> {
        if self.rest.is_empty() {
            return Ok(None);
        }

        let upper = self.bound()?;
        if upper < self.end {
            return Err(NegentropyError("has ranges that are not in ascending order"));
        }
        self.end = upper;

        let content = match self.varint()? {
            SKIP => RangeContent::Skip,
            FINGERPRINT => {
                let (fingerprint, rest) = self.rest.split_first_chunk().ok_or(TRUNCATED)?;
                self.rest = rest;
                RangeContent::Fingerprint(*fingerprint)
            }
            IDS => {
                let length = usize::try_from(self.varint()?)
                    .ok()
                    .and_then(|count| count.checked_mul(32));
                RangeContent::Ids(self.take(length.ok_or(TRUNCATED)?)?.as_chunks().0)
            }
            _ => return Err(NegentropyError("has a range with an unknown mode")),
        };
        Ok(Some((upper, content)))
    }

    /// Reads a bound: a time and a prefix of an id. The time is encoded as one plus its distance from the previous
    /// bound, and 0 means infinity.
    fn bound(&mut self) -> Result<Item, NegentropyError> {
        let time = match self.varint()? {
            0 => i64::MAX,
            delta => i64::try_from(delta - 1).map_or(i64::MAX, |delta| self.end.time.saturating_add(delta)),
        };
        let length = usize::try_from(self.varint()?)
            .ok()
            .filter(|length| *length <= 32);
        let prefix = self.take(length.ok_or(NegentropyError("has a bound whose id is too long"))?)?;

        if time == i64::MAX {
            return Ok(Item::END);
        }
        let mut bound = Item::at(time);
        bound.id.0[..prefix.len()].copy_from_slice(prefix);
        Ok(bound)
    }

    /// Reads groups of seven bits, the most significant first. A byte's high bit is set if another byte follows.
    fn varint(&mut self) -> Result<u64, NegentropyError> {
        let mut number = 0_u64;
        loop {
            let (byte, rest) = self.rest.split_first().ok_or(TRUNCATED)?;
            self.rest = rest;
            if number > u64::MAX >> 7 {
                return Err(NegentropyError("has a number larger than 64 bits"));
            }
            number = number << 7 | u64::from(byte & 0x7F);
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
    }

    fn take(&mut self, length: usize) -> Result<&'m [u8], NegentropyError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(TRUNCATED)?;
        self.rest = rest;
        Ok(taken)
    }
}

/// Writes a varint: groups of seven bits, the most significant first.
pub(super) fn write_varint(out: &mut Vec<u8>, number: u64) {
    let groups = (64 - number.leading_zeros()).div_ceil(7).max(1);
    for group in (0..groups).rev() {
        let bits = u8::try_from(number >> (group * 7) & 0x7F).expect("seven bits");
        out.push(bits | if group > 0 { 0x80 } else { 0 });
    }
}

/// Writes a message.
pub(super) struct Writer {
    out: Vec<u8>,
    /// The end of the last range.
    end: Item,
}

impl Writer {
    pub(super) fn new() -> Self {
        Self {
            out: vec![VERSION],
            end: Item::START,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.out.len()
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.out
    }

    pub(super) fn fingerprint(&mut self, lower: Item, upper: Item, fingerprint: [u8; 16]) {
        self.range(lower, upper, FINGERPRINT);
        self.out.extend(fingerprint);
    }

    pub(super) fn ids(&mut self, lower: Item, upper: Item, ids: impl ExactSizeIterator<Item = EventId>) {
        self.range(lower, upper, IDS);
        write_varint(&mut self.out, ids.len() as u64);
        for id in ids {
            self.out.extend(id.0);
        }
    }

    /// Begins a range. A gap after the previous range is written as a skipped range.
    fn range(&mut self, lower: Item, upper: Item, mode: u64) {
        if self.end < lower {
            self.bound(lower);
            write_varint(&mut self.out, SKIP);
        }
        self.bound(upper);
        write_varint(&mut self.out, mode);
    }

    /// Writes a bound: one plus its distance in time from the previous bound (0 for infinity), and then its id
    /// prefix.
    fn bound(&mut self, bound: Item) {
        let delta = bound.time.abs_diff(self.end.time);
        let time = if bound.time == i64::MAX { 0 } else { delta + 1 };
        write_varint(&mut self.out, time);

        // The id's trailing zeros are omitted, because the reader pads the prefix with zeros.
        let prefix_len = bound
            .id
            .0
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        write_varint(&mut self.out, prefix_len as u64);
        self.out.extend(&bound.id.0[..prefix_len]);
        self.end = bound;
    }
}
