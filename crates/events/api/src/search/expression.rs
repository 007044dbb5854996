//! A full-text search (NIP-50), parsed into a tree of boolean operators over word patterns.

use super::{Pattern, TooManyWords, WORDS_MAX, Words, constrains, grammar};

/// A parsed search. Every text parses, so a search has no syntax errors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expression {
    /// A word, a phrase, or phrases that are near each other.
    Pattern(Pattern),
    /// All of these.
    All(Vec<Expression>),
    /// At least one of these. An empty list matches nothing.
    Any(Vec<Expression>),
    /// Anything but this.
    Not(Box<Expression>),
}

impl Expression {
    /// Parses the text of a search. Returns `None` if the text has nothing but NIP-50 extensions, which are options
    /// such as `language:en`.
    pub fn parse(text: &str) -> Result<Option<Self>, TooManyWords> {
        if !constrains(text) {
            return Ok(None);
        }

        let search = grammar::parse(text);
        match search.word_count() {
            words if words > WORDS_MAX => Err(TooManyWords(words)),
            _ => Ok(Some(search)),
        }
    }

    /// True if a text with these words matches.
    pub fn matches(&self, words: &Words) -> bool {
        match self {
            Self::Pattern(pattern) => pattern.is_in(words),
            Self::All(parts) => parts.iter().all(|part| part.matches(words)),
            Self::Any(parts) => parts.iter().any(|part| part.matches(words)),
            Self::Not(part) => !part.matches(words),
        }
    }

    fn word_count(&self) -> usize {
        match self {
            Self::Pattern(pattern) => pattern.words().count(),
            Self::All(parts) | Self::Any(parts) => parts.iter().map(Self::word_count).sum(),
            Self::Not(part) => part.word_count(),
        }
    }
}
