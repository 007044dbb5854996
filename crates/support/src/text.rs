//! Texts from strangers and from users, made safe to show to a person.

use std::{borrow::Cow, fmt::Write as _};

/// True for a character that changes the direction of the text around it.
pub fn is_direction_mark(letter: char) -> bool {
    matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn is_unsafe(letter: char) -> bool {
    letter.is_control() || is_direction_mark(letter)
}

/// Escapes control characters and direction marks, so that a text cannot change a terminal, begin a new line, or
/// reverse what follows it.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_unsafe(letter) {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Escapes the same characters in JSON, where that does not change the value. JSON already escapes those below U+0020
/// in its strings.
pub fn printable_json(json: &str) -> Cow<'_, str> {
    let is_raw = |letter: char| letter > ' ' && is_unsafe(letter);
    if !json.contains(is_raw) {
        return json.into();
    }

    let mut shown = String::with_capacity(json.len());
    for letter in json.chars() {
        if is_raw(letter) {
            let _ = write!(shown, "\\u{:04x}", u32::from(letter));
        } else {
            shown.push(letter);
        }
    }
    shown.into()
}

/// The first characters of a text.
pub fn cut(text: &str, characters: usize) -> &str {
    text.char_indices()
        .nth(characters)
        .map_or(text, |(end, _)| &text[..end])
}

/// Shortens a text of more than `most` characters to its first `head` and its last `tail`, with an ellipsis
/// between them.
pub fn elide(text: &str, most: usize, head: usize, tail: usize) -> String {
    if cut(text, most).len() == text.len() {
        return text.to_owned();
    }
    let before_tail = cut(text, text.chars().count().saturating_sub(tail));
    format!("{}…{}", cut(text, head), &text[before_tail.len()..])
}

/// Replaces each secret key (`nsec1…`) by its prefix, so that a message can quote what a user has pasted.
pub fn without_secret_keys(text: &str) -> String {
    const PREFIX: &str = "nsec1";
    let mut shown = String::new();
    let mut rest = text;
    while let Some(start) = rest.to_ascii_lowercase().find(PREFIX) {
        let (before, key) = rest.split_at(start + PREFIX.len());
        rest = key.trim_start_matches(|letter: char| letter.is_ascii_alphanumeric());
        shown.push_str(before);
        if rest.len() < key.len() {
            shown.push('…');
        }
    }
    shown + rest
}

#[cfg(test)]
mod tests {
    use super::{elide, printable, printable_json, without_secret_keys};

    #[test]
    fn only_a_long_text_is_elided() {
        assert_eq!(elide("äbcdé", 5, 2, 1), "äbcdé");
        assert_eq!(elide("äbcdé", 4, 2, 1), "äb…é");
        assert_eq!(elide("äbcdé", 4, 4, 0), "äbcd…");
    }

    #[test]
    fn relay_42_controls_and_direction_marks_are_escaped() {
        assert_eq!(printable("a\n\u{9b}\u{202e}é"), r"a\n\u{9b}\u{202e}é");
        let json = "{\n \"a\": \"\u{7f}\u{9b}2J\u{2067} é\"}";
        let shown = printable_json(json);
        assert_eq!(shown, "{\n \"a\": \"\\u007f\\u009b2J\\u2067 é\"}");
        let value = |json: &str| serde_json::from_str::<serde_json::Value>(json).unwrap();
        assert_eq!(value(&shown), value(json));
    }

    #[test]
    fn relay_41_secret_keys_are_left_out() {
        assert_eq!(
            without_secret_keys("`nostr:nsec1abc,NSEC1XYZ` npub1abc nsec1…"),
            "`nostr:nsec1…,NSEC1…` npub1abc nsec1…"
        );
    }
}
