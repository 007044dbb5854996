//! Free text of callers in a form that Postgres accepts: without NUL, and as keys short enough for an index.

use std::borrow::Cow;

use sha2::{Digest, Sha256};

/// Marks a replaced letter.
const ESCAPE: char = '\u{1}';

/// The longest key in an index, in bytes. An index entry has space for it beside the other columns.
const MAX_KEY_BYTES: usize = 512;

/// Replaces NUL by the escape and `0`, and the escape itself by the escape and `1`.
pub(crate) fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(['\0', ESCAPE]) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len() + 8);
    for letter in text.chars() {
        match letter {
            '\0' => escaped.extend([ESCAPE, '0']),
            ESCAPE => escaped.extend([ESCAPE, '1']),
            other => escaped.push(other),
        }
    }
    Cow::Owned(escaped)
}

/// Reverses [`escape`].
pub(crate) fn unescape(text: String) -> String {
    if !text.contains(ESCAPE) {
        return text;
    }

    let mut letters = text.chars();
    let mut plain = String::with_capacity(text.len());
    while let Some(letter) = letters.next() {
        match letter {
            ESCAPE => plain.push(if letters.next() == Some('0') { '\0' } else { ESCAPE }),
            other => plain.push(other),
        }
    }
    plain
}

/// A name in the form that an index can hold.
#[derive(Debug, PartialEq)]
pub(crate) struct IndexKey<'n> {
    /// The escaped name, or the digest of a long one.
    pub(crate) key: Cow<'n, str>,
    /// The escaped name, if `key` is its digest.
    pub(crate) long_name: Option<Cow<'n, str>>,
}

impl<'n> IndexKey<'n> {
    pub(crate) fn of(name: &'n str) -> Self {
        let escaped = escape(name);
        if escaped.len() <= MAX_KEY_BYTES {
            return Self {
                key: escaped,
                long_name: None,
            };
        }
        // No escaped text has `#` after the escape, so that no name equals a digest.
        let key = format!("{ESCAPE}#{}", const_hex::encode(Sha256::digest(name.as_bytes())));
        Self {
            key: Cow::Owned(key),
            long_name: Some(escaped),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_06_every_local_name_is_stored_without_loss() {
        let texts = [
            "",
            "plain",
            "a\0b",
            "\u{1}",
            "\u{1}0",
            "\0\u{1}\0",
            "\u{1}1\0",
            "é\0",
        ];
        for (i, text) in texts.iter().enumerate() {
            let escaped = escape(text);
            assert!(!escaped.contains('\0'), "{text:?}");
            assert_eq!(unescape(escaped.clone().into_owned()), *text);
            assert!(
                texts[..i].iter().all(|earlier| escape(earlier) != escaped),
                "{text:?}"
            );
        }
    }

    #[test]
    fn cx_06_a_name_too_long_for_an_index_has_a_unique_key() {
        let (long, longer) = ("n".repeat(513), "n".repeat(5000));
        assert_eq!(
            IndexKey::of(&long[..512]),
            IndexKey {
                key: Cow::Borrowed(&long[..512]),
                long_name: None
            }
        );
        let IndexKey {
            key: short,
            long_name: beside,
        } = IndexKey::of(&long);
        assert!(short.len() < 100 && beside.as_deref() == Some(long.as_str()));
        assert_ne!(short, IndexKey::of(&longer).key);
        // A name that equals another's key gets a different key.
        assert_ne!(IndexKey::of(&short).key, short);
    }
}
