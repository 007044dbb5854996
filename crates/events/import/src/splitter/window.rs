//! A sliding buffer over the text of an import, in which the splitter looks for events.
//!
//! The buffer grows only to hold one entry. Only the `skip` methods advance. Methods that may read more input take the
//! sink and flush it first, so that entries do not wait while the input pauses.

use std::{
    io::{self, Read},
    ops::Range,
};

use serde::de::DeserializeOwned;

use super::EntrySink;

/// The longest event in bytes, far above the size of real ones.
pub(super) const ENTRY_MAX: usize = 8 << 20;
/// The bytes that are read at once.
const CHUNK: usize = 1 << 18;

/// A sliding buffer over the input, which also counts lines.
pub(super) struct Window<R> {
    input: R,
    /// The unread text is `bytes[at..end]`.
    bytes: Vec<u8>,
    at: usize,
    end: usize,
    /// True once the input is exhausted. The buffer may still have unread text.
    has_ended: bool,
    /// The line of the next unread byte, counted from 1.
    line: u64,
    is_at_line_start: bool,
    /// The total of the bytes that were consumed, or were parsed without success. It only grows.
    work: u64,
}

/// The JSON value with which the rest of the text begins.
pub(super) enum Parsed<T> {
    /// The value, and the length of its text.
    Value(T, usize),
    /// The value is longer than [`ENTRY_MAX`].
    TooLong,
    /// The text ends inside the value.
    Cut,
    /// The value is malformed, for this reason.
    Invalid(String),
}

impl<R: Read> Window<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input,
            bytes: Vec::new(),
            at: 0,
            end: 0,
            has_ended: false,
            line: 1,
            is_at_line_start: true,
            work: 0,
        }
    }

    pub(super) fn line(&self) -> u64 {
        self.line
    }

    pub(super) fn is_at_line_start(&self) -> bool {
        self.is_at_line_start
    }

    /// The number of bytes that were consumed, or were parsed without success. The splitter gives up if this grows too
    /// much without an event.
    pub(super) fn work(&self) -> u64 {
        self.work
    }

    /// The buffer's range of the next `length` bytes, to pass to `text`. It stays valid until more input is read, which
    /// never happens inside a value that was parsed whole.
    pub(super) fn range_ahead(&self, length: usize) -> Range<usize> {
        self.at..self.at + length
    }

    pub(super) fn text(&self, range: Range<usize>) -> &[u8] {
        &self.bytes[range]
    }

    fn rest(&self) -> &[u8] {
        &self.bytes[self.at..self.end]
    }

    /// Reads more input, and returns whether there was any. The sink is flushed first, because a read may block.
    fn read(&mut self, sink: &mut impl EntrySink) -> io::Result<bool> {
        if self.has_ended {
            return Ok(false);
        }

        sink.flush()?;
        self.bytes.copy_within(self.at..self.end, 0);
        self.end -= self.at;
        self.at = 0;

        // Read until the buffer has `wanted` bytes. Usually one more byte is enough, so that a slow input is not waited
        // for. But a long value is parsed again after each read, and doubling its text keeps the total work linear.
        let wanted = if self.end > CHUNK {
            (2 * self.end).min(ENTRY_MAX + 1)
        } else {
            self.end + 1
        };
        self.bytes.resize(self.bytes.len().max(wanted + CHUNK), 0);

        let before = self.end;
        while self.end < wanted && !self.has_ended {
            match self.input.read(&mut self.bytes[self.end..wanted + CHUNK]) {
                Ok(read) => {
                    self.end += read;
                    self.has_ended = read == 0;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.end > before)
    }

    /// The next byte, or `None` at the end.
    pub(super) fn peek(&mut self, sink: &mut impl EntrySink) -> io::Result<Option<u8>> {
        if self.at == self.end {
            self.read(sink)?;
        }
        Ok(self.rest().first().copied())
    }

    /// Returns up to `most` of the next bytes without consuming them. The result stops before a newline or a `}`, so
    /// that this does not wait for input beyond the current line or object.
    pub(super) fn ahead(&mut self, most: usize, sink: &mut impl EntrySink) -> io::Result<&[u8]> {
        let end = |text: &[u8]| {
            text.iter()
                .take(most)
                .position(|byte| matches!(byte, b'\n' | b'}'))
        };
        while self.rest().len() < most && end(self.rest()).is_none() && self.read(sink)? {}
        Ok(&self.rest()[..end(self.rest()).unwrap_or(most.min(self.rest().len()))])
    }

    /// Parses the next JSON value without consuming it, and reads as much input as that needs.
    pub(super) fn parse<T: DeserializeOwned>(&mut self, sink: &mut impl EntrySink) -> io::Result<Parsed<T>> {
        loop {
            let text = &self.bytes[self.at..self.end.min(self.at + ENTRY_MAX)];
            let mut values = serde_json::Deserializer::from_slice(text).into_iter();
            // `None` means that the buffer ends before the value does.
            let error = match values.next() {
                Some(Ok(value)) => return Ok(Parsed::Value(value, values.byte_offset())),
                Some(Err(error)) => Some(error).filter(|error| !error.is_eof()),
                None => None,
            };

            // Decide whether the value is malformed, or only incomplete so far.
            let length = text.len() as u64;
            let is_full = text.len() == ENTRY_MAX;
            // Converts the line and column of an error to an offset in `text`.
            let offset_of = |error: &serde_json::Error| {
                let lines = text
                    .split(|byte| *byte == b'\n')
                    .take(error.line().saturating_sub(1));
                (lines.map(|line| line.len() + 1).sum::<usize>() + error.column()) as u64
            };
            // The parser takes a number that is cut after its `.`, `e` or sign for a malformed one.
            let is_cut =
                |offset: u64| offset >= length && text.last().is_some_and(|byte| b".eE+-".contains(byte));
            let error = error.map(|error| (offset_of(&error), error));

            let failure = match error.filter(|(offset, _)| !is_cut(*offset)) {
                Some((offset, error)) => {
                    self.work += offset;
                    // Drop the position from the message, because it counts from the value's start and not the file's.
                    let message = error.to_string();
                    return Ok(Parsed::Invalid(
                        message.split(" at line ").next().unwrap_or_default().to_owned(),
                    ));
                }
                // The value is incomplete. Parse it again with more input, unless it is too long or the input has
                // ended.
                None if is_full => Parsed::TooLong,
                None if self.read(sink)? => continue,
                None => Parsed::Cut,
            };
            self.work += length;
            return Ok(failure);
        }
    }

    /// Guesses whether the object at the next byte is an event and not a wrapper, if it is too long to parse. Returns
    /// `true` if `"content"` occurs before the first nested `{`.
    pub(super) fn begins_like_event(&self) -> bool {
        let own = self.rest()[1..]
            .split(|byte| *byte == b'{')
            .next()
            .unwrap_or_default();
        own.windows(9).any(|key| key == br#""content""#)
    }

    /// Consumes `length` bytes, which must be in the buffer.
    pub(super) fn skip(&mut self, length: usize) {
        let skipped = &self.bytes[self.at..self.at + length];
        self.line += memchr::memchr_iter(b'\n', skipped).count() as u64;
        self.is_at_line_start = skipped
            .last()
            .map_or(self.is_at_line_start, |byte| *byte == b'\n');
        self.at += length;
        self.work += length as u64;
    }

    /// Skips at least one byte, and stops before the next byte that `is_end` accepts, or at the end of the buffer. If
    /// the first byte is a newline, only that is skipped. The buffer must have unread text.
    pub(super) fn skip_to(&mut self, is_end: impl Fn(u8) -> bool) {
        let others = self.rest()[1..].iter().take_while(|byte| !is_end(**byte));
        self.skip(
            1 + if self.rest()[0] == b'\n' {
                0
            } else {
                others.count()
            },
        );
    }

    /// Skips the rest of the line, or about `most` bytes of it.
    pub(super) fn skip_line(&mut self, sink: &mut impl EntrySink, most: usize) -> io::Result<()> {
        // `work` grows by each skipped byte, so it serves as the counter.
        let end = self.work + most as u64;
        while self.work < end && self.peek(sink)?.is_some_and(|byte| byte != b'\n') {
            self.skip_to(|byte| byte == b'\n');
        }
        Ok(())
    }
}
