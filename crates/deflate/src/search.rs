//! Finds the repeats in a message (LZ77): text that occurs earlier in it, or in its client's earlier messages.
//!
//! A hash table remembers the last two positions of each sequence of five bytes. A *probe* looks up one place of the
//! message in that table, and enters it. To save time, a fast search probes only at the beginnings of words, and a
//! thorough one anywhere outside hexadecimal digits.
//!
//! The result is a list of tokens, each some literal bytes and then a repeat, which `block.rs` encodes.
//!
//! An *index* is an offset into the caller's history of messages. A *position* counts all bytes since the search was
//! created, modulo 2^32, and so stays valid when old history is dropped.

use std::{hint::select_unpredictable, ops::Range};

use crate::{
    CompressionOptions,
    block::{REPEAT_MAX, Token},
};

/// The shortest repeat that is looked for. Encoding a shorter one would cost as much as writing that many hexadecimal
/// digits as literals.
const REPEAT_MIN: usize = 5;

const HASH_SLOTS: usize = 1 << 13;

/// The search lists the places to probe for this many bytes at a time, so that each offset fits into a `u8`.
const STRETCH: usize = 256;

/// The hash table over one connection's history, and the tokens of its current message.
pub(crate) struct RepeatSearch {
    /// The position of the index 0. Stale entries of the hash table point before it, and need no clearing.
    history_start: u32,
    /// For each hash of [`REPEAT_MIN`] bytes, the last two positions that had it, the later one first.
    positions: Box<[[u32; 2]; HASH_SLOTS]>,
    pub(crate) tokens: Vec<Token>,
    /// The index at which the last token ends.
    tokenized_up_to: usize,
}

/// Where the earlier copy of a repeat may be.
#[derive(Clone, Copy)]
pub(crate) enum CopySource {
    AllHistory,
    /// Inside the range that is searched.
    SameRange,
}

/// Text that has a copy `distance` bytes earlier.
#[derive(Clone, Copy)]
pub(crate) struct Repeat {
    pub(crate) length: usize,
    pub(crate) distance: usize,
}

impl Repeat {
    pub(crate) const NONE: Self = Self {
        length: 0,
        distance: 0,
    };
}

/// The lowest indexes at which a repeat and its earlier copy may begin.
#[derive(Clone, Copy)]
struct SearchBounds {
    repeat_floor: usize,
    copy_floor: usize,
}

impl Default for RepeatSearch {
    fn default() -> Self {
        Self {
            history_start: 0,
            positions: vec![[0; 2]; HASH_SLOTS].try_into().expect("the length is right"),
            tokens: Vec::new(),
            tokenized_up_to: 0,
        }
    }
}

impl RepeatSearch {
    /// Makes the next token begin at the index `start`.
    pub(crate) fn begin_message(&mut self, start: usize) {
        self.tokenized_up_to = start;
    }

    /// Follows the caller, which drops the history before `index`.
    pub(crate) fn forget_before(&mut self, index: usize) {
        self.history_start = self.position(index);
    }

    #[expect(clippy::cast_possible_truncation, reason = "positions wrap around")]
    pub(crate) fn position(&self, index: usize) -> u32 {
        self.history_start.wrapping_add(index as u32)
    }

    /// Adds a token with the literals up to `at`, and a repeat there.
    pub(crate) fn push_token(&mut self, at: usize, Repeat { length, distance }: Repeat) {
        self.tokens.push(Token {
            literals: at - self.tokenized_up_to,
            length,
            distance,
        });
        self.tokenized_up_to = at + length;
    }

    /// Adds tokens for the repeats in a range of indexes.
    pub(crate) fn find_repeats(
        &mut self,
        history: &[u8],
        range: Range<usize>,
        source: CopySource,
        options: CompressionOptions,
    ) {
        let text = &history[..range.end];
        // A probe reads eight bytes.
        let end = range.end.saturating_sub(7);

        let bounds = SearchBounds {
            repeat_floor: range.start,
            copy_floor: match source {
                CopySource::AllHistory => 0,
                CopySource::SameRange => range.start,
            },
        };
        let mut starts = [0; STRETCH];
        for first in (range.start..end).step_by(STRETCH) {
            // Each pair of neighbouring bytes decides whether to probe at its second byte.
            let stretch = &text[first..=end.min(first + STRETCH)];
            let count = if options.is_thorough {
                list_matching_pairs(stretch, &mut starts, |one, next| !(IS_HEX[one] & IS_HEX[next]))
            } else {
                list_matching_pairs(stretch, &mut starts, |one, _| ENDS_WORD[one])
            };
            for at in starts[..count]
                .iter()
                .map(|start| first + 1 + usize::from(*start))
            {
                if at < end {
                    self.probe(text, at, bounds, options.window);
                }
            }
        }
    }

    /// Enters the index `at` into the hash table, and adds a token if it is inside a repeat.
    #[inline]
    fn probe(&mut self, text: &[u8], mut at: usize, bounds: SearchBounds, window: usize) {
        let SearchBounds {
            repeat_floor,
            copy_floor,
        } = bounds;
        let here = self.position(at);
        let word = word_at(text, at);
        let slot = &mut self.positions[slot_of(word)];
        let before = *slot;
        *slot = [here, before[0]];
        // An earlier repeat covers this place already.
        if at < self.tokenized_up_to {
            return;
        }

        // Compare eight bytes with both candidates. This avoids branches, whose mispredictions would take most of the
        // time.
        let reach = window.min(at - copy_floor);
        // A candidate that is out of reach matches 0 bytes.
        let [near, far] = before.map(|position| {
            let back = here.wrapping_sub(position) as usize;
            let back = select_unpredictable(back <= reach, back, 0);
            let common = (word ^ word_at(text, at - back)).trailing_zeros() as usize / 8;
            Repeat {
                length: select_unpredictable(back > 0, common, 0),
                distance: back,
            }
        });
        let Repeat {
            mut length,
            mut distance,
        } = select_unpredictable(far.length > near.length, far, near);

        if length < REPEAT_MIN {
            return;
        }

        // If all eight bytes match, the repeat may be longer. Measure each such candidate, and take the longest.
        if length == 8 {
            length = 0;
            for Repeat { distance: back, .. } in [near, far].into_iter().filter(|repeat| repeat.length == 8) {
                let common = common_length(&text[at - back..], &text[at..]);
                (length, distance) =
                    select_unpredictable(common > length, (common, back), (length, distance));
            }
        }

        // Extend the repeat backwards, but not into the previous token, and within the bounds.
        let least = self.tokenized_up_to.max(repeat_floor).max(copy_floor + distance);
        while at > least && length < REPEAT_MAX && text[at - 1] == text[at - 1 - distance] {
            at -= 1;
            length += 1;
        }
        self.push_token(at, Repeat { length, distance });
    }
}

/// The eight bytes at `at` as a little-endian number, or 0 if fewer are left.
fn word_at(text: &[u8], at: usize) -> u64 {
    text[at..]
        .first_chunk()
        .map_or(0, |word| u64::from_le_bytes(*word))
}

/// The slot of the hash table for the first `REPEAT_MIN` bytes of a word. The shift drops the other bytes, and the top
/// bits of the product are the hash (Fibonacci hashing).
fn slot_of(word: u64) -> usize {
    let hash = (word << (64 - 8 * REPEAT_MIN)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    // Scale the top 16 bits down to the range `0..HASH_SLOTS`.
    (hash >> 48) as usize / ((1 << 16) / HASH_SLOTS)
}

/// Writes to `found` the offset of each pair of neighbouring bytes that passes `test`, and returns their number. To
/// avoid a branch, it writes every offset, but advances only after a match.
#[expect(clippy::cast_possible_truncation, reason = "a stretch has 256 pairs")]
fn list_matching_pairs(
    stretch: &[u8],
    found: &mut [u8; STRETCH],
    test: impl Fn(usize, usize) -> bool,
) -> usize {
    let mut count = 0;
    for (index, (&one, &next)) in stretch.iter().zip(&stretch[1..]).enumerate() {
        // `count` is always below `STRETCH` at this point. The remainder only spares the bounds check.
        found[count % STRETCH] = index as u8;
        count += usize::from(test(one.into(), next.into()));
    }
    count
}

/// The bytes after which a fast search probes: all but ASCII letters, digits, and the lead bytes of multi-byte UTF-8
/// characters (`0xC0` and above).
const ENDS_WORD: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    while byte < 0xC0 {
        table[byte as usize] = !byte.is_ascii_alphanumeric();
        byte += 1;
    }
    table
};

const IS_HEX: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    while byte < 0x80 {
        table[byte as usize] = byte.is_ascii_hexdigit();
        byte += 1;
    }
    table
};

/// The length of the common prefix of two slices, at most `REPEAT_MAX`. `later` must be the shorter slice.
fn common_length(earlier: &[u8], later: &[u8]) -> usize {
    let later = &later[..later.len().min(REPEAT_MAX)];
    let (words, rest) = later.as_chunks::<8>();
    for (index, (one, other)) in earlier.as_chunks::<8>().0.iter().zip(words).enumerate() {
        let difference = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        if difference != 0 {
            return index * 8 + difference.trailing_zeros() as usize / 8;
        }
    }
    let whole = words.len() * 8;
    whole
        + earlier[whole..]
            .iter()
            .zip(rest)
            .take_while(|(one, other)| one == other)
            .count()
}
