//! Finds the repeats in a message (LZ77): text that occurs earlier in it, or in its client's earlier messages.
//!
//! A hash table remembers the last two positions of each sequence of five bytes. A *probe* looks up one place of the
//! message in that table, and enters it. To save time, a fast search probes only at the beginnings of words, and a
//! thorough one anywhere outside hexadecimal digits.
//!
//! The result is a list of tokens, each some literal bytes and then a repeat, which `block.rs` encodes.
//!
//! A *private* message is one that strangers must not read. If it were compressed against text that a stranger has
//! written, its size would reveal whether the two match, as in the CRIME attack. So it takes from earlier messages only
//! the *fixed parts* of an event, which no stranger can choose: the start of the message, the field names and the
//! author's key.
//!
//! An *index* is an offset into `Context::history`. A *position* counts all bytes since the context was created, modulo
//! 2^32, and so stays valid when old history is dropped.

use std::{collections::VecDeque, hint::select_unpredictable, ops::Range};

use crate::block::{self, REPEAT_MAX, Token};

/// The largest window that a client can have.
pub const WINDOW_MAX: usize = 1 << 15;

/// The shortest repeat that is looked for. Encoding a shorter one would cost as much as writing that many hexadecimal
/// digits as literals.
const REPEAT_MIN: usize = 5;

const HASH_SLOTS: usize = 1 << 13;

/// The search lists the places to probe for this many bytes at a time, so that each offset fits into a `u8`.
const STRETCH: usize = 256;

/// The number of literals from which a message is worth a Huffman table of its own, instead of a prepared one.
const OWN_TABLE_FROM: usize = 2048;

/// The text between the fields of an event's canonical JSON.
const BEFORE_ID: &[u8] = b"{\"id\":\"";
const BEFORE_AUTHOR: &[u8] = b"\",\"pubkey\":\"";
const BEFORE_TIME: &[u8] = b"\",\"created_at\":";
const BEFORE_SIGNATURE: &[u8] = b"\",\"sig\":\"";

/// The compression settings for one message.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct CompressionOptions {
    /// The longest distance that the client can look back.
    pub window: usize,
    /// Take more time for fewer bytes.
    pub is_thorough: bool,
    /// True if the client may get events that others must not read. Text that an author can choose is then not compared
    /// with another event, because the size would tell a stranger whether a guess was right.
    pub is_private: bool,
}

impl CompressionOptions {
    /// Fast compression of public text, for a client with this window.
    pub fn new(window: usize) -> Self {
        Self {
            window,
            is_thorough: false,
            is_private: false,
        }
    }
}

/// The compression state of one connection: the end of what its client has inflated.
pub struct Context {
    /// The latest uncompressed messages, one after the other. The current message is at the end.
    history: Vec<u8>,
    /// Stale entries of the hash table point before this position, and need no clearing.
    history_start: u32,
    /// For each hash of [`REPEAT_MIN`] bytes, the last two positions that had it.
    positions: Box<[[u32; 2]; HASH_SLOTS]>,
    /// The fixed parts of the private events in `history`.
    fixed_parts: VecDeque<FixedPart>,
    tokens: Vec<Token>,
    tokenized_up_to: usize,
}

struct FixedPart {
    position: u32,
    length: usize,
}

/// Text that has a copy `distance` bytes earlier.
#[derive(Clone, Copy)]
struct Repeat {
    length: usize,
    distance: usize,
}

impl Repeat {
    const NONE: Self = Self {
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

impl Default for Context {
    fn default() -> Self {
        Self {
            history: Vec::new(),
            history_start: 0,
            positions: vec![[0; 2]; HASH_SLOTS].try_into().expect("the length is right"),
            fixed_parts: VecDeque::new(),
            tokens: Vec::new(),
            tokenized_up_to: 0,
        }
    }
}

impl Context {
    /// Forgets all messages.
    pub fn clear(&mut self) {
        self.keep_last(0);
    }

    /// Appends a compressed message to `out`. The message is the concatenation of `pieces`. For an event, these are
    /// the head, such as `["EVENT","sub",`, the event's JSON, and the closing bracket.
    pub fn deflate(&mut self, pieces: [&[u8]; 3], options: CompressionOptions, out: &mut Vec<u8>) {
        let start = self.history.len();
        for piece in pieces {
            self.history.extend_from_slice(piece);
        }
        let end = self.history.len();
        self.tokenized_up_to = start;

        let [head, json, _] = pieces;
        match EventLayout::of(json, start + head.len()) {
            // A private event takes only its fixed parts from earlier messages.
            Some(event) if options.is_private => {
                let pubkey_value = event.author + BEFORE_AUTHOR.len();
                let time_value = event.time + BEFORE_TIME.len();
                self.repeat_fixed_part(start..event.id, options);
                // Try the author's key together with the field names around it, and otherwise those two names alone.
                if !self.repeat_fixed_part(event.author..time_value, options) {
                    self.repeat_fixed_part(event.author..pubkey_value, options);
                    self.repeat_fixed_part(event.time..time_value, options);
                }
                // The time, tags and content are compared only with themselves.
                self.find_repeats(time_value..event.signature, time_value, options);
                self.repeat_fixed_part(event.signature..event.signature + BEFORE_SIGNATURE.len(), options);
            }
            // A public event may repeat all of the history. Its signature is random, so it is not searched.
            Some(event) => self.find_repeats(start..event.signature + BEFORE_SIGNATURE.len(), 0, options),
            // Any other message is compared only with itself.
            None => self.find_repeats(start..end, start, options),
        }
        // The last token has the remaining literals, and no repeat.
        self.push_token(end, Repeat::NONE);

        let own_table_from = if options.is_thorough { 0 } else { OWN_TABLE_FROM };
        block::write(&self.history[start..], &self.tokens, own_table_from, out);
        self.tokens.clear();

        // Trim the history only at twice the window, so that it is rarely moved. Also free what a large message has
        // allocated.
        if end > 2 * WINDOW_MAX {
            self.keep_last(WINDOW_MAX);
            self.history.shrink_to(3 * WINDOW_MAX);
            self.tokens.shrink_to(1024);
        }
    }

    /// Forgets all but the last bytes of the history.
    fn keep_last(&mut self, bytes: usize) {
        let dropped = self.history.len() - bytes;
        self.history_start = self.position(dropped);
        self.history.drain(..dropped);

        // A dropped position is before `history_start`, so its difference wraps around to a large
        // number.
        let history_start = self.history_start;
        let kept = self.history.len();
        self.fixed_parts
            .retain(|part| (part.position.wrapping_sub(history_start) as usize) < kept);
    }

    #[expect(clippy::cast_possible_truncation, reason = "positions wrap around")]
    fn position(&self, index: usize) -> u32 {
        self.history_start.wrapping_add(index as u32)
    }

    /// Adds a token with the literals up to `at`, and a repeat there.
    fn push_token(&mut self, at: usize, Repeat { length, distance }: Repeat) {
        self.tokens.push(Token {
            literals: at - self.tokenized_up_to,
            length,
            distance,
        });
        self.tokenized_up_to = at + length;
    }

    /// Adds a token for a fixed part if an earlier private event within the window has the same one, and returns
    /// whether it did. In both cases it remembers the part for later events.
    fn repeat_fixed_part(&mut self, part: Range<usize>, options: CompressionOptions) -> bool {
        let here = self.position(part.start);
        let text = &self.history[part.clone()];
        let distances = self
            .fixed_parts
            .iter()
            .rev()
            .filter(|earlier| earlier.length == text.len());
        let found = distances
            .map(|earlier| here.wrapping_sub(earlier.position) as usize)
            .take_while(|distance| *distance <= options.window)
            .find(|distance| self.history[part.start - distance..].starts_with(text))
            .filter(|_| text.len() <= REPEAT_MAX);

        self.fixed_parts.push_back(FixedPart {
            position: here,
            length: part.len(),
        });
        if let Some(distance) = found {
            self.push_token(
                part.start,
                Repeat {
                    length: part.len(),
                    distance,
                },
            );
        }
        found.is_some()
    }

    /// Adds tokens for the repeats in a range of indexes. Their earlier copies begin at
    /// `copy_floor` or later.
    fn find_repeats(&mut self, range: Range<usize>, copy_floor: usize, options: CompressionOptions) {
        // Move the history out, so that `probe` can borrow `self` mutably while it reads the text.
        let history = std::mem::take(&mut self.history);
        let text = &history[..range.end];
        // A probe reads eight bytes.
        let end = range.end.saturating_sub(7);

        let bounds = SearchBounds {
            repeat_floor: range.start,
            copy_floor,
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
        self.history = history;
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

/// The indexes of an event's fixed parts in the history.
struct EventLayout {
    /// The start of the id's digits.
    id: usize,
    /// The starts of [`BEFORE_AUTHOR`], [`BEFORE_TIME`] and [`BEFORE_SIGNATURE`].
    author: usize,
    time: usize,
    signature: usize,
}

impl EventLayout {
    /// Returns `None` unless `json` is the canonical JSON of an event. `start` is its index in the history.
    fn of(json: &[u8], start: usize) -> Option<Self> {
        // The id and the key have 64 hexadecimal digits. The signature has 128, and is the last field.
        let author = BEFORE_ID.len() + 64;
        let time = author + BEFORE_AUTHOR.len() + 64;
        let signature = json
            .len()
            .checked_sub(BEFORE_SIGNATURE.len() + 128 + "\"}".len())?;
        let markers = [
            (0, BEFORE_ID),
            (author, BEFORE_AUTHOR),
            (time, BEFORE_TIME),
            (signature, BEFORE_SIGNATURE),
        ];
        let is_event = signature >= time + BEFORE_TIME.len()
            && markers.iter().all(|(at, text)| json[*at..].starts_with(text));
        is_event.then_some(Self {
            id: start + BEFORE_ID.len(),
            author: start + author,
            time: start + time,
            signature: start + signature,
        })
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
