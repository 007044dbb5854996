//! Reads the fields of a stored event from its canonical bytes, without parsing them.
//!
//! [`Canonical`] finds the id, the key and `created_at` at the fixed offsets of `layout.rs`. It
//! walks the tags only when a call needs them. The stored form may end with an audience
//! (`event/audience.rs`).

use std::borrow::Cow;

use crate::{
    escape,
    event::{self, EventFields, EventId, PublicKey},
    hex, kind,
    layout::{self, BEFORE_KIND, BEFORE_TAGS, CREATED_AT, ID, PUBKEY},
};

/// Preparing a byte search costs about as much as parsing this many tags.
const TAGS_PARSED_BEFORE_SEARCH: usize = 8;
/// For more values, parsing the tags once is faster than a byte search for each.
const SEARCHED_VALUES_MAX: usize = 4;

/// A view of canonical event JSON ([`crate::Event::json`]). Its fixed layout puts most fields at known offsets.
#[derive(Clone, Copy)]
pub struct Canonical<'a>(&'a [u8]);

impl<'a> Canonical<'a> {
    /// Creates a view of bytes from [`crate::Event::json`]. Any other bytes give wrong results, but never panic.
    pub fn new(json: &'a [u8]) -> Self {
        Self(json)
    }

    /// The bytes.
    pub fn json(&self) -> &'a [u8] {
        self.0
    }

    /// Returns `true` if these are the canonical bytes of the event that has their id. The signature is not verified.
    #[doc(hidden)]
    pub fn has_own_id(&self) -> bool {
        layout::has_own_id(self.0)
    }

    /// Returns the key that may delete the event: a gift wrap's recipient, or else the author (STORE-W06).
    pub fn owner(&self) -> PublicKey {
        if self.kind() != kind::GIFT_WRAP {
            return self.pubkey();
        }
        let mut recipients = self.raw_tags().filter(|(name, _)| *name == b"p");
        recipients
            .find_map(|(_, value)| hex::decode(value))
            .map_or_else(|| self.pubkey(), PublicKey)
    }

    /// Returns the expiration (NIP-40), like [`crate::Event::expiration`].
    pub fn expiration(&self) -> Option<i64> {
        let mut values = self.raw_tags().filter(|(name, _)| *name == b"expiration");
        values.find_map(|(_, value)| event::expiration(std::str::from_utf8(value).ok()?))
    }

    /// Returns the first `d` value or the empty string, like [`crate::Event::identifier`].
    pub fn identifier(&self) -> Cow<'a, str> {
        self.raw_tags()
            .find(|(name, _)| *name == b"d")
            .and_then(|(_, value)| decode(value))
            .unwrap_or_default()
    }

    fn created_at_text(&self) -> &'a [u8] {
        integer_at(self.0, CREATED_AT)
    }

    fn kind_text(&self) -> &'a [u8] {
        integer_at(
            self.0,
            CREATED_AT + self.created_at_text().len() + BEFORE_KIND.len(),
        )
    }

    /// The names and values of the tags that have both, as they stand between their quotes.
    fn raw_tags(&self) -> TagReader<'a> {
        let before = CREATED_AT + self.created_at_text().len() + BEFORE_KIND.len();
        let start = before + self.kind_text().len() + BEFORE_TAGS.len();
        TagReader {
            rest: self
                .0
                .get(start..)
                .and_then(|tags| tags.strip_prefix(b"["))
                .unwrap_or_default(),
        }
    }
}

/// The digits at an offset, up to the comma.
fn integer_at(json: &[u8], start: usize) -> &[u8] {
    let rest = json.get(start..).unwrap_or_default();
    let end = rest.iter().position(|byte| *byte == b',').unwrap_or(rest.len());
    &rest[..end]
}

/// Parses a decimal integer, or returns 0. Queries call this several times for each event, so it skips the UTF-8 check of `str::parse`.
fn parse_integer<T: TryFrom<i64> + Default>(text: &[u8]) -> T {
    let (sign, digits) = text.strip_prefix(b"-").map_or((1, text), |digits| (-1, digits));
    let number = digits.iter().try_fold(0_i64, |number, &digit| {
        let digit = i64::from(char::from(digit).to_digit(10)?);
        number.checked_mul(10)?.checked_add(sign * digit)
    });
    number
        .and_then(|number| number.try_into().ok())
        .unwrap_or_default()
}

fn hex_at<const N: usize>(json: &[u8], range: std::ops::Range<usize>) -> [u8; N] {
    json.get(range).and_then(hex::decode).unwrap_or([0; N])
}

/// Unescapes the text between the quotes of a JSON string.
pub(crate) fn decode(raw: &[u8]) -> Option<Cow<'_, str>> {
    let raw = std::str::from_utf8(raw).ok()?;
    if memchr::memchr(b'\\', raw.as_bytes()).is_none() {
        return Some(Cow::Borrowed(raw));
    }
    let mut text = String::with_capacity(raw.len());
    escape::unescape(raw, &mut text);
    Some(Cow::Owned(text))
}

/// Reads `["name","value",…],…]` tag by tag, and yields the name and the value of each.
struct TagReader<'a> {
    rest: &'a [u8],
}

impl<'a> TagReader<'a> {
    /// Returns `true` if a remaining tag has this name, an ASCII letter, and one of these sorted values.
    fn contains(&mut self, letter: u8, values: &[Box<str>]) -> bool {
        let is_match = |(name, value): (&[u8], &[u8])| {
            name == [letter] && decode(value).is_some_and(|value| event::sorted_contains(values, &value))
        };
        if values.len() > SEARCHED_VALUES_MAX {
            return self.any(is_match);
        }
        // Parse the first tags. If more follow, which a comma shows, search the remaining bytes for each value.
        self.by_ref().take(TAGS_PARSED_BEFORE_SEARCH).any(is_match)
            || self.rest.starts_with(b",") && values.iter().any(|value| self.search(letter, value))
    }

    /// Searches for the bytes `["x","value"`. They can only begin a tag: quotes within strings are escaped, and no letter follows
    /// a closing quote. Canonical JSON has one spelling of each value.
    fn search(&self, letter: u8, value: &str) -> bool {
        if value.len() > self.rest.len() {
            return false;
        }

        let mut needle = vec![b'[', b'"', letter, b'"', b','];
        escape::write_string(value, &mut needle);
        // `memmem` is fastest with up to 32 bytes.
        let prefix = &needle[..needle.len().min(32)];
        memchr::memmem::find_iter(self.rest, prefix).any(|start| self.rest[start..].starts_with(&needle))
    }

    /// Returns the string that begins here, as it stands between its quotes.
    fn next_string(&mut self) -> Option<&'a [u8]> {
        let contents = self.rest.strip_prefix(b"\"")?;
        let mut at = 0;
        loop {
            at += escape::plain_prefix_len(contents.get(at..)?);
            match contents.get(at)? {
                b'"' => break,
                b'\\' => at += 2,
                // Canonical bytes have no control characters.
                _ => at += 1,
            }
        }

        let (string, after) = contents.split_at(at);
        self.rest = &after[1..];
        Some(string)
    }

    fn consume_if(&mut self, byte: u8) -> bool {
        let rest = self.rest.strip_prefix(&[byte]);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// The name is empty for an empty tag.
    fn next_tag(&mut self) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        self.consume_if(b',');
        self.rest = self.rest.strip_prefix(b"[")?;
        if self.consume_if(b']') {
            return Some((b"", None));
        }

        let name = self.next_string()?;
        let mut value = None;
        while self.consume_if(b',') {
            let element = self.next_string()?;
            value.get_or_insert(element);
        }
        self.consume_if(b']').then_some((name, value))
    }
}

impl<'a> Iterator for TagReader<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let (name, Some(value)) = self.next_tag()? {
                return Some((name, value));
            }
        }
    }
}

impl EventFields for Canonical<'_> {
    fn id(&self) -> EventId {
        EventId(hex_at(self.0, ID))
    }

    fn pubkey(&self) -> PublicKey {
        PublicKey(hex_at(self.0, PUBKEY))
    }

    fn created_at(&self) -> i64 {
        parse_integer(self.created_at_text())
    }

    fn kind(&self) -> u16 {
        parse_integer(self.kind_text())
    }

    fn any_tag(&self, test: &mut dyn FnMut(char, &str) -> bool) -> bool {
        // An addressable event has exactly one `d` tag, its identifier, so its literal `d` tags are skipped below.
        // A replaceable event has an empty `d` tag in addition to its own (STORE-F05).
        let kind = self.kind();
        let addressable = kind::is_addressable(kind);
        if addressable && test('d', &self.identifier()) || kind::is_replaceable(kind) && test('d', "") {
            return true;
        }
        self.raw_tags().any(|(name, value)| {
            // Canonical JSON escapes no letter.
            event::letter(name)
                .filter(|name| !(addressable && *name == 'd'))
                .is_some_and(|name| decode(value).is_some_and(|value| test(name, &value)))
        })
    }

    fn has_indexed_tag(&self, name: char, values: &[Box<str>]) -> bool {
        match u8::try_from(name) {
            // The `d` tags of an event also depend on its kind.
            Ok(letter) if letter.is_ascii_alphabetic() && letter != b'd' => {
                self.raw_tags().contains(letter, values)
            }
            _ => self.any_tag(&mut |found, value| found == name && event::sorted_contains(values, value)),
        }
    }

    fn any_long_tag(&self, test: &mut dyn FnMut(&str, &str) -> bool) -> bool {
        let mut tags = self.raw_tags().filter(|(name, _)| event::letter(name).is_none());
        tags.any(|(name, value)| {
            decode(name)
                .zip(decode(value))
                .is_some_and(|(name, value)| test(&name, &value))
        })
    }

    fn audience(&self) -> Option<Cow<'_, str>> {
        event::audience::StoredParts::of(self.0).map(|parts| parts.room)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Event, Keys};

    fn indexed(event: &impl EventFields) -> Vec<(char, String)> {
        let mut seen = Vec::new();
        assert!(!event.any_tag(&mut |name, value| {
            seen.push((name, value.to_owned()));
            false
        }));
        seen
    }

    #[test]
    fn integers_are_parsed_as_by_the_standard_library() {
        let limits = [0, i64::MIN, i64::MAX, u16::MAX.into()].map(i128::from);
        let numbers = limits.into_iter().flat_map(|limit| limit - 1..=limit + 1);
        let malformed = ["", "-", "1x", "1:", "/1", "²"].map(String::from);
        for text in numbers.map(|number| number.to_string()).chain(malformed) {
            assert_eq!(
                parse_integer::<i64>(text.as_bytes()),
                text.parse::<i64>().unwrap_or(0)
            );
            assert_eq!(
                parse_integer::<u16>(text.as_bytes()),
                text.parse::<u16>().unwrap_or(0)
            );
        }
    }

    fn agree(event: &Event) {
        let view = Canonical::new(event.json());
        assert_eq!(view.id(), event.id());
        assert_eq!(view.pubkey(), event.pubkey());
        assert_eq!(view.created_at(), event.created_at());
        assert_eq!(view.kind(), event.kind());
        assert_eq!(view.owner(), event.owner());
        assert_eq!(view.expiration(), event.expiration());
        assert_eq!(view.identifier(), event.identifier());
        assert_eq!(indexed(&view), indexed(event), "{event:?}");
    }

    #[test]
    fn the_view_over_stored_bytes_answers_as_the_parsed_event_does() {
        let keys = Keys::from_seed(1);
        let p = keys.public().to_string();
        let tags: [&[&[&str]]; 8] = [
            &[],
            &[&[]],
            &[&[], &["a"], &["t", ""], &["t", "x", "y", "z"], &["tt", "x"]],
            &[
                &["\n", "1"],
                &["\u{e9}", "2"],
                &["\u{1f600}", "3"],
                &["\u{0}", "4"],
                &["\"", "5"],
                &["\\", "6"],
                &["", "7"],
            ],
            &[
                &["t", "a\"b\\c\n\u{1}\u{7f}\u{2028}]},[\"x"],
                &["\u{1}\u{2}", "y"],
                &["]", "["],
            ],
            &[&["d"], &["d", "one"], &["d", "two"], &["e", "x"]],
            &[&["p", "short"], &["p", &p, "relay"], &["p", "ff"]],
            &[
                &["expiration", "soon"],
                &["expiration"],
                &["expiration", "0"],
                &["expiration", "12"],
                &["expiration", "13"],
            ],
        ];
        for tags in tags {
            let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.to_vec()).collect();
            for kind in [0, 1, 1059, 30_000, 39_999, u16::MAX] {
                for created_at in [0, -1, i64::MIN, i64::MAX, 1_700_000_000] {
                    agree(&keys.sign(kind, created_at, &tags, "a \"content\" with [\"t\",\"x\"]"));
                }
            }
        }
    }

    #[test]
    fn store_f13_the_byte_search_finds_the_same_tags_as_the_parser() {
        let texts = [
            "p",
            "d",
            "",
            "x",
            "xy",
            "a value that differs only at its end: 1",
            "a value that differs only at its end: 2",
            "[",
            ",",
            "x\\",
            "x\"",
            "\n\u{1}\u{e9}",
            r#"["p","x"]"#,
        ];
        let keys = Keys::from_seed(1);
        let mut matches = 0;
        for before in [
            0,
            TAGS_PARSED_BEFORE_SEARCH - 1,
            TAGS_PARSED_BEFORE_SEARCH,
            TAGS_PARSED_BEFORE_SEARCH + 1,
        ] {
            for (name, value) in texts.iter().flat_map(|name| texts.map(|value| (*name, value))) {
                let mut tags = vec![vec!["d", "first"]; before];
                tags.extend([vec![name, value, "p", "x"], vec![], vec!["p"]]);
                let event =
                    keys.unsigned(30_000, 1, &tags, r#"["p","x"]"#)
                        .with_audience("p", Some(1), false);
                for (letter, wanted) in texts.iter().flat_map(|wanted| [('p', *wanted), ('d', *wanted)]) {
                    let values = [wanted.into(), "z".into()];
                    let found = Canonical::new(event.stored()).has_indexed_tag(letter, &values);
                    assert_eq!(
                        found,
                        event.has_indexed_tag(letter, &values),
                        "{wanted} in {event:?}"
                    );
                    matches += usize::from(found && letter == 'p');
                }
            }
        }
        assert_eq!(matches, 4 * texts.len());
    }

    #[test]
    fn store_f13_a_long_list_of_tags_is_parsed_only_for_many_values() {
        let event = Keys::from_seed(1).unsigned(3, 1, &vec![vec!["p", "x"]; 100], "");
        for (count, parsed) in [
            (SEARCHED_VALUES_MAX, TAGS_PARSED_BEFORE_SEARCH),
            (SEARCHED_VALUES_MAX + 1, 100),
        ] {
            let values: Vec<Box<str>> = (0..count).map(|value| value.to_string().into()).collect();
            let mut tags = Canonical::new(event.json()).raw_tags();
            assert!(!tags.contains(b'p', &values));
            assert_eq!(100 - tags.count(), parsed);
        }
    }

    #[test]
    fn other_bytes_give_wrong_answers_and_never_a_panic() {
        let keys = Keys::from_seed(1);
        let event = keys.sign(30_000, 5, &[vec!["d", "a\\b"], vec!["\u{e9}", "\n"]], "");
        let json = event.json().to_vec();
        let ask = |bytes: &[u8]| {
            let view = Canonical::new(bytes);
            let _ = (
                view.id(),
                view.pubkey(),
                view.created_at(),
                view.kind(),
                view.owner(),
                view.expiration(),
            );
            indexed(&view);
        };
        for end in 0..json.len() {
            ask(&json[..end]);
            ask(&json[end..]);
            for byte in [0, b'"', b'\\', b',', b'[', b']', 0xff] {
                let mut broken = json.clone();
                broken[end] = byte;
                ask(&broken);
            }
        }
    }
}
