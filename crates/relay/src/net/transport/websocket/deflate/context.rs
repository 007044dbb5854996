//! Finds what a message repeats: of itself, and of the messages that its client got before.

use std::{collections::VecDeque, ops::Range};

use super::block::{self, REPEAT_MAX, Token};

/// The largest window that a client can have.
pub(super) const WINDOW_MAX: usize = 1 << 15;

/// The shortest repeat that is looked for. A shorter one would cost as much as its hexadecimal digits.
const REPEAT_MIN: usize = 5;

const SLOTS: usize = 1 << 13;

/// The literals from which a message is worth a table of its own.
const LONG: usize = 2048;

/// The text between the fields of an event's canonical JSON.
const BEFORE_ID: &[u8] = b"{\"id\":\"";
const BEFORE_AUTHOR: &[u8] = b"\",\"pubkey\":\"";
const BEFORE_TIME: &[u8] = b"\",\"created_at\":";
const BEFORE_SIGNATURE: &[u8] = b"\",\"sig\":\"";

/// The compression settings for one message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Manner {
    /// The longest distance that the client can look back.
    pub(super) window: usize,
    /// Take more time for fewer bytes.
    pub(super) is_thorough: bool,
    /// The client may get what others must not read. Then no text that an author can choose is compared with another event, because
    /// the size would tell a stranger whether it had guessed right.
    pub(super) is_private: bool,
}

/// The end of what one client has inflated.
pub(super) struct Context {
    history: Vec<u8>,
    /// The number of bytes before `history`, modulo 2^32. Places count from there, so what is forgotten needs no clearing.
    forgotten: u32,
    /// For each hash of [`REPEAT_MIN`] bytes, the last two places that had it.
    places: Box<[[u32; 2]; SLOTS]>,
    /// The fixed parts of the private events in `history`, each with its place and its length.
    parts: VecDeque<(u32, usize)>,
    tokens: Vec<Token>,
    /// The end of the last token in `history`.
    parsed: usize,
}

impl Context {
    pub(super) fn new() -> Self {
        Self {
            history: Vec::new(),
            forgotten: 0,
            places: vec![[0; 2]; SLOTS].try_into().expect("the length is right"),
            parts: VecDeque::new(),
            tokens: Vec::new(),
            parsed: 0,
        }
    }

    /// Forgets all messages.
    pub(super) fn clear(&mut self) {
        self.keep_last(0);
    }

    /// Appends a deflated message. If it is an event, the parts are its head, its JSON and its tail.
    pub(super) fn deflate(&mut self, parts: [&[u8]; 3], manner: Manner, out: &mut Vec<u8>) {
        let start = self.history.len();
        for part in parts {
            self.history.extend_from_slice(part);
        }
        let end = self.history.len();
        self.parsed = start;
        match Layout::of(parts[1], start + parts[0].len()) {
            Some(event) if manner.is_private => {
                let (key, time) = (event.author + BEFORE_AUTHOR.len(), event.time + BEFORE_TIME.len());
                self.repeat_whole(start..event.id, manner);
                // A stranger cannot choose the author's key either.
                if !self.repeat_whole(event.author..time, manner) {
                    self.repeat_whole(event.author..key, manner);
                    self.repeat_whole(event.time..time, manner);
                }
                self.find_repeats(time..event.signature, time, manner);
                self.repeat_whole(event.signature..event.signature + BEFORE_SIGNATURE.len(), manner);
            }
            Some(event) => self.find_repeats(start..event.signature + BEFORE_SIGNATURE.len(), 0, manner),
            None => self.find_repeats(start..end, start, manner),
        }
        self.push(end, 0, 0);
        let own_table_from = if manner.is_thorough { 0 } else { LONG };
        block::write(&self.history[start..], &self.tokens, own_table_from, out);
        self.tokens.clear();
        if end > 2 * WINDOW_MAX {
            self.keep_last(WINDOW_MAX);
            self.history.shrink_to(3 * WINDOW_MAX);
            self.tokens.shrink_to(1024);
        }
    }

    fn keep_last(&mut self, bytes: usize) {
        let dropped = self.history.len() - bytes;
        self.forgotten = self.place(dropped);
        self.history.drain(..dropped);
        let (forgotten, kept) = (self.forgotten, self.history.len());
        self.parts
            .retain(|(place, _)| (place.wrapping_sub(forgotten) as usize) < kept);
    }

    #[expect(clippy::cast_possible_truncation, reason = "places wrap around")]
    fn place(&self, index: usize) -> u32 {
        self.forgotten.wrapping_add(index as u32)
    }

    fn push(&mut self, at: usize, length: usize, distance: usize) {
        self.tokens.push(Token {
            literals: at - self.parsed,
            length,
            distance,
        });
        self.parsed = at + length;
    }

    /// Repeats a fixed part of an event, if an earlier event has the same one.
    fn repeat_whole(&mut self, part: Range<usize>, manner: Manner) -> bool {
        let (here, text) = (self.place(part.start), &self.history[part.clone()]);
        let distances = self
            .parts
            .iter()
            .rev()
            .filter(|(_, length)| *length == text.len());
        let found = distances
            .map(|(place, _)| here.wrapping_sub(*place) as usize)
            .take_while(|distance| *distance <= manner.window)
            .find(|distance| self.history[part.start - distance..].starts_with(text))
            .filter(|_| text.len() <= REPEAT_MAX);
        self.parts.push_back((here, part.len()));
        if let Some(distance) = found {
            self.push(part.start, part.len(), distance);
        }
        found.is_some()
    }

    /// Finds the repeats in a range. What they repeat begins at `earliest` or later.
    fn find_repeats(&mut self, range: Range<usize>, earliest: usize, manner: Manner) {
        let (history, mut at) = (std::mem::take(&mut self.history), range.start);
        let text = &history[..range.end];
        while let Some(before) = self.note(text, at) {
            let (here, reach) = (self.place(at), manner.window.min(at - earliest));
            let (mut length, mut distance) = (0, 0);
            for place in before {
                let back = here.wrapping_sub(place) as usize;
                if (1..=reach).contains(&back) {
                    let common = common_length(&text[at - back..], &text[at..]);
                    if common > length {
                        (length, distance) = (common, back);
                    }
                }
            }
            if length < REPEAT_MIN {
                at = next_start(text, at, manner.is_thorough);
                continue;
            }
            while at > self.parsed.max(range.start)
                && at > earliest + distance
                && length < REPEAT_MAX
                && text[at - 1] == text[at - 1 - distance]
            {
                (at, length) = (at - 1, length + 1);
            }
            self.push(at, length, distance);
            // Later repeats can begin inside this one.
            at = next_start(text, at, false);
            while at < self.parsed && self.note(text, at).is_some() {
                at = next_start(text, at, false);
            }
            at = self.parsed;
        }
        self.history = history;
    }

    /// Notes a place, and returns the last two with the same hash. `None` near the end of the text.
    fn note(&mut self, text: &[u8], at: usize) -> Option<[u32; 2]> {
        let slot = slot_of(*text.get(at..)?.first_chunk()?);
        let before = self.places[slot];
        self.places[slot] = [self.place(at), before[0]];
        Some(before)
    }
}

/// The places of an event's fixed parts.
struct Layout {
    /// The start of the id's digits.
    id: usize,
    /// The starts of [`BEFORE_AUTHOR`], [`BEFORE_TIME`] and [`BEFORE_SIGNATURE`].
    author: usize,
    time: usize,
    signature: usize,
}

impl Layout {
    /// `None` unless the JSON is that of an event. It begins at `start`.
    fn of(json: &[u8], start: usize) -> Option<Self> {
        let author = BEFORE_ID.len() + 64;
        let time = author + BEFORE_AUTHOR.len() + 64;
        let signature = json
            .len()
            .checked_sub(BEFORE_SIGNATURE.len() + 128 + "\"}".len())?;
        let parts = [
            (0, BEFORE_ID),
            (author, BEFORE_AUTHOR),
            (time, BEFORE_TIME),
            (signature, BEFORE_SIGNATURE),
        ];
        let is_event = signature >= time + BEFORE_TIME.len()
            && parts.iter().all(|(at, part)| json[*at..].starts_with(part));
        is_event.then_some(Self {
            id: start + BEFORE_ID.len(),
            author: start + author,
            time: start + time,
            signature: start + signature,
        })
    }
}

fn slot_of(bytes: [u8; 8]) -> usize {
    let hash = (u64::from_le_bytes(bytes) << (64 - 8 * REPEAT_MIN)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (hash >> 48) as usize / ((1 << 16) / SLOTS)
}

/// The next place at which a repeat is looked for: the start of a word, or in a thorough search any that is not between hexadecimal
/// digits.
fn next_start(text: &[u8], at: usize, is_thorough: bool) -> usize {
    let mut next = at + 1;
    if is_thorough {
        while next < text.len() && text[next - 1].is_ascii_hexdigit() && text[next].is_ascii_hexdigit() {
            next += 1;
        }
    } else {
        while next <= text.len() && IN_WORD[usize::from(text[next - 1])] {
            next += 1;
        }
    }
    next
}

/// The bytes after which no word begins: letters, digits, and the first of a longer character.
const IN_WORD: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0_u8);
    while byte < u8::MAX {
        table[byte as usize] = byte.is_ascii_alphanumeric() || byte >= 0xC0;
        byte += 1;
    }
    table
};

/// The number of bytes with which both begin, up to the longest repeat. `later` is the shorter.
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
