//! The values that negentropy (NIP-77) compares: events in the protocol's order, and sums of their ids.
//!
//! A fingerprint is the hash of a [`Sum`]. Sums can be subtracted, so the sum of a range is the
//! difference of two prefix sums.

use sha2::{Digest, Sha256};

use crate::{EventFields, EventId};

/// An event in a reconciliation, or the exclusive upper bound of a range. Items are ordered as the protocol
/// specifies: by time and then by id, both ascending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Item {
    /// `created_at`.
    pub time: i64,
    /// The id. For a bound, this is a prefix padded with zeros.
    pub id: EventId,
}

impl Item {
    /// The bound before every item. Events with a negative time cannot be reconciled.
    pub const START: Self = Self::at(0);
    /// The bound after every item.
    pub const END: Self = Self::at(i64::MAX);

    /// The bound before the first item of a second.
    pub const fn at(time: i64) -> Self {
        Self {
            time,
            id: EventId([0; 32]),
        }
    }

    /// Creates the item for an event.
    pub fn of(event: &impl EventFields) -> Self {
        Self {
            time: event.created_at(),
            id: event.id(),
        }
    }

    /// Returns the bound with the shortest id prefix that is greater than `before` and not greater than `after`.
    pub(super) fn bound_between(before: &Self, after: &Self) -> Self {
        let mut bound = Self::at(after.time);
        if before.time == after.time {
            let same = before.id.0.iter().zip(&after.id.0).take_while(|(a, b)| a == b);
            let length = (same.count() + 1).min(32);
            bound.id.0[..length].copy_from_slice(&after.id.0[..length]);
        }
        bound
    }
}

/// A count of items, and the sum of their ids modulo 2²⁵⁶. The difference of two sums is also a sum, and can
/// represent a change that removes more items than it adds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sum {
    /// The number of items, modulo 2⁶⁴.
    pub count: u64,
    /// The sum of the ids, least significant 64 bits first.
    total: [u64; 4],
}

impl Sum {
    /// The sum of a single item.
    pub fn of(id: EventId) -> Self {
        Self::from_parts(1, &id.0)
    }

    /// Rebuilds a sum from its stored parts.
    pub fn from_parts(count: u64, total: &[u8; 32]) -> Self {
        let (limbs, _) = total.as_chunks::<8>();
        Self {
            count,
            total: std::array::from_fn(|at| u64::from_le_bytes(limbs[at])),
        }
    }

    /// Returns the sum of the ids as little-endian bytes.
    pub fn total(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (bytes, limb) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.total) {
            *bytes = limb.to_le_bytes();
        }
        bytes
    }

    /// The digest by which both sides compare a range.
    pub(super) fn fingerprint(&self) -> [u8; 16] {
        let mut text = self.total().to_vec();
        super::wire::write_varint(&mut text, self.count);
        let mut fingerprint = [0; 16];
        fingerprint.copy_from_slice(&Sha256::digest(text)[..16]);
        fingerprint
    }
}

impl std::ops::Add for Sum {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let mut carry = false;
        Self {
            count: self.count.wrapping_add(other.count),
            total: std::array::from_fn(|at| {
                let (sum, first) = self.total[at].overflowing_add(other.total[at]);
                let (sum, second) = sum.overflowing_add(carry.into());
                carry = first || second;
                sum
            }),
        }
    }
}

impl std::ops::Sub for Sum {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        let mut borrow = false;
        Self {
            count: self.count.wrapping_sub(other.count),
            total: std::array::from_fn(|at| {
                let (difference, first) = self.total[at].overflowing_sub(other.total[at]);
                let (difference, second) = difference.overflowing_sub(borrow.into());
                borrow = first || second;
                difference
            }),
        }
    }
}

impl std::iter::Sum for Sum {
    fn sum<I: Iterator<Item = Self>>(sums: I) -> Self {
        sums.fold(Self::default(), |sum, next| sum + next)
    }
}
