//! The meaning of a search (NIP-50, STORE-S01 to S07): one grammar, one way to divide a text into words, and one table of the
//! kinds that can be searched. An index and the live subscriptions share them.

mod expression;
mod grammar;
mod kinds;
mod matcher;
mod pattern;
mod text;
mod words;

pub use expression::Expression;
pub use matcher::{Candidate, Matcher};
pub use pattern::{Pattern, Word};
pub use text::{name, text};
pub use words::{Words, list as words};

use esker_nostr::Filter;

/// The most words of a search.
pub const WORDS_MAX: usize = 64;

/// A search with more words than [`WORDS_MAX`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a search may have at most {WORDS_MAX} words, and this one has {0}")]
pub struct TooManyWords(usize);

/// True if a filter has a search that constrains it (STORE-S01).
pub fn searches(filter: &Filter) -> bool {
    filter.search.as_deref().is_some_and(constrains)
}

/// True if a search constrains anything besides its extensions (STORE-S01). A token `key:value` with a lower-case key
/// is an extension, unless it is a link, such as `https://…` or `lightning:…`.
pub fn constrains(search: &str) -> bool {
    search.split_whitespace().any(|token| !is_extension(token))
}

/// The schemes of well-known links that have no `//`.
const SCHEMES: &[&str] = &[
    "bitcoin",
    "bitcoincash",
    "blossom",
    "cashu",
    "data",
    "did",
    "doi",
    "ethereum",
    "geo",
    "ipfs",
    "ipns",
    "isbn",
    "lightning",
    "liquidnetwork",
    "litecoin",
    "lnurl",
    "magnet",
    "mailto",
    "matrix",
    "monero",
    "nostr",
    "sip",
    "sms",
    "spotify",
    "tel",
    "urn",
    "xmpp",
];

/// Returns `true` for a NIP-50 extension such as `language:en`, which is an option and not a word to search for.
fn is_extension(token: &str) -> bool {
    token.split_once(':').is_some_and(|(key, value)| {
        !key.is_empty()
            && !SCHEMES.contains(&key)
            && key.bytes().all(|byte| byte.is_ascii_lowercase())
            && !value.is_empty()
            && !value.starts_with("//")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_s01_a_search_made_only_of_extensions_constrains_nothing() {
        assert!(!constrains(""));
        assert!(!constrains("  "));
        assert!(!constrains("include:spam language:en"));
        assert!(constrains("include:spam best"));
        assert!(constrains("https://example.com"));
        assert!(
            [
                "nostr:npub1xyz",
                "lightning:lnbc1",
                "mailto:a@b.c",
                "magnet:?xt=urn"
            ]
            .into_iter()
            .all(constrains)
        );
        assert!(constrains("NASA:cool"));
        assert!(constrains("key:"));
        assert_eq!(Expression::parse("include:spam"), Ok(None));
    }

    #[test]
    fn store_s04_a_search_matches_the_words_of_a_text() {
        let matches = |search: &str, text: &str| {
            let search = Expression::parse(search).expect("few words").expect("a word");
            search.matches(&Words::of(text))
        };
        let text = "Pizza with pineapple, said Bob. 東京都に行く";
        for search in [
            "pizza",
            "PIZZA pineapple",
            "\"pizza with\"",
            "pine*",
            "pasta OR pizza",
            "pizza -pasta",
            "pizza NOT \"with bob\"",
            "(pasta OR pizza) AND (bob OR alice)",
            "include:spam pizza",
            "東京",
            "-pasta",
        ] {
            assert!(matches(search, text), "{search}");
        }
        for search in [
            "pasta",
            "pizza pasta",
            "\"pizza pineapple\"",
            "pineapples*",
            "-pizza",
            "pizza -\"with pineapple\"",
            "京東",
            "!!!",
        ] {
            assert!(!matches(search, text), "{search}");
        }
    }

    #[test]
    fn store_s04_a_search_has_a_limited_number_of_words() {
        assert!(Expression::parse(&"a ".repeat(WORDS_MAX)).is_ok());
        for search in [
            "a ".repeat(65),
            "-a*".repeat(65),
            format!("\"{}\"", "a ".repeat(65)),
        ] {
            let error = Expression::parse(&search).expect_err("too many").to_string();
            assert_eq!(error, "a search may have at most 64 words, and this one has 65");
        }
    }
}
