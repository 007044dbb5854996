//! Pseudorandom numbers that depend only on the seed.

/// A generator (`SplitMix64`).
#[derive(Debug, Clone)]
pub(crate) struct Random(u64);

impl Random {
    /// The generator for a seed and a position. Neighbouring positions give unrelated numbers.
    pub(crate) fn at(seed: u64, position: u64) -> Self {
        // Multiplying by a large odd constant spreads neighbouring positions over all 64 bits.
        let mut random = Self(seed ^ position.wrapping_mul(0xD129_0B26_69AE_7C4D));
        random.0 = random.next();
        random
    }

    /// The next number.
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// A number below `bound`, which must not be 0.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        // The high half of this product scales the number to `0..bound` without a division.
        let wide = u128::from(self.next()) * bound as u128;
        usize::try_from(wide >> 64).expect("less than `bound`")
    }

    /// Returns `true` with this probability.
    pub(crate) fn percent(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    /// A number in `from..to`.
    pub(crate) fn range(&mut self, from: usize, to: usize) -> usize {
        from + self.below(to - from)
    }

    /// A rank below `bound`. Rank r has a probability of about 1/(r+1), like real authors and hashtags (Zipf's law).
    pub(crate) fn zipf(&mut self, bound: usize) -> usize {
        // Octave k has the 2^k ranks from 2^k - 1. Choosing an octave uniformly, and then a rank in it, approximates
        // the law with integers. Floating point could differ between machines.
        let octaves = usize::try_from(bound.ilog2()).expect("a small number") + 1;
        let octave = self.below(octaves);
        let from = (1 << octave) - 1;
        let to = ((2 << octave) - 1).min(bound);
        self.range(from, to.max(from + 1)).min(bound - 1)
    }
}
