//! Compresses the messages of one connection, and decides which earlier text each part of a message may repeat.
//!
//! The *history* is the latest messages, which the client has inflated too. `search.rs` finds repeats in it, and
//! `block.rs` encodes the result. An *index* is an offset into the history.
//!
//! A *private* message is one that strangers must not read. If it were compressed against text that a stranger has
//! written, its size would reveal whether the two match, as in the CRIME attack. So it takes from earlier messages only
//! the *fixed parts* of an event, which no stranger can choose: the start of the message, the field names and the
//! author's key.

use std::{collections::VecDeque, ops::Range};

use crate::{
    block::{self, REPEAT_MAX},
    search::{CopySource, Repeat, RepeatSearch},
};

/// The largest window that a client can have.
pub const WINDOW_MAX: usize = 1 << 15;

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
#[derive(Default)]
pub struct Context {
    /// The latest uncompressed messages, one after the other. The current message is at the end.
    history: Vec<u8>,
    /// The fixed parts of the private events in `history`.
    fixed_parts: VecDeque<FixedPart>,
    search: RepeatSearch,
}

struct FixedPart {
    /// Its [position](RepeatSearch::position) in the history.
    position: u32,
    length: usize,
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
        self.search.begin_message(start);

        let [head, json, _] = pieces;
        match EventLayout::of(json, start + head.len()) {
            Some(event) if options.is_private => self.tokenize_private_event(start, &event, options),
            // A public event may repeat all of the history. Its signature is random, so it is not searched.
            Some(event) => {
                let searched = start..event.signature + BEFORE_SIGNATURE.len();
                self.search
                    .find_repeats(&self.history, searched, CopySource::AllHistory, options);
            }
            // Any other message is compared only with itself.
            None => self
                .search
                .find_repeats(&self.history, start..end, CopySource::SameRange, options),
        }
        // The last token has the remaining literals, and no repeat.
        self.search.push_token(end, Repeat::NONE);

        let own_table_from = if options.is_thorough { 0 } else { OWN_TABLE_FROM };
        block::write(&self.history[start..], &self.search.tokens, own_table_from, out);
        self.search.tokens.clear();

        // Trim the history only at twice the window, so that it is rarely moved. Also free what a large message has
        // allocated.
        if end > 2 * WINDOW_MAX {
            self.keep_last(WINDOW_MAX);
            self.history.shrink_to(3 * WINDOW_MAX);
            self.search.tokens.shrink_to(1024);
        }
    }

    /// Adds the tokens of a private event, whose message begins at the index `start`.
    fn tokenize_private_event(&mut self, start: usize, event: &EventLayout, options: CompressionOptions) {
        let pubkey_value = event.author + BEFORE_AUTHOR.len();
        let time_value = event.time + BEFORE_TIME.len();
        self.repeat_fixed_part(start..event.id, options);
        // Try the author's key together with the field names around it, and otherwise those two names alone.
        if !self.repeat_fixed_part(event.author..time_value, options) {
            self.repeat_fixed_part(event.author..pubkey_value, options);
            self.repeat_fixed_part(event.time..time_value, options);
        }
        let chosen_by_author = time_value..event.signature;
        self.search
            .find_repeats(&self.history, chosen_by_author, CopySource::SameRange, options);
        self.repeat_fixed_part(event.signature..event.signature + BEFORE_SIGNATURE.len(), options);
    }

    /// Forgets all but the last bytes of the history.
    fn keep_last(&mut self, bytes: usize) {
        let dropped = self.history.len() - bytes;
        self.search.forget_before(dropped);
        self.history.drain(..dropped);

        // A dropped position is before `history_start`, so its difference wraps around to a large number.
        let history_start = self.search.position(0);
        let kept = self.history.len();
        self.fixed_parts
            .retain(|part| (part.position.wrapping_sub(history_start) as usize) < kept);
    }

    /// Adds a token for a fixed part if an earlier private event within the window has the same one, and returns
    /// whether it did. In both cases it remembers the part for later events.
    fn repeat_fixed_part(&mut self, part: Range<usize>, options: CompressionOptions) -> bool {
        let here = self.search.position(part.start);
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
            self.search.push_token(
                part.start,
                Repeat {
                    length: part.len(),
                    distance,
                },
            );
        }
        found.is_some()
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
