//! The Bloom filter of a part's tags, which lets a search skip most segments that lack its tag. This is part of the
//! file format.

/// The bits of a Bloom filter for each tag. With `PROBES`, one absent tag in 50 passes.
const FILTER_BITS_PER_TAG: usize = 10;
/// The number of bits that a tag sets, all in one word.
const PROBES: u32 = 5;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct BloomFilter {
    /// Without any, every tag passes.
    words: Box<[u64]>,
    /// The number of words in the file. It is more than in memory if the filter was folded.
    stored_words: usize,
}

impl BloomFilter {
    pub(super) fn decode(stored: &[u8]) -> Self {
        let (words, _) = stored.as_chunks();
        Self {
            words: words.iter().copied().map(u64::from_be_bytes).collect(),
            stored_words: words.len(),
        }
    }

    /// Halves the memory of a filter that was just read, by joining neighbouring words. One absent tag in eight then
    /// passes.
    pub(super) fn fold(&mut self) {
        let pairs = self.words.chunks(2);
        self.words = pairs.map(|pair| pair[0] | pair[pair.len() - 1]).collect();
    }

    /// Returns `false` only if the part has no row of the tag.
    pub(super) fn may_have(&self, tag: i64) -> bool {
        let (word, bits) = probe(tag, self.stored_words);
        let is_folded = self.words.len() < self.stored_words;
        let word = if is_folded { word / 2 } else { word };
        self.words.get(word).is_none_or(|word| word & bits == bits)
    }

    /// The size in memory.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.words)
    }
}

/// Builds the stored form of a Bloom filter.
pub(super) fn encode(tags: &[i64]) -> Vec<u8> {
    let mut words = vec![0_u64; (tags.len() * FILTER_BITS_PER_TAG).div_ceil(64)];
    for &tag in tags {
        let (word, bits) = probe(tag, words.len());
        words[word] |= bits;
    }
    words.into_iter().flat_map(u64::to_be_bytes).collect()
}

/// The word of a filter that a tag belongs to, and its bits there.
fn probe(tag: i64, words: usize) -> (usize, u64) {
    // The tags of a shard share their first bits, so the bits must be mixed. The factor is 2^64 over the golden ratio.
    let mixed = tag.cast_unsigned().wrapping_mul(0x9E37_79B9_7F4A_7C15);
    // The high bits of `mixed` choose the word, and each group of six low bits chooses a bit in it.
    let word = usize::try_from((u128::from(mixed) * words as u128) >> 64).expect("it is below `words`");
    (
        word,
        (0..PROBES).fold(0, |bits, probe| bits | 1 << (mixed >> (6 * probe) & 63)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rel_03_the_bits_of_a_filter_are_fixed() {
        assert_eq!(
            probe(1, 100),
            (61, 1 << 21 | 1 << 48 | 1 << 39 | 1 << 18 | 1 << 63)
        );
    }

    #[test]
    fn a_filter_passes_its_tags_and_few_others() {
        let mut random = esker_testing::random::Random::new(1);
        let mut tags =
            |count| -> Vec<i64> { (0..count).map(|_| (random.bits() >> 7).cast_signed()).collect() };
        let own = tags(5_010);
        let others = tags(10_000);
        let mut filter = BloomFilter::decode(&encode(&own));
        assert!(own.iter().all(|tag| filter.may_have(*tag)));
        let passed = others.iter().filter(|tag| filter.may_have(**tag)).count();
        assert!(passed < 300, "{passed}");
        filter.fold();
        assert_eq!((filter.stored_words, filter.words.len()), (783, 392));
        assert!(own.iter().all(|tag| filter.may_have(*tag)));
        let passed = others.iter().filter(|tag| filter.may_have(**tag)).count();
        assert!(passed < 1_500, "{passed}");
    }
}
