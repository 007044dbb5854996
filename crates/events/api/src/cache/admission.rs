//! The admission policy of a full cache, which decides whether a missed value may evict others.
//!
//! While the hit rate is high, most missed values are never read again, and would evict better ones. A value is then
//! admitted only when it is offered a second time. When the queries change, the hit rate falls, and every value is
//! admitted until it recovers.

use std::{
    mem::replace,
    sync::atomic::{AtomicU8, Ordering::Relaxed},
};

/// The cache is selective while it has more than this many hits for each miss.
const HITS_PER_MISS: u8 = 3;

pub(super) struct AdmissionPolicy {
    /// Rises by 1 with each hit, and falls by `HITS_PER_MISS` with each miss. The policy is selective while it is in
    /// the upper half of its range. Readers may lose each other's updates.
    credit: AtomicU8,
    /// A hash table with an 8-bit fingerprint of each recently offered key. Collisions overwrite each other.
    offered: Box<[u8]>,
}

impl AdmissionPolicy {
    /// Remembers about this many keys, with a byte for each.
    pub(super) fn new(keys: usize) -> Self {
        Self {
            credit: AtomicU8::new(0),
            offered: vec![0; keys.max(1)].into(),
        }
    }

    /// Counts a hit.
    pub(super) fn hit(&self) {
        if let Some(credit) = self.credit.load(Relaxed).checked_add(1) {
            self.credit.store(credit, Relaxed);
        }
    }

    /// Counts a miss, and returns whether its value should be kept.
    pub(super) fn admits(&mut self, key: i64) -> bool {
        let credit = self.credit.get_mut();
        *credit = credit.saturating_sub(HITS_PER_MISS);
        let takes_all = *credit < u8::MAX / 2;
        self.was_offered(key) || takes_all
    }

    /// Notes an offer, and returns whether the key has had one recently.
    pub(super) fn was_offered(&mut self, key: i64) -> bool {
        // The last bits of a key choose its shard, so the slot comes from the high bits of a multiplicative hash.
        // The factor is 2^64 divided by the golden ratio. The top byte is the fingerprint, and the next four bytes
        // choose the slot.
        let [bits, slot @ .., _, _, _] = key
            .cast_unsigned()
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            .to_be_bytes();
        let slot = u32::from_be_bytes(slot) as usize % self.offered.len();
        replace(&mut self.offered[slot], bits) == bits
    }
}
