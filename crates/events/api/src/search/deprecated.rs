//! `Search`, the deprecated public form of a parsed search. It remains for programs that use an earlier release.
//!
//! It is converted from `Expression`, the current form, and cannot express `NEAR`, `^` or a prefix inside a phrase.

#![expect(deprecated, reason = "it is defined here")]

use super::{Expression, TooManyWords, Word, Words};

/// A search that was understood. Any text is one.
#[deprecated(note = "it ignores where words stand; use `Matcher`")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Search {
    /// These words, one after the other.
    Phrase(Vec<String>),
    /// A word that begins with this.
    Prefix(String),
    /// All of these.
    All(Vec<Search>),
    /// At least one of these. An empty list matches nothing.
    Any(Vec<Search>),
    /// Anything but this.
    Not(Box<Search>),
}

impl Search {
    /// Parses a search. Returns `None` if the text has nothing but NIP-50 extensions, such as `language:en`.
    pub fn parse(text: &str) -> Result<Option<Self>, TooManyWords> {
        Ok(Expression::parse(text)?.as_ref().map(Self::like))
    }

    /// True if a text with these words matches.
    pub fn matches(&self, words: &Words) -> bool {
        match self {
            Self::Phrase(phrase) => words.has_phrase(phrase),
            Self::Prefix(prefix) => words.has_prefix(prefix),
            Self::All(parts) => parts.iter().all(|part| part.matches(words)),
            Self::Any(parts) => parts.iter().any(|part| part.matches(words)),
            Self::Not(part) => !part.matches(words),
        }
    }

    /// The closest `Search` to an expression. A pattern that it cannot express requires only that all its words occur.
    fn like(expression: &Expression) -> Self {
        let of_word = |word: &Word| match word.text.clone() {
            text if word.is_prefix => Self::Prefix(text),
            text => Self::Phrase(vec![text]),
        };
        match expression {
            Expression::Pattern(pattern) => match pattern.as_phrase() {
                Some([word]) => of_word(word),
                Some(words) if !words.iter().any(|word| word.is_prefix) => {
                    Self::Phrase(words.iter().map(|word| word.text.clone()).collect())
                }
                _ => Self::All(pattern.words().map(of_word).collect()),
            },
            Expression::All(parts) => Self::All(parts.iter().map(Self::like).collect()),
            Expression::Any(parts) => Self::Any(parts.iter().map(Self::like).collect()),
            Expression::Not(part) => Self::Not(Box::new(Self::like(part))),
        }
    }
}

#[test]
fn rel_01_the_released_form_of_a_search_is_still_made() {
    let phrase = Search::Phrase(vec!["a".into(), "b".into()]);
    let search = Search::All(vec![phrase, Search::Not(Box::new(Search::Prefix("c".into())))]);
    assert!(search.matches(&Words::of("a b")) && !search.matches(&Words::of("a b cd")));
    assert_eq!(Search::parse("\"a b\" -c*"), Ok(Some(search)));
}
