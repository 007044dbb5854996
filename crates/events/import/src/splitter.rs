//! Finds the events in a text, however they are laid out or wrapped, in constant memory (STORE-K08).
//!
//! An object with the [keys of an event](EventKeys) is an entry. Any other object or array is a [`Wrapper`], and is
//! searched for entries.
//!
//! The splitter guarantees the following:
//!
//! - Nothing is dropped silently. Text that stands where an event is expected is reported, once for each line.
//! - Malformed JSON ([damage](Splitter::report_damage)) costs no other event, because the search resumes behind it.
//! - The work is bounded: the search ends after [`FRUITLESS_WORK_MAX`] bytes without an event.

#[cfg(test)]
mod tests;
mod window;

use std::{
    io::{self, Read},
    ops::Range,
};

use esker_support::encoding::EncodingError;
use serde::{Deserialize, de::IgnoredAny};

use self::window::{ENTRY_MAX, Parsed, Window};
use super::source::EntrySink;

/// The maximum nesting depth of wrappers.
const DEPTH_MAX: usize = 32;
/// The most bytes that are searched in a row without finding an event.
const FRUITLESS_WORK_MAX: u64 = 64 << 20;
/// The bytes that each invalid entry counts towards `FRUITLESS_WORK_MAX`, which bounds the number of reports for a junk file.
const INVALID_COST: u64 = 256;
/// The longest text before the JSON of a line, such as `< ` or `const data = `.
const PREFIX_MAX: usize = 200;

/// The beginnings of comments, which are skipped without a report.
const COMMENTS: &[&str] = &["#", "//"];
/// The beginnings of what command-line clients and event streams print between messages. Such lines are skipped without
/// a report too.
const CHATTER: &[&str] = &[
    "Connected",
    "Disconnected",
    "connecting to ",
    "Connection closed",
    "id:",
    "event:",
    "retry:",
    "export ",
    "module.exports",
    ">",
    "```",
];

/// The keys that distinguish an event from a wrapper.
#[derive(Deserialize)]
struct EventKeys {
    pubkey: Option<IgnoredAny>,
    kind: Option<IgnoredAny>,
    tags: Option<IgnoredAny>,
    content: Option<IgnoredAny>,
    sig: Option<IgnoredAny>,
}

impl EventKeys {
    /// Returns `true` if an object has `sig` and two of the other keys, or `tags`, `content` and a third.
    ///
    /// An unsigned or incomplete event counts, so that it is reported as invalid. As a wrapper it would be searched,
    /// and an event that it quotes would be imported.
    fn is_event(&self) -> bool {
        let keys = [self.pubkey, self.kind, self.tags, self.content];
        let count = keys.iter().flatten().count();
        self.sig.is_some() && count >= 2 || self.tags.is_some() && self.content.is_some() && count >= 3
    }
}

/// An array or an object that is being searched.
struct Wrapper {
    /// The line on which it begins.
    line: u64,
    kind: WrapperKind,
    /// While `Splitter::entries` has the same value, the wrapper contains no entry.
    entries_before: u64,
    /// The range of its text, if it is an object that fits into the window.
    text: Option<Range<usize>>,
    /// True once a value other than an event is found in it.
    has_other_value: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WrapperKind {
    /// An array that is not a protocol message.
    Array,
    Object,
    /// The Nostr message `["EVENT", …]`.
    EventMessage,
    /// Any other Nostr message, such as `["EOSE", …]`.
    OtherMessage,
}

/// The state of the search through one text.
struct Splitter<'s, R, S> {
    window: Window<R>,
    sink: &'s mut S,
    /// The open wrappers, outermost first.
    wrappers: Vec<Wrapper>,
    /// The number of entries so far, valid or not.
    entries: u64,
    last_reported_line: u64,
    /// The line of the damage, until the next event or the next line that is not indented.
    damaged_line: Option<u64>,
    /// The value of [`Window::work`] at the last event.
    work_at_last_event: u64,
    invalid_since_last_event: u64,
}

/// The line at which a text could not be read further, and the cause.
#[derive(Debug, thiserror::Error)]
#[error("line {0}")]
pub struct SplitError(u64, #[source] io::Error);

/// Passes the entries of a text to the sink.
pub(super) fn split(input: impl Read, sink: &mut impl EntrySink) -> Result<(), SplitError> {
    let window = Window::new(input);
    let mut splitter = Splitter {
        window,
        sink,
        wrappers: Vec::new(),
        entries: 0,
        last_reported_line: 0,
        damaged_line: None,
        work_at_last_event: 0,
        invalid_since_last_event: 0,
    };
    splitter
        .split_all()
        .map_err(|error| SplitError(splitter.window.line(), error))
}

/// Returns `true` if the rest of a line begins with an object, or with an array that may hold events. `[INFO]` is neither.
fn begins_json(text: &[u8]) -> bool {
    match text {
        [b'[', rest @ ..] => rest
            .trim_ascii_start()
            .first()
            .is_none_or(|byte| b"{[]\"".contains(byte)),
        _ => text.starts_with(b"{"),
    }
}

impl<R: Read, S: EntrySink> Splitter<'_, R, S> {
    /// Reads the whole text. The next byte decides what is read next.
    fn split_all(&mut self) -> io::Result<()> {
        while let Some(byte) = self.window.peek(self.sink)? {
            if self.fruitless_work() > FRUITLESS_WORK_MAX {
                return Err(io::Error::other(format!(
                    "there is no event in {} MiB of text, so the rest is not read",
                    FRUITLESS_WORK_MAX >> 20
                )));
            }

            if let Some(line) = self.damaged_line {
                self.skip_damage(byte, line)?;
                continue;
            }

            match byte {
                // Separators are skipped without checking the syntax. `0x1e` is the record separator of RFC 7464.
                b' ' | b'\t' | b'\r' | b'\n' | b',' | b':' | b';' | 0x1e => self.window.skip(1),
                b'{' => self.read_object()?,
                // Outside a wrapper, a bracket may also begin a log line's prefix, which `read_other` handles.
                b'[' if !self.wrappers.is_empty()
                    || begins_json(self.window.ahead(PREFIX_MAX, self.sink)?) =>
                {
                    self.open_wrapper(WrapperKind::Array, None)?;
                }
                b'}' | b']' => self.read_closing_bracket()?,
                b'"' => self.read_string()?,
                _ => self.read_other()?,
            }
        }

        if self.wrappers.is_empty() || self.damaged_line.is_some() {
            return Ok(());
        }
        self.report_invalid(
            self.window.line(),
            "the text ends before its brackets are closed, so the file is incomplete",
        )
    }

    /// The cost of the search since the last event, in bytes.
    fn fruitless_work(&self) -> u64 {
        self.window.work() - self.work_at_last_event + self.invalid_since_last_event * INVALID_COST
    }

    /// Reads an object, as an event or as the start of a wrapper.
    fn read_object(&mut self) -> io::Result<()> {
        match self.window.parse::<EventKeys>(self.sink)? {
            Parsed::Value(keys, length) if keys.is_event() => self.emit_event(length),
            Parsed::Value(_, length) => {
                self.open_wrapper(WrapperKind::Object, Some(self.window.range_ahead(length)))
            }
            // An object that does not fit into the window can still be searched as a wrapper.
            Parsed::TooLong if !self.window.begins_like_event() => {
                self.open_wrapper(WrapperKind::Object, None)
            }
            Parsed::TooLong => {
                self.report_damage(&format!("the event is longer than {} MiB", ENTRY_MAX >> 20))
            }
            Parsed::Cut => {
                self.report_damage("the text ends in the middle of an object, so the file is incomplete")
            }
            Parsed::Invalid(why) => self.report_damage(&format!("this is not JSON: {why}")),
        }
    }

    /// Passes the next `length` bytes to the sink as an event.
    fn emit_event(&mut self, length: usize) -> io::Result<()> {
        self.sink.add(
            self.window.line(),
            Ok(self.window.text(self.window.range_ahead(length))),
        )?;
        self.skip_event(length);
        Ok(())
    }

    /// Moves past an event of this length, which ends any damage and restarts the count towards `FRUITLESS_WORK_MAX`.
    fn skip_event(&mut self, length: usize) {
        self.window.skip(length);
        self.damaged_line = None;
        self.work_at_last_event = self.window.work();
        self.invalid_since_last_event = 0;
        self.entries += 1;
    }

    /// Enters the wrapper that begins at the next byte.
    fn open_wrapper(&mut self, kind: WrapperKind, text: Option<Range<usize>>) -> io::Result<()> {
        let is_in_message = self.wrappers.last().is_some_and(|wrapper| {
            matches!(
                wrapper.kind,
                WrapperKind::EventMessage | WrapperKind::OtherMessage
            )
        });
        if kind == WrapperKind::Array && is_in_message && self.window.is_at_line_start() {
            // The message on the line before was cut off.
            self.close_wrapper()?;
        }

        if self.wrappers.len() >= DEPTH_MAX {
            return Err(io::Error::other(format!(
                "it is nested more than {DEPTH_MAX} levels deep"
            )));
        }

        self.note_other_value();
        self.wrappers.push(Wrapper {
            line: self.window.line(),
            kind,
            entries_before: self.entries,
            text,
            has_other_value: false,
        });
        self.window.skip(1);
        Ok(())
    }

    fn note_other_value(&mut self) {
        if let Some(wrapper) = self.wrappers.last_mut() {
            wrapper.has_other_value = true;
        }
    }

    fn read_closing_bracket(&mut self) -> io::Result<()> {
        self.close_wrapper()?;
        self.window.skip(1);
        Ok(())
    }

    /// Leaves the innermost wrapper. If it had no entry, and stands where an event is expected, it is reported.
    ///
    /// For example, `{"a":1}` and `[1]` are reported at the top level, but `[]` and `["EOSE","x"]` are not.
    fn close_wrapper(&mut self) -> io::Result<()> {
        let Some(wrapper) = self
            .wrappers
            .pop()
            .filter(|wrapper| wrapper.entries_before == self.entries)
        else {
            return Ok(());
        };

        // An event is expected directly inside a top-level array or `EVENT` message.
        let is_in_list = matches!(
            self.wrappers[..],
            [Wrapper {
                kind: WrapperKind::Array | WrapperKind::EventMessage,
                ..
            }]
        );
        match (wrapper.kind, wrapper.text) {
            // The object is passed on as an event, so that the parser's error names the missing field.
            (WrapperKind::Object, Some(text)) if self.wrappers.is_empty() || is_in_list => {
                self.count_invalid(wrapper.line);
                Ok(self.sink.add(wrapper.line, Ok(self.window.text(text)))?)
            }
            // Other messages and empty arrays are not expected to have events.
            (WrapperKind::OtherMessage, _) => Ok(()),
            (WrapperKind::Array, _) if !wrapper.has_other_value => Ok(()),
            _ if self.wrappers.is_empty() => {
                self.report_invalid(wrapper.line, "there is no event in this JSON")
            }
            _ => Ok(()),
        }
    }

    /// Reads a string. It may name a message, or be an event that was encoded twice.
    fn read_string(&mut self) -> io::Result<()> {
        let length = match self.window.parse::<IgnoredAny>(self.sink)? {
            Parsed::Value(_, length) => length,
            Parsed::TooLong => {
                return self.report_damage(&format!("the string is longer than {} MiB", ENTRY_MAX >> 20));
            }
            Parsed::Cut | Parsed::Invalid(_) => {
                return self.report_damage("this is not JSON: a string is malformed or cut off");
            }
        };

        let text = self.window.text(self.window.range_ahead(length));
        if text.starts_with(b"\"{")
            && let Ok(json) = serde_json::from_slice::<String>(text)
            && serde_json::from_str(&json)
                .as_ref()
                .is_ok_and(EventKeys::is_event)
        {
            self.sink.add(self.window.line(), Ok(json.as_bytes()))?;
            self.skip_event(length);
            return Ok(());
        }

        if self.wrappers.is_empty() {
            return self.report_damage("expected an event, which is a JSON object");
        }

        // An array that begins with a verb, such as `EVENT` or `NEG-MSG`, is a message of the protocol.
        let name = &text[1..length - 1];
        let is_verb = name.len() >= 2 && name.iter().all(|byte| byte.is_ascii_uppercase() || *byte == b'-');
        let kind = if name == b"EVENT" {
            WrapperKind::EventMessage
        } else {
            WrapperKind::OtherMessage
        };
        if is_verb
            && let Some(wrapper) = self.wrappers.last_mut()
            && wrapper.kind == WrapperKind::Array
            && !wrapper.has_other_value
            && wrapper.entries_before == self.entries
        {
            wrapper.kind = kind;
        }
        self.note_other_value();
        self.window.skip(length);
        Ok(())
    }

    /// Reads anything else: a number or a literal in a wrapper, or text around the JSON.
    fn read_other(&mut self) -> io::Result<()> {
        let text = self.window.ahead(PREFIX_MAX, self.sink)?;
        if text.starts_with("\u{feff}".as_bytes()) {
            // A byte order mark occurs in the middle if files were concatenated.
            self.window.skip(3);
            return Ok(());
        }

        let literal = text
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
            .count();
        if !self.wrappers.is_empty() && serde_json::from_slice::<IgnoredAny>(&text[..literal]).is_ok() {
            self.note_other_value();
            self.window.skip(literal);
            return Ok(());
        }

        // JSON may follow a prefix such as a timestamp, but not the start of a comment.
        let begins_with_any = |starts: &[&str]| starts.iter().any(|start| text.starts_with(start.as_bytes()));
        let is_comment = begins_with_any(COMMENTS);
        let is_chatter = is_comment || begins_with_any(CHATTER);
        // Skip to the JSON on this line, unless a quote or a NUL byte comes first. A line without such JSON is damage,
        // unless it is a comment or chatter.
        match (0..text.len()).find(|at| matches!(text[*at], b'"' | 0) || begins_json(&text[*at..])) {
            Some(json) if begins_json(&text[json..]) && !is_comment => self.window.skip(json),
            _ if is_chatter => self.window.skip_line(self.sink, ENTRY_MAX)?,
            _ => self.report_damage("expected an event, which is a JSON object")?,
        }
        Ok(())
    }

    /// Reports malformed text at the next byte, and begins to [skip it](Self::skip_damage).
    fn report_damage(&mut self, reason: &str) -> io::Result<()> {
        let line = self.window.line();
        // Each ASCII character of UTF-16 or UTF-32 has a zero among its first two bytes.
        let has_zero = self.window.ahead(2, self.sink)?.contains(&0);
        self.damaged_line = Some(line);
        self.window.skip(1);
        if has_zero {
            self.report_invalid(line, &EncodingError::ZeroBytes.to_string())
        } else {
            self.report_invalid(line, reason)
        }
    }

    /// Skips some damaged text. `byte` is the next byte, and `line` is the line on which the damage began.
    ///
    /// The damage ends at the next event, or at the next line that begins with neither white space nor a closing
    /// bracket. Lines that do begin so probably continue the damaged, pretty-printed value.
    fn skip_damage(&mut self, byte: u8, line: u64) -> io::Result<()> {
        if self.window.is_at_line_start() && !matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b'}' | b']') {
            // The wrappers that began on the damaged line or later are abandoned.
            self.wrappers.retain(|wrapper| wrapper.line < line);
            self.damaged_line = None;
        } else if byte == b'{'
            && let Parsed::Value(keys, length) = self.window.parse::<EventKeys>(self.sink)?
            && keys.is_event()
        {
            self.emit_event(length)?;
        } else {
            self.window.skip_to(|byte| matches!(byte, b'{' | b'\n'));
        }
        Ok(())
    }

    /// Reports an invalid entry, unless its line was already reported.
    fn report_invalid(&mut self, line: u64, reason: &str) -> io::Result<()> {
        let is_new = line != self.last_reported_line;
        self.count_invalid(line);
        if is_new {
            self.sink.add(line, Err(format!("invalid: {reason}")))?;
        }
        Ok(())
    }

    /// Counts an invalid entry, and marks its line as reported.
    fn count_invalid(&mut self, line: u64) {
        self.last_reported_line = line;
        self.entries += 1;
        self.invalid_since_last_event += 1;
    }
}
