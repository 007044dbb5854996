//! Reads the URLs by which clients name a relay (STORE-D06).

use std::cell::Cell;

use url::{Position, SyntaxViolation, Url};

/// Parses a URL, unless a parser has to guess its meaning, as for a backslash or a missing `//`. Parsers guess
/// differently, so such a text may name another server for its author.
pub fn parse(text: &str) -> Option<Url> {
    let is_guessed = Cell::new(false);
    let note = |violation| {
        if matches!(
            violation,
            SyntaxViolation::Backslash | SyntaxViolation::ExpectedDoubleSlash
        ) {
            is_guessed.set(true);
        }
    };

    let text = text.trim();
    let url = Url::options()
        .syntax_violation_callback(Some(&note))
        .parse(text)
        .ok()?;
    (url.has_host() && !is_guessed.get() && !text.contains(char::is_whitespace)).then_some(url)
}

/// Returns the URL as the WHATWG standard writes it, without a fragment and without slashes at the end of its path.
/// Other text only loses its surrounding white space.
pub fn normalise(text: &str) -> String {
    match parse(text) {
        Some(url) => {
            let query = &url[Position::AfterPath..Position::AfterQuery];
            [url[..Position::AfterPath].trim_end_matches('/'), query].concat()
        }
        None => text.trim().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::normalise;

    #[test]
    fn store_d06_a_relay_url_has_one_spelling() {
        for url in [
            "wss://relay.example",
            "wss://relay.example/",
            "WSS://Relay.Example//",
            "wss://relay.example:443",
            "wss://relay.example:443/",
            "wss://relay.example:/",
            "wss://relay.example/#top",
            " wss://relay.example\n",
        ] {
            assert_eq!(normalise(url), "wss://relay.example", "{url:?}");
        }
        assert_eq!(normalise("ws://Relay.example:80/"), "ws://relay.example");
        assert_eq!(normalise("ws://relay.example:443/"), "ws://relay.example:443");
        assert_eq!(
            normalise("wss://relay.example:07777/Path/"),
            "wss://relay.example:7777/Path"
        );
        assert_eq!(
            normalise("wss://relay.example/?Key=A/"),
            "wss://relay.example?Key=A/"
        );
        assert_eq!(normalise("wss://relay.example?x#y?z"), "wss://relay.example?x");
        assert_eq!(normalise("ws://[::1]:80/"), "ws://[::1]");
        assert_eq!(normalise("ws://[::1]"), "ws://[::1]");
        assert_eq!(normalise("ws://[FE80::1]:7777"), "ws://[fe80::1]:7777");
        assert_eq!(
            normalise("wss://User:Pass@Relay.example:443"),
            "wss://User:Pass@relay.example"
        );
    }

    #[test]
    fn store_d06_urls_of_different_relays_stay_different() {
        let own = normalise("wss://relay.example");
        for url in [
            "ws://relay.example",
            "wss://relay.example:80",
            "wss://relay.example/inbox",
            "wss://relay.example.org",
            "wss://a.relay.example",
            "relay.example",
            "wss:relay.example",
            "wss:///relay.example",
            "wss://relay.example\\",
            "wss://relay.\nexample",
            "wss://user@relay.example",
            "wss://",
            "://relay.example",
            "",
        ] {
            assert_ne!(normalise(url), own, "{url:?}");
        }
    }

    #[test]
    fn store_d06_a_name_a_path_and_an_address_equal_their_encoded_forms() {
        for (url, normal) in [
            ("wss://Bücher.example", "wss://xn--bcher-kva.example"),
            ("wss://relay.example/ü", "wss://relay.example/%C3%BC"),
            ("wss://relay.example/a/../b", "wss://relay.example/b"),
            ("ws://[0:0:0:0:0:0:0:1]", "ws://[::1]"),
        ] {
            assert_eq!([normalise(url), normalise(normal)], [normal; 2]);
        }
    }
}
