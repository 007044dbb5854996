//! Converts the total of a sum to and from text. Totals are `numeric` on the server, and travel as decimal digits.

use esker_nostr::negentropy::Sum;

/// Sums are kept modulo 2²⁵⁶.
pub(super) const MODULUS: &str =
    "115792089237316195423570985008687907853269984665640564039457584007913129639936";

/// The number of decimal digits that always fit into 64 bits.
const DIGITS: usize = 19;
const BASE: u128 = 10_u128.pow(19);

/// The sum of the ids as a decimal number.
pub(super) fn to_decimal(sum: &Sum) -> String {
    let total = sum.total();
    let mut limbs: Vec<u64> = total
        .as_chunks()
        .0
        .iter()
        .map(|limb| u64::from_le_bytes(*limb))
        .collect();

    // Each long division by `BASE` yields one group of digits, the least significant first.
    let mut groups = Vec::new();
    while limbs.iter().any(|limb| *limb > 0) {
        let mut remainder = 0;
        for limb in limbs.iter_mut().rev() {
            let part = remainder << 64 | u128::from(*limb);
            *limb = low_half(part / BASE);
            remainder = part % BASE;
        }
        groups.push(remainder);
    }

    // A total of zero has no groups, and the leading zero keeps its text a valid number.
    let groups = groups.iter().rev().map(|group| format!("{group:0DIGITS$}"));
    format!("0{}", groups.collect::<String>())
}

/// Builds a sum from its count and its total, as [`to_decimal`] or the server writes it.
pub(super) fn parse_sum(count: i64, decimal: &str) -> Sum {
    // The total is four 64-bit limbs, the least significant first. Each group of digits multiplies it by `BASE`, and is
    // then added. `digit & 0xf` is the value of an ASCII digit. The last carry is dropped, which is the modulus.
    let mut limbs = [0_u64; 4];
    for group in decimal.as_bytes().rchunks(DIGITS).rev() {
        let mut carry = group
            .iter()
            .fold(0, |value, digit| value * 10 + u128::from(digit & 0xf));
        for limb in &mut limbs {
            let part = u128::from(*limb) * BASE + carry;
            *limb = low_half(part);
            carry = part >> 64;
        }
    }

    let mut total = [0; 32];
    for (bytes, limb) in total.as_chunks_mut().0.iter_mut().zip(limbs) {
        *bytes = limb.to_le_bytes();
    }
    Sum::from_parts(count.cast_unsigned(), &total)
}

#[expect(clippy::cast_possible_truncation, reason = "the other half is the carry")]
fn low_half(part: u128) -> u64 {
    part as u64
}

#[cfg(test)]
mod tests {
    use esker_nostr::negentropy::Sum;

    use super::{MODULUS, parse_sum, to_decimal};

    #[test]
    fn store_n02_sums_are_the_same_as_decimal_numbers() {
        let mut mixed = [0; 32];
        for (byte, value) in mixed.iter_mut().zip(3_u8..) {
            *byte = value.wrapping_mul(37);
        }
        for total in [[0; 32], [0xff; 32], [1; 32], mixed] {
            let original = Sum::from_parts(5, &total);
            assert_eq!(parse_sum(5, &to_decimal(&original)), original);
        }
        let mut one = [0; 32];
        one[0] = 1;
        assert_eq!(to_decimal(&Sum::from_parts(1, &one)).trim_start_matches('0'), "1");
        // It is one more than the largest sum.
        assert_eq!(parse_sum(0, MODULUS), Sum::default());
    }
}
