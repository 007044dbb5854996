//! A search as a tree.

use super::{Pattern, TooManyWords, WORDS_MAX, Words, constrains, grammar};

/// A search that was understood. Any text is one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expression {
    /// These words at their places.
    Pattern(Pattern),
    /// All of these.
    All(Vec<Expression>),
    /// At least one of these. An empty list matches nothing.
    Any(Vec<Expression>),
    /// Anything but this.
    Not(Box<Expression>),
}

impl Expression {
    /// Understands the text of a search. It is `None` if the text has nothing but extensions.
    pub fn parse(text: &str) -> Result<Option<Self>, TooManyWords> {
        if !constrains(text) {
            return Ok(None);
        }
        let search = grammar::parse(text);
        match search.words() {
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

    fn words(&self) -> usize {
        match self {
            Self::Pattern(pattern) => pattern.words().count(),
            Self::All(parts) | Self::Any(parts) => parts.iter().map(Self::words).sum(),
            Self::Not(part) => part.words(),
        }
    }
}
