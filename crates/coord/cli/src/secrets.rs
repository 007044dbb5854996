//! Standard error without secrets. Errors and logs quote what the user has written, and end up in bug reports (RELAY-41).

use std::io::{self, Write};

pub use esker_support::redact::url as redact_url;
use esker_support::{redact, text::without_secret_keys};

/// A writer to standard error that removes secrets, and puts the running program's name into quoted commands. Each
/// write must be a whole message, because a secret that is split between writes would not be recognised.
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let shown = crate::program::with_own_name(&hide(&String::from_utf8_lossy(message)));
        io::stderr().write_all(shown.as_bytes()).map(|()| message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a message without Nostr secret keys, the passwords in its URLs, and the queries of relays' URLs.
pub fn hide(message: &str) -> String {
    let words = message.split_inclusive(|letter: char| letter.is_whitespace() || letter == '"');
    // A URL without a query keeps its path, because the path of the relay's own URL is public.
    let shown = |word: &str| {
        if word.contains('?') {
            without_password(&redact::text(word))
        } else {
            without_password(word)
        }
    };
    without_secret_keys(&words.map(shown).collect::<String>())
}

/// A URL without its password. Other texts stay as they are.
pub fn without_password(text: &str) -> String {
    // Split after the scheme's colon, so that the next colon is the one before a password. A mistyped PostgreSQL URL
    // may lack `://`, and a list of libpq keywords has no scheme at all.
    let scheme_end = text.find("://").or_else(|| text.find("postgres"));
    let Some((scheme, rest)) = scheme_end
        .map(|end| text.split_at(end + 1))
        .or_else(|| text.contains("password=").then_some(("", text)))
    else {
        return text.to_owned();
    };

    // The form `user:password@host`.
    let mut rest = match (rest.find(':'), rest.rfind('@')) {
        (Some(colon), Some(at)) if colon < at => format!("{}:…{}", &rest[..colon], &rest[at..]),
        _ => rest.to_owned(),
    };

    // The form `password=…`, in a query or among libpq's keywords.
    if let Some(start) = rest.find("password=").map(|name| name + "password=".len()) {
        // The password ends at the next `&`, or else before the punctuation that closes the text.
        let end = rest[start..].find('&').map(|end| start + end);
        let word_end = rest
            .trim_end_matches([' ', '\n', '"', '`', '\'', ':'])
            .len()
            .max(start);
        rest.replace_range(start..end.unwrap_or(word_end), "…");
    }
    format!("{scheme}{rest}")
}

#[cfg(test)]
mod tests {
    use super::hide;

    #[test]
    fn relay_41_messages_have_no_passwords_or_secret_keys() {
        for (message, shown) in [
            (
                "`postgres://me:a?b@c@db:5432/app`: no",
                "`postgres://me:…@db:5432/app`: no",
            ),
            ("postgres:me:secret@db/app", "postgres:…@db/app"),
            (
                r#"{"a":"postgres://db/app?password=x","b":"c"}"#,
                r#"{"a":"postgres://db/app?password=…","b":"c"}"#,
            ),
            (
                "postgres://db/app?password=x&user=me",
                "postgres://db/app?password=…&user=me",
            ),
            ("host=db password=x user=me", "host=db password=… user=me"),
            ("`nsec1abc` is no key", "`nsec1…` is no key"),
        ] {
            assert_eq!(hide(message), shown);
        }
        let harmless = "postgres://me@db:5432/app, ws://[::1]:7447 and mailto:me@example.com";
        assert_eq!(hide(harmless), harmless);
    }
}
