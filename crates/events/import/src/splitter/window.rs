//! The part of a text that is in memory. It grows only to hold one entry.

use std::{
    io::{self, Read},
    ops::Range,
};

use serde::de::DeserializeOwned;

use super::Sink;

/// The longest event in bytes, far above the size of real ones.
pub(super) const ENTRY_MAX: usize = 8 << 20;
/// The bytes that are read at once.
const CHUNK: usize = 1 << 18;

pub(super) struct Window<R> {
    input: R,
    /// The text is `bytes[at..end]`.
    bytes: Vec<u8>,
    at: usize,
    end: usize,
    has_ended: bool,
    line: u64,
    is_at_line_start: bool,
    work: u64,
}

/// The JSON value with which the rest of the text begins.
pub(super) enum Parsed<T> {
    /// The value, and the length of its text.
    Value(T, usize),
    TooLong,
    /// The text ends within it.
    Cut,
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

    /// The bytes that were skipped, or were parsed in vain.
    pub(super) fn work(&self) -> u64 {
        self.work
    }

    /// The place of the next bytes. It is valid until more text is read, which nothing within a parsed value needs.
    pub(super) fn next(&self, length: usize) -> Range<usize> {
        self.at..self.at + length
    }

    pub(super) fn text(&self, place: Range<usize>) -> &[u8] {
        &self.bytes[place]
    }

    fn rest(&self) -> &[u8] {
        &self.bytes[self.at..self.end]
    }

    /// Reads more text, and returns whether there was any. The entries so far do not wait for it.
    fn read(&mut self, sink: &mut impl Sink) -> io::Result<bool> {
        if self.has_ended {
            return Ok(false);
        }
        sink.flush()?;
        self.bytes.copy_within(self.at..self.end, 0);
        (self.at, self.end) = (0, self.end - self.at);
        // A long value is parsed again after each read, so its text doubles.
        let wanted = if self.end > CHUNK {
            (2 * self.end).min(ENTRY_MAX + 1)
        } else {
            self.end + 1
        };
        self.bytes.resize(self.bytes.len().max(wanted + CHUNK), 0);
        let before = self.end;
        while self.end < wanted && !self.has_ended {
            match self.input.read(&mut self.bytes[self.end..wanted + CHUNK]) {
                Ok(read) => (self.end, self.has_ended) = (self.end + read, read == 0),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.end > before)
    }

    /// The next byte, or `None` at the end.
    pub(super) fn peek(&mut self, sink: &mut impl Sink) -> io::Result<Option<u8>> {
        if self.at == self.end {
            self.read(sink)?;
        }
        Ok(self.rest().first().copied())
    }

    /// The next bytes of this line, up to a number or to the end of an object.
    pub(super) fn ahead(&mut self, most: usize, sink: &mut impl Sink) -> io::Result<&[u8]> {
        let end = |text: &[u8]| {
            text.iter()
                .take(most)
                .position(|byte| matches!(byte, b'\n' | b'}'))
        };
        while self.rest().len() < most && end(self.rest()).is_none() && self.read(sink)? {}
        Ok(&self.rest()[..end(self.rest()).unwrap_or(most.min(self.rest().len()))])
    }

    pub(super) fn parse<T: DeserializeOwned>(&mut self, sink: &mut impl Sink) -> io::Result<Parsed<T>> {
        loop {
            let text = &self.bytes[self.at..self.end.min(self.at + ENTRY_MAX)];
            let mut values = serde_json::Deserializer::from_slice(text).into_iter();
            let error = match values.next() {
                Some(Ok(value)) => return Ok(Parsed::Value(value, values.byte_offset())),
                Some(Err(error)) => Some(error).filter(|error| !error.is_eof()),
                None => None,
            };
            let (length, is_full) = (text.len() as u64, text.len() == ENTRY_MAX);
            let place = |error: &serde_json::Error| {
                let lines = text
                    .split(|byte| *byte == b'\n')
                    .take(error.line().saturating_sub(1));
                (lines.map(|line| line.len() + 1).sum::<usize>() + error.column()) as u64
            };
            // The parser takes a number that is cut after its `.`, `e` or sign for a malformed one.
            let is_cut =
                |place: u64| place >= length && text.last().is_some_and(|byte| b".eE+-".contains(byte));
            let error = error.map(|error| (place(&error), error));
            let failure = match error.filter(|(place, _)| !is_cut(*place)) {
                Some((place, error)) => {
                    self.work += place;
                    // The position in the message counts from the value's beginning.
                    let message = error.to_string();
                    return Ok(Parsed::Invalid(
                        message.split(" at line ").next().unwrap_or_default().to_owned(),
                    ));
                }
                None if is_full => Parsed::TooLong,
                None if self.read(sink)? => continue,
                None => Parsed::Cut,
            };
            self.work += length;
            return Ok(failure);
        }
    }

    /// Returns `true` if the next object has the key `content` before any other object, as an event does and a wrapper does not.
    pub(super) fn begins_like_event(&self) -> bool {
        let own = self.rest()[1..]
            .split(|byte| *byte == b'{')
            .next()
            .unwrap_or_default();
        own.windows(9).any(|key| key == br#""content""#)
    }

    pub(super) fn skip(&mut self, length: usize) {
        let skipped = &self.bytes[self.at..self.at + length];
        self.line += memchr::memchr_iter(b'\n', skipped).count() as u64;
        self.is_at_line_start = skipped
            .last()
            .map_or(self.is_at_line_start, |byte| *byte == b'\n');
        self.at += length;
        self.work += length as u64;
    }

    /// Skips the next byte and, unless that ends a line, those before the next that passes a test.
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
    pub(super) fn skip_line(&mut self, sink: &mut impl Sink, most: usize) -> io::Result<()> {
        let end = self.work + most as u64;
        while self.work < end && self.peek(sink)?.is_some_and(|byte| byte != b'\n') {
            self.skip_to(|byte| byte == b'\n');
        }
        Ok(())
    }
}
