//! A strict JSON scanner (RFC 8259). It returns slices of its input, and never recurses.
//!
//! The parsers of events, filters and messages are built on it.

use std::{borrow::Cow, collections::HashSet};

pub(crate) use esker_support::text::cut;

use crate::escape::{self, Piece};

/// The deepest nesting of a skipped value. `Scanner::skip_value` keeps one bit of a `u64` for each level.
pub(crate) const MAX_DEPTH: u32 = 64;

/// A syntax error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScanError {
    pub(crate) at: usize,
    pub(crate) expected: &'static str,
}

type Result<T> = std::result::Result<T, ScanError>;

/// The text between a JSON string's quotes, still escaped. Its escapes are valid.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawStr<'a> {
    pub(crate) raw: &'a str,
    pub(crate) has_escape: bool,
}

impl<'a> RawStr<'a> {
    /// The unescaped string, borrowed if nothing was escaped.
    pub(crate) fn decode(self) -> Cow<'a, str> {
        if !self.has_escape {
            return Cow::Borrowed(self.raw);
        }
        let mut text = String::with_capacity(self.raw.len());
        self.push_to(&mut text);
        Cow::Owned(text)
    }

    /// Appends the unescaped string.
    pub(crate) fn push_to(self, text: &mut String) {
        if self.has_escape {
            escape::unescape(self.raw, text);
        } else {
            text.push_str(self.raw);
        }
    }

    /// Appends the string in canonical spelling, without quotes.
    pub(crate) fn write_canonical(self, out: &mut Vec<u8>) {
        if !self.has_escape {
            out.extend_from_slice(self.raw.as_bytes());
            return;
        }
        for piece in escape::pieces(self.raw) {
            match piece {
                Piece::Plain(plain) => out.extend_from_slice(plain.as_bytes()),
                Piece::Escaped(char) => escape::write_char(char, out),
            }
        }
    }
}

/// The bytes of white space that are skipped at once.
const SPACE_BLOCK: usize = 32;

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

/// A cursor in JSON text. The methods that read a token skip white space first, except for `literal`.
#[derive(Debug, Clone)]
pub(crate) struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self { text, at: 0 }
    }

    pub(crate) fn position(&self) -> usize {
        self.at
    }

    pub(crate) fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    pub(crate) fn text_since(&self, start: usize) -> &'a str {
        &self.text[start..self.at]
    }

    fn next_byte(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn error<T>(&self, expected: &'static str) -> Result<T> {
        Err(ScanError {
            at: self.at,
            expected,
        })
    }

    /// Skips white space, and returns the next byte without consuming it.
    #[inline]
    pub(crate) fn peek(&mut self) -> Option<u8> {
        match self.next_byte() {
            // No white space is above the space character, so one comparison settles the common case.
            Some(..=b' ') => self.peek_after_space(),
            byte => byte,
        }
    }

    #[cold]
    fn peek_after_space(&mut self) -> Option<u8> {
        let mut spaces = 0;
        while self.next_byte().is_some_and(is_space) {
            self.at += 1;
            spaces += 1;
            if spaces == SPACE_BLOCK {
                self.skip_blocks_of_space();
            }
        }
        self.next_byte()
    }

    /// Skips white space in blocks, which is ten times as fast. A client can send much of it
    /// cheaply: a megabyte compresses to a kilobyte.
    fn skip_blocks_of_space(&mut self) {
        let (blocks, _) = self.text.as_bytes()[self.at..].as_chunks::<SPACE_BLOCK>();
        // `all` would short-circuit, which keeps the compiler from vectorising the loop.
        let is_blank =
            |block: &&[u8; SPACE_BLOCK]| block.iter().fold(true, |blank, byte| blank & is_space(*byte));
        self.at += blocks.iter().take_while(is_blank).count() * SPACE_BLOCK;
    }

    /// Reads `byte`, or fails with the expected text.
    #[inline]
    pub(crate) fn expect(&mut self, byte: u8, expected: &'static str) -> Result<()> {
        if self.peek() != Some(byte) {
            return self.error(expected);
        }
        self.at += 1;
        Ok(())
    }

    /// Reads the comma before the next member of a list or an object, and returns `true`, or else reads the closing
    /// bracket. Clears `is_first_member`, before which there is no comma.
    #[inline]
    pub(crate) fn advance_to_member(
        &mut self,
        closing_bracket: u8,
        is_first_member: &mut bool,
    ) -> Result<bool> {
        let next = self.peek();
        if next == Some(closing_bracket) {
            self.at += 1;
            return Ok(false);
        }
        if std::mem::take(is_first_member) {
            return Ok(true);
        }

        if next != Some(b',') {
            return self.error(if closing_bracket == b'}' {
                "a comma or }"
            } else {
                "a comma or ]"
            });
        }
        self.at += 1;
        if self.peek() == Some(closing_bracket) {
            return self.error("another member after the comma");
        }
        Ok(true)
    }

    /// Reads the key of an object's member, and its colon.
    pub(crate) fn key(&mut self) -> Result<Cow<'a, str>> {
        if self.peek() != Some(b'"') {
            return self.error("a key in double quotes");
        }
        let key = self.string()?;
        self.expect(b':', "a colon after the key")?;
        Ok(key.decode())
    }

    pub(crate) fn string(&mut self) -> Result<RawStr<'a>> {
        self.expect(b'"', "a string")?;
        let start = self.at;
        let mut has_escape = false;
        loop {
            self.at += escape::plain_prefix_len(&self.text.as_bytes()[self.at..]);
            match self.next_byte() {
                Some(b'"') => {
                    let raw = self.text_since(start);
                    self.at += 1;
                    return Ok(RawStr { raw, has_escape });
                }
                Some(b'\\') => {
                    has_escape = true;
                    self.escape()?;
                }
                Some(_) => return self.error("no control character inside a string (escape it)"),
                None => return self.error("a closing quote"),
            }
        }
    }

    /// Checks and skips the escape whose backslash is the next byte.
    fn escape(&mut self) -> Result<()> {
        match self.text.as_bytes().get(self.at + 1) {
            Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => self.at += 2,
            Some(b'u') => {
                let rest = &self.text.as_bytes()[self.at..];
                let Some(length) = escape::unicode(rest).map(|(_, length)| length) else {
                    return self.error("a complete \\u escape (four digits, no lone surrogate)");
                };
                self.at += length;
            }
            _ => return self.error("a valid JSON escape"),
        }
        Ok(())
    }

    /// Reads an integer in canonical spelling: no fraction, no exponent, no leading zero, no `-0`.
    pub(crate) fn integer(&mut self) -> Result<&'a str> {
        // Skip white space, which `number` does not do.
        self.peek();
        let start = self.at;
        let number = self.number()?;

        let digits = number.strip_prefix('-').unwrap_or(number);
        if number == "-0" || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            self.at = start;
            return self.error("an integer");
        }
        Ok(number)
    }

    fn number(&mut self) -> Result<&'a str> {
        let start = self.at;
        if self.next_byte() == Some(b'-') {
            self.at += 1;
        }
        if self.next_byte() == Some(b'0') {
            self.at += 1;
            if self.next_byte().is_some_and(|byte| byte.is_ascii_digit()) {
                return self.error("no leading zero");
            }
        } else {
            self.digits()?;
        }

        if self.next_byte() == Some(b'.') {
            self.at += 1;
            self.digits()?;
        }

        if let Some(b'e' | b'E') = self.next_byte() {
            self.at += 1;
            if let Some(b'+' | b'-') = self.next_byte() {
                self.at += 1;
            }
            self.digits()?;
        }
        Ok(self.text_since(start))
    }

    fn digits(&mut self) -> Result<()> {
        let start = self.at;
        while self.next_byte().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
        if self.at == start {
            self.error("a digit")
        } else {
            Ok(())
        }
    }

    /// Skips one well-formed value of any type.
    pub(crate) fn skip_value(&mut self) -> Result<()> {
        // A stack with one bit for each open bracket: 1 for an object, 0 for a list. The lowest bit is the innermost.
        let mut object_bits = 0_u64;
        let mut depth = 0;
        let mut is_first_member = true;
        loop {
            // Read a scalar, or the opening bracket of a list or an object.
            match self.peek() {
                Some(open @ (b'{' | b'[')) => {
                    if depth == MAX_DEPTH {
                        return self.error("at most 64 levels of nesting");
                    }
                    self.at += 1;
                    depth += 1;
                    object_bits = object_bits << 1 | u64::from(open == b'{');
                    is_first_member = true;
                }
                Some(b'"') => drop(self.string()?),
                Some(b'-' | b'0'..=b'9') => drop(self.number()?),
                Some(b't') => self.literal("true")?,
                Some(b'f') => self.literal("false")?,
                Some(b'n') => self.literal("null")?,
                _ => return self.error("a value"),
            }

            // Close the values that end here, and stop before the next one.
            loop {
                if depth == 0 {
                    return Ok(());
                }
                let in_object = object_bits & 1 == 1;
                if self.advance_to_member(if in_object { b'}' } else { b']' }, &mut is_first_member)? {
                    if in_object {
                        self.key()?;
                    }
                    break;
                }
                depth -= 1;
                object_bits >>= 1;
                is_first_member = false;
            }
        }
    }

    /// Reads exactly these characters, without white space before them.
    #[inline]
    pub(crate) fn literal(&mut self, literal: &'static str) -> Result<()> {
        if !self.rest().starts_with(literal) {
            return self.error("a value");
        }
        self.at += literal.len();
        Ok(())
    }

    /// Reads a string of exactly `length` bytes, such as an id in hexadecimal, without looking at them. The caller must
    /// check that they have no quote, backslash or control character.
    pub(crate) fn fixed_string(&mut self, length: usize) -> Option<&'a [u8]> {
        self.expect(b'"', "a string").ok()?;
        let bytes = self
            .text
            .as_bytes()
            .get(self.at..=self.at + length)?
            .strip_suffix(b"\"")?;
        self.at += length + 1;
        Some(bytes)
    }

    /// Checks that nothing follows.
    pub(crate) fn expect_end(&mut self) -> Result<()> {
        if self.peek().is_some() {
            self.error("nothing after the last bracket")
        } else {
            Ok(())
        }
    }
}

pub(crate) fn text(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|error| ScanError {
        at: error.valid_up_to(),
        expected: "valid UTF-8",
    })
}

/// Detects repeats among the keys of an object that the parser has no field for.
#[derive(Debug, Default)]
pub(crate) struct KeySet(HashSet<String>);

impl KeySet {
    /// True if the key is new.
    pub(crate) fn insert(&mut self, key: String) -> bool {
        self.0.insert(key)
    }
}

/// Parses a scanned integer, and clamps it to the range of `i64`.
pub(crate) fn saturating_i64(integer: &str) -> i64 {
    integer.parse().unwrap_or(if integer.starts_with('-') {
        i64::MIN
    } else {
        i64::MAX
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skip_value(json: &str) -> std::result::Result<usize, ScanError> {
        let mut scanner = Scanner::new(json);
        scanner.skip_value()?;
        scanner.expect_end()?;
        Ok(scanner.position())
    }

    #[test]
    fn white_space_of_any_length_is_skipped() {
        for len in (0..200).chain([100_000]) {
            let space: String = " \t\n\r".chars().cycle().take(len).collect();
            let json = format!("{space}[{space}1{space},2]{space}");
            assert_eq!(skip_value(&json).unwrap(), json.len(), "{len}");
            assert_eq!(Scanner::new(&format!("{space}x")).peek(), Some(b'x'), "{len}");
        }
    }

    #[test]
    fn any_well_formed_value_is_skipped() {
        for json in [
            "0",
            "-0",
            "1.5",
            "1e3",
            "-1.25E-7",
            "true",
            "false",
            "null",
            "[]",
            "{}",
            "[[]]",
            "[{}]",
            "{\"a\":{}}",
            " [ 1 , [ ] , { \"a\" : [ null , true ] , \"b\" : \"\\u0041\\ud83d\\ude00\\/\" } ] \r\n\t",
            "\"\"",
        ] {
            assert!(skip_value(json).is_ok(), "{json}: {:?}", skip_value(json));
        }
    }

    #[test]
    fn anything_else_is_refused() {
        for json in [
            "",
            " ",
            "01",
            "-",
            "-a",
            "1.",
            ".5",
            "1e",
            "1e+",
            "+1",
            "tru",
            "nul",
            "True",
            "[",
            "]",
            "[1",
            "[1,]",
            "[,1]",
            "[1 2]",
            "{",
            "{\"a\"}",
            "{\"a\":}",
            "{\"a\":1,}",
            "{,}",
            "{a:1}",
            "{1:1}",
            "{\"a\":1]",
            "[1}",
            "\"",
            "\"a",
            "\"\u{1}\"",
            "\"\n\"",
            "\"\\x\"",
            "\"\\u12\"",
            "\"\\u12g4\"",
            "\"\\ud800\"",
            "\"\\udc00\"",
            "\"\\ud800\\u0041\"",
            "\"\\ud800\\ud800\"",
            "\"\\ud800\\",
            "\"\\",
            "1 1",
            "[] []",
            "\u{feff}[]",
            "NaN",
            "'a'",
            "/**/1",
            "[1,,2]",
            "\u{a0}1",
        ] {
            assert!(skip_value(json).is_err(), "{json:?}");
        }
    }

    #[test]
    fn nesting_is_bounded_and_costs_no_stack() {
        let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        assert!(skip_value(&nested(64)).is_ok());
        assert_eq!(
            skip_value(&nested(65)).unwrap_err().expected,
            "at most 64 levels of nesting"
        );
        assert!(skip_value(&"[".repeat(1_000_000)).is_err());
        assert!(skip_value(&"{\"a\":[".repeat(40)).is_err());
    }

    #[test]
    fn integers_have_one_spelling() {
        for (json, value) in [
            ("0", 0),
            ("-1", -1),
            (" 65535", 65535),
            ("9223372036854775808", i64::MAX),
        ] {
            assert_eq!(Scanner::new(json).integer().map(saturating_i64), Ok(value));
        }
        for json in [
            "-0", "1.0", "1e3", "1E3", "01", "-01", "+1", "\"1\"", "", "-", "0.0", "1.5e1",
        ] {
            assert!(Scanner::new(json).integer().is_err(), "{json}");
        }
        assert_eq!(saturating_i64(&"9".repeat(60)), i64::MAX);
        assert_eq!(saturating_i64(&format!("-{}", "9".repeat(60))), i64::MIN);
    }

    #[test]
    fn strings_decode_and_have_one_canonical_spelling() {
        let json = "\"a\\u0041\\/\\n\\u000a\\\"\\\\\\u001F\\u007f\\ud83d\\ude00\\u20AC\"";
        let string = Scanner::new(json).string().unwrap();
        assert_eq!(string.decode(), "aA/\n\n\"\\\u{1f}\u{7f}\u{1f600}\u{20ac}");
        let mut canonical = Vec::new();
        string.write_canonical(&mut canonical);
        assert_eq!(
            String::from_utf8(canonical).unwrap(),
            "aA/\\n\\n\\\"\\\\\\u001f\u{7f}\u{1f600}\u{20ac}"
        );
    }

    #[test]
    fn quotations_are_cut_between_characters() {
        assert_eq!(cut("\u{1f600}\u{1f600}\u{1f600}", 2), "\u{1f600}\u{1f600}");
        assert_eq!(cut("ab", 2), "ab");
        assert_eq!(cut("", 2), "");
    }
}
