//! Stored events whose bytes have changed. Readers skip and note them (STORE-K12).
//!
//! Each event is stored with a checksum, which readers compare with its JSON. Each open instance of the store remembers
//! the damaged events by their offsets. They can then be listed and set aside.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use esker_nostr::{Canonical, Event};

/// The maximum number of damaged events that a handle remembers.
const MAX_EVENTS: usize = 10_000;
/// The maximum number of bytes that a handle keeps of each damaged event.
const MAX_BYTES: usize = 4 << 10;

/// The checksum that is stored beside an event.
pub fn checksum(json: &[u8]) -> i32 {
    crc32fast::hash(json).cast_signed()
}

/// Returns `true` if an event's JSON is unchanged. `stored` is the checksum from its row. Rows from older releases have
/// none, so the event's id, which is a hash of its fields, is recomputed instead.
pub fn is_intact(json: &[u8], stored: Option<i64>) -> bool {
    match stored {
        // If only the checksum is damaged, the id and the signature still prove the event.
        Some(stored) => {
            stored == i64::from(checksum(json))
                || Canonical::new(json).has_own_id()
                    && Event::parse(json).is_ok_and(|event| event.verify().is_ok())
        }
        None => Canonical::new(json).has_own_id(),
    }
}

/// The damaged events that the readers of one handle have met.
#[derive(Debug, Default)]
pub struct Damage(Mutex<BTreeMap<i64, Bytes>>);

impl Damage {
    /// Returns `true` if an event is intact. Otherwise records it as damaged.
    pub fn passes(&self, offset: i64, json: &[u8], checksum: Option<i64>) -> bool {
        let passes = is_intact(json, checksum);
        if !passes {
            self.note(offset, json);
        }
        passes
    }

    /// Notes an event with what could be read of it.
    pub fn note(&self, offset: i64, json: &[u8]) {
        let mut events = self.events();
        if events.len() < MAX_EVENTS && !events.contains_key(&offset) {
            if events.is_empty() {
                tracing::warn!(offset, "skipping a damaged event; run `esker check`");
            }
            events.insert(offset, Bytes::copy_from_slice(&json[..json.len().min(MAX_BYTES)]));
        }
    }

    /// The offset and the first bytes of each damaged event.
    pub fn list(&self) -> Vec<(i64, Bytes)> {
        self.events().clone().into_iter().collect()
    }

    /// Forgets events that are no longer in the store.
    pub fn forget(&self, offsets: &[i64]) {
        let mut events = self.events();
        for offset in offsets {
            events.remove(offset);
        }
    }

    fn events(&self) -> MutexGuard<'_, BTreeMap<i64, Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::*;

    #[test]
    fn store_k12_each_flipped_bit_is_noticed() {
        let tags = [vec!["t", "],\"content\":"], vec!["content"]];
        let event = Keys::from_seed(1).sign(1, 5, &tags, "caf\u{e9} ,\"tags\":\n");
        let json = event.json();
        let sum = i64::from(checksum(json));
        assert!(is_intact(json, Some(sum)) && is_intact(json, None));
        assert!(is_intact(json, Some(sum ^ 1)), "the signature proves it");
        let signature = json.len() - 130..json.len() - 2;
        for bit in 0..json.len() * 8 {
            let mut flipped = json.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_intact(&flipped, Some(sum)), "{bit}");
            let is_other_digit =
                signature.contains(&(bit / 8)) && b"0123456789abcdef".contains(&flipped[bit / 8]);
            assert_eq!(is_intact(&flipped, None), is_other_digit, "{bit}");
        }
        assert!((0..json.len()).all(|length| !is_intact(&json[..length], None)));
    }
}
