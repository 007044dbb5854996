//! Splits the text of a search into tokens. Phrases and `NEAR` groups become one token each.

use crate::search::{Pattern, Word, is_extension, words};

/// The most words between the phrases of a `NEAR` that has no number.
const DEFAULT_DISTANCE: u32 = 10;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Token<'s> {
    Open,
    Close,
    And,
    Or,
    /// The word `NOT`. Like `AND` and `OR`, it is an operator only in capitals.
    Not,
    /// A `-` before a word, which excludes it.
    Minus,
    /// Characters without white space. An empty text stands in for a sign that has no meaning, and adds no condition.
    Text(&'s str),
    /// A `+` between the parts of a phrase.
    Plus,
    /// A `^` before a phrase.
    Caret,
    /// A phrase in quotes or of several parts.
    Phrase(Pattern),
    /// A whole `NEAR(…)` group.
    Near(Pattern),
    /// The text that is still being typed, with the extension `autocomplete:true`.
    Unfinished(&'s str),
}

impl Token<'_> {
    pub(super) fn is_operand(&self) -> bool {
        matches!(
            self,
            Self::Text(_) | Self::Unfinished(_) | Self::Phrase(_) | Self::Near(_)
        )
    }

    /// Returns a `Text` or `Phrase` as one phrase, if it has words. Each part of a text between `+` signs may end in a
    /// prefix, as in `e*+f`.
    pub(super) fn to_phrase(&self) -> Option<Pattern> {
        match self {
            Self::Text(text) => Pattern::phrase(
                text.split('+')
                    .flat_map(|part| words_of(part, part.ends_with('*')))
                    .collect(),
            ),
            Self::Phrase(phrase) => Some(phrase.clone()),
            _ => None,
        }
    }
}

/// Splits a search into tokens, and skips white space and extensions.
pub(super) fn tokenise(text: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut after_space = true;

    while let Some(first) = rest.chars().next() {
        let length = if first.is_whitespace() {
            first.len_utf8()
        } else if after_space && let Some(extension) = extension(rest) {
            extension.len()
        } else {
            let (token, length) = first_token(rest, after_space);
            if let Some(token) = token {
                push(&mut tokens, token);
            }
            length
        };
        after_space = first.is_whitespace();
        rest = &rest[length..];
    }

    // A `+` or `^` that `push` could not join with a phrase has no meaning.
    for token in tokens
        .iter_mut()
        .filter(|token| matches!(token, Token::Plus | Token::Caret))
    {
        *token = Token::Text("");
    }
    tokens
}

/// Appends a token, or joins it with a `^` or a `+` before it.
fn push<'s>(tokens: &mut Vec<Token<'s>>, token: Token<'s>) {
    match &mut tokens[..] {
        // `^a` becomes one phrase that must be at the start of the text.
        [.., last @ Token::Caret] if let Some(phrase) = token.to_phrase() => {
            *last = Token::Phrase(Pattern {
                is_first: true,
                ..phrase
            });
        }
        // `a + b` extends the phrase before the `+`. If there is no such phrase, the `+` stays unjoined.
        [.., before, Token::Plus] if let Some(more) = token.to_phrase() => {
            if matches!(before, Token::Text(_))
                && let Some(phrase) = before.to_phrase()
            {
                *before = Token::Phrase(phrase);
            }
            let Token::Phrase(phrase) = before else {
                return tokens.push(token);
            };
            // Outside `NEAR`, a pattern has exactly one phrase. Append the new words to it, and drop the `+`.
            phrase.phrases[0].extend(more.phrases.into_iter().flatten());
            tokens.pop();
        }
        _ => tokens.push(token),
    }
}

/// The extension with which a text begins.
fn extension(text: &str) -> Option<&str> {
    text.split(char::is_whitespace)
        .next()
        .filter(|token| is_extension(token))
}

/// Returns the first token of a text, or `None` for a character that is ignored, and its length in bytes.
/// `after_space` is also `true` at the start of the search.
fn first_token(text: &str, after_space: bool) -> (Option<Token<'_>>, usize) {
    match text.as_bytes()[0] {
        b'(' => (Some(Token::Open), 1),
        b')' => (Some(Token::Close), 1),
        b'"' => match text[1..].split_once('"') {
            Some((inside, after)) => {
                let has_star = after.starts_with('*');
                let token =
                    Pattern::phrase(words_of(inside, has_star)).map_or(Token::Text(""), Token::Phrase);
                // The length includes both quotes and any star.
                (Some(token), inside.len() + 2 + usize::from(has_star))
            }
            None => (None, 1),
        },
        // A `^` must touch its phrase. Emoticons such as `^^` and `^_^` are ordinary text.
        b'^' if text[1..].starts_with(|next: char| !next.is_whitespace() && !"^_-.".contains(next)) => {
            (Some(Token::Caret), 1)
        }
        // A `+` that touches only the next word is ordinary text.
        b'+' if !after_space || text[1..].starts_with(char::is_whitespace) => (Some(Token::Plus), 1),
        b'N' if let Some((pattern, length)) = near(text) => (Some(Token::Near(pattern)), length),
        // Any number of dashes before an operand is one `Minus`. Dashes that stand alone are ignored.
        b'-' if after_space => {
            let after = text.trim_start_matches('-');
            let excludes = after.starts_with(|character: char| !character.is_whitespace());
            (excludes.then_some(Token::Minus), text.len() - after.len())
        }
        _ => {
            let ends = |character: char| character.is_whitespace() || matches!(character, '"' | '(' | ')');
            let (text, after) = text.split_at(text.find(ends).unwrap_or(text.len()));

            // In `a+"b c"`, the `+` is the next token.
            let before_plus = text
                .strip_suffix('+')
                .filter(|text| !text.is_empty() && after.starts_with('"'));
            let text = before_plus.unwrap_or(text);

            let token = match text {
                "AND" => Token::And,
                "OR" => Token::Or,
                "NOT" => Token::Not,
                _ => Token::Text(text),
            };
            (Some(token), text.len())
        }
    }
}

/// Reads `NEAR(phrase phrase …, distance)`, and returns its length in bytes too. Returns `None` if the text does not
/// begin with a well-formed group, and `NEAR` is then an ordinary word.
fn near(text: &str) -> Option<(Pattern, usize)> {
    let rest = text.strip_prefix("NEAR(")?;
    // Find the first parenthesis outside quotes. It must be the closing one.
    let mut is_quoted = false;
    let end = rest.find(|character| {
        is_quoted ^= character == '"';
        !is_quoted && matches!(character, '(' | ')')
    })?;
    // The group is all of the text except what follows its closing parenthesis.
    let length = text.len() - rest[end..].strip_prefix(')')?.len();

    // A number after the last comma is the distance.
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (inside, distance) = match rest[..end].rsplit_once(',') {
        Some((inside, number)) if is_number(number.trim()) => {
            (inside, number.trim().parse().unwrap_or(u32::MAX))
        }
        _ => (&rest[..end], DEFAULT_DISTANCE),
    };

    let mut phrases = Vec::new();
    for token in tokenise(inside) {
        // Only phrases are allowed inside. An operand without words is skipped. With an operator or a `^`, the group is
        // not well-formed.
        match token.to_phrase() {
            Some(phrase) if !phrase.is_first => phrases.extend(phrase.phrases),
            None if token.is_operand() => {}
            _ => return None,
        }
    }

    let pattern = Pattern {
        phrases,
        distance,
        is_first: false,
    };
    (!pattern.phrases.is_empty()).then_some((pattern, length))
}

/// The normalised words of a text. With `has_star`, the last one is a prefix.
pub(super) fn words_of(text: &str, has_star: bool) -> Vec<Word> {
    let mut words: Vec<_> = words::list(text)
        .into_iter()
        .map(|text| Word {
            text,
            is_prefix: false,
        })
        .collect();
    if let Some(last) = words.last_mut() {
        // In scripts without spaces, such as Chinese, each character is a word of its own, so a star adds nothing.
        last.is_prefix = has_star && !words::is_alone(&last.text);
    }
    words
}
