//! Makes text from clients and users safe to show to a person.

use std::borrow::Cow;

use esker_support::text;

/// True for a character that changes the direction of the text around it.
pub fn is_direction_mark(letter: char) -> bool {
    text::is_direction_mark(letter)
}

/// Escapes control characters and direction marks, so that a text cannot change a terminal, begin a new line, or
/// reverse what follows it.
pub fn printable(text: &str) -> String {
    text::printable(text)
}

/// Escapes the same characters in JSON, where that does not change the value. JSON already escapes those below U+0020
/// in its strings.
pub fn printable_json(json: &str) -> Cow<'_, str> {
    text::printable_json(json)
}

/// Replaces each secret key (`nsec1…`) by its prefix, so that a message can quote what a user has pasted.
pub fn without_secret_keys(text: &str) -> String {
    text::without_secret_keys(text)
}

/// True if a text has something that begins like a secret key, and is as long as one.
pub fn has_secret_key(text: &str) -> bool {
    // A key has 58 characters after `nsec1`, which shrink to the three bytes of `…`. The threshold is slightly
    // lower than that saving, so a key that lacks a few characters counts too.
    text.len() > without_secret_keys(text).len() + 50
}
