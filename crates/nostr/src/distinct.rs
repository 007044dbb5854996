//! `HyperLogLog` registers for counting distinct authors across several relays (NIP-45).
//!
//! Public keys are random, so eight bytes of a key serve as its hash. The first byte selects one of 256 registers,
//! which keeps the most leading zero bits seen in the other seven. A client estimates the count from
//! these maxima.

use std::fmt;

use sha2::{Digest, Sha256};

use crate::{Filter, PublicKey, hex};

/// The registers that count a filter's distinct authors. To merge the results of several relays, take the maximum
/// of each register.
///
/// Every relay must read the same bytes of an author's key, so the filter determines which bytes. It must ask for
/// exactly one value of one tag.
#[derive(Clone, PartialEq, Eq)]
pub struct DistinctAuthors {
    /// The index of the first of the eight bytes that are read from each key, from 8 to 23.
    offset: usize,
    registers: Box<[u8; 256]>,
}

impl DistinctAuthors {
    /// Creates empty registers for a filter. Returns `None` unless the filter asks for exactly one value of one
    /// tag.
    pub fn of(filter: &Filter) -> Option<Self> {
        let mut conditions = filter.tags.iter().chain(&filter.tags_all);
        let (Some(condition), None) = (conditions.next(), conditions.next()) else {
            return None;
        };
        let [value] = &condition.values[..] else {
            return None;
        };
        Some(Self {
            offset: offset(condition.without_long_name(value)),
            registers: Box::new([0; 256]),
        })
    }

    /// Counts an author.
    pub fn add(&mut self, author: PublicKey) {
        self.add_mark(mark(self.offset, author));
    }

    /// Reduces an author to the two bytes that the registers of a tag value need, so that an index can store them. The
    /// result is never 0.
    pub fn mark(value: &str, author: PublicKey) -> u16 {
        mark(offset(value), author)
    }

    /// Counts an author by the [`mark`](Self::mark) for the filter's value.
    pub fn add_mark(&mut self, mark: u16) {
        let [register, value] = mark.to_be_bytes();
        let register = &mut self.registers[usize::from(register)];
        *register = value.max(*register);
    }

    /// Counts the authors of other registers for the same filter.
    pub fn merge(&mut self, other: &Self) {
        for (own, other) in self.registers.iter_mut().zip(*other.registers) {
            *own = other.max(*own);
        }
    }
}

/// The high byte selects a register. The low byte is one more than the leading zero bits of the key's next seven bytes.
fn mark(offset: usize, author: PublicKey) -> u16 {
    let bytes: [u8; 8] = *author.0[offset..].first_chunk().expect("an offset is at most 23");
    // The shift drops the register's byte, and `0xff` caps the count at 56.
    let zeros = (u64::from_be_bytes(bytes) << 8 | 0xff).leading_zeros();
    u16::from_be_bytes([bytes[0], zeros.to_le_bytes()[0] + 1])
}

/// The registers in hexadecimal, as a relay sends them.
impl fmt::Display for DistinctAuthors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.registers
            .iter()
            .try_for_each(|register| write!(f, "{register:02x}"))
    }
}

impl fmt::Debug for DistinctAuthors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DistinctAuthors({self})")
    }
}

/// Returns the index at which keys are read for a tag value. NIP-45 defines it as 8 plus the hexadecimal digit at
/// position 32 of the id or key that the value names. For any other value, the digit comes from its SHA-256, where
/// it is the high half of byte 16.
fn offset(value: &str) -> usize {
    let is_hex = |text: &&str| text.len() == 64 && hex::decode::<32>(text.as_bytes()).is_some();
    // An address is `kind:key:d`.
    let key = || value.split(':').nth(1).filter(is_hex);
    let byte = match Some(value).filter(is_hex).or_else(key) {
        Some(digits) => return 8 + digit(digits.as_bytes()[32]),
        None => Sha256::digest(value)[16],
    };
    8 + usize::from(byte >> 4)
}

fn digit(character: u8) -> usize {
    char::from(character)
        .to_digit(16)
        .map_or(0, |digit| digit as usize)
}

#[cfg(test)]
mod tests {
    use super::{DistinctAuthors, offset};
    use crate::{Filter, Keys, PublicKey};

    fn of(filter: &str) -> Option<DistinctAuthors> {
        DistinctAuthors::of(&Filter::parse(filter.as_bytes()).unwrap())
    }

    /// The usual estimate of `HyperLogLog`, with the correction for small counts.
    fn estimate(authors: &DistinctAuthors) -> f64 {
        let sum: f64 = authors
            .registers
            .iter()
            .map(|value| 0.5_f64.powi((*value).into()))
            .sum();
        let used = authors.registers.iter().filter(|value| **value > 0).count();
        let empty = 256 - used;
        let raw = 0.718_272_593 * 256.0 * 256.0 / sum;
        if raw <= 2.5 * 256.0 && empty > 0 {
            256.0 * (256.0 / f64::from(u32::try_from(empty).unwrap())).ln()
        } else {
            raw
        }
    }

    #[test]
    fn store_c02_the_filters_value_chooses_the_bytes() {
        let id = format!("{}c{}", "0".repeat(32), "1".repeat(31));
        assert_eq!(offset(&id), 8 + 12);
        assert_eq!(offset(&format!("30023:{id}:name")), 8 + 12);
        // The hash of `nostr` has the digit 4 there.
        assert_eq!(offset("nostr"), 8 + 4);
        for other in [
            r#"{"kinds":[1]}"#,
            r##"{"#t":["a","b"]}"##,
            r##"{"#t":["a"],"#p":["b"]}"##,
        ] {
            assert_eq!(of(other), None, "{other}");
        }
    }

    #[test]
    fn store_c02_a_register_keeps_the_longest_run_of_zeros() {
        let id = "0".repeat(64);
        let mut authors = of(&format!("{{\"#e\":[\"{id}\"]}}")).unwrap();
        let mut key = [0xff; 32];
        key[8] = 3;
        key[9] = 0b0001_0000;
        authors.add(PublicKey(key));
        assert_eq!(authors.registers[3], 4);
        key[9] = 0x80;
        authors.add(PublicKey(key));
        assert_eq!(authors.registers[3], 4);
        key[9..16].fill(0);
        authors.add(PublicKey(key));
        assert_eq!(authors.registers[3], 57);
        assert_eq!(authors.to_string().len(), 512);
        assert!(authors.to_string().starts_with("0000003900"));
    }

    #[test]
    fn store_c02_the_estimate_is_near_the_number_of_authors() {
        for count in [10_u32, 300, 3000] {
            let mut authors = of(r##"{"#t":["nostr"]}"##).unwrap();
            for seed in 0..count {
                authors.add(Keys::from_seed(seed.into()).public());
                authors.add(Keys::from_seed(seed.into()).public());
            }
            let error = estimate(&authors) / f64::from(count) - 1.0;
            assert!(error.abs() < 0.15, "{count}: {error}");
        }
    }
}
