//! The grammar of a search, which is that of SQLite's FTS5 and `-word` (STORE-S04).
//! Every text is a search. An operator without operands is an ordinary word, and a lone quote or parenthesis is ignored.
//!
//! [`parse`] splits the text into tokens. It removes the parentheses that would be syntax errors, and turns such
//! operators into ordinary words. So the recursive descent that follows cannot fail.
//!
//! From the loosest binding to the tightest, a search has `OR`, then `AND` (also implied by white space), then `NOT` or
//! `-`. An operand is a word, a `"phrase"`, words joined by `+` into a phrase, a prefix such as `piz*`, a `^phrase` at
//! the start of the text, or `NEAR(a b, 5)`. An *extension* (NIP-50) is an option such as `language:en`, and yields no
//! token.
//!
//! The parsing functions consume tokens from the front of `rest`, and return `None` for a part without words, which
//! adds no condition.

mod tokens;

use self::tokens::{Token, tokenise, words_of};
use super::{Expression, Pattern};

/// The deepest nesting of parentheses. Deeper ones are ignored.
const DEPTH_MAX: usize = 32;

/// Parses a search. It never fails.
pub(super) fn parse(text: &str) -> Expression {
    let mut tokens = tokenise(text);
    remove_stray_parentheses(&mut tokens);
    demote_stray_operators(&mut tokens);

    // With autocompletion, the last word may be incomplete, so it also matches as a prefix.
    if text.split_whitespace().any(|token| token == "autocomplete:true")
        && let Some(last @ &mut Token::Text(_)) = tokens.last_mut()
        && let Token::Text(text) = *last
    {
        *last = Token::Unfinished(text);
    }

    let mut rest = &tokens[..];
    // A search without a word matches nothing.
    alternatives(&mut rest).unwrap_or(Expression::Any(Vec::new()))
}

/// Removes parentheses that have no partner, that are too deep, or that have nothing inside.
fn remove_stray_parentheses(tokens: &mut Vec<Token<'_>>) {
    let mut kept = vec![true; tokens.len()];
    // The index of each open parenthesis, and whether anything is inside it.
    let mut open: Vec<(usize, bool)> = Vec::new();

    for (at, token) in tokens.iter().enumerate() {
        // `has_content` is true if this token gives the enclosing parentheses some content. A nested group does so only
        // if it has content itself, so `(())` is removed entirely.
        let has_content = match token {
            Token::Open => {
                open.push((at, false));
                continue;
            }
            Token::Close => {
                let opened = open.pop();
                let has_content = opened.is_some_and(|(_, has_content)| has_content);
                if !has_content || open.len() >= DEPTH_MAX {
                    kept[at] = false;
                    if let Some((opened, _)) = opened {
                        kept[opened] = false;
                    }
                }
                has_content
            }
            _ => true,
        };
        if let Some((_, inside)) = open.last_mut() {
            *inside |= has_content;
        }
    }

    // The parentheses that are still open have no partner.
    for (opened, _) in open {
        kept[opened] = false;
    }
    let mut kept = kept.into_iter();
    tokens.retain(|_| kept.next() == Some(true));
}

/// Turns each operator that lacks an operand into an ordinary word. A lone `-` becomes an empty text.
fn demote_stray_operators(tokens: &mut [Token<'_>]) {
    for at in 0..tokens.len() {
        let has_right_operand = tokens
            .get(at + 1)
            .is_some_and(|next| next.is_operand() || matches!(next, Token::Open | Token::Not | Token::Minus));
        let has_left_operand = at > 0 && (tokens[at - 1].is_operand() || tokens[at - 1] == Token::Close);

        tokens[at] = Token::Text(match tokens[at] {
            Token::And if !(has_left_operand && has_right_operand) => "and",
            Token::Or if !(has_left_operand && has_right_operand) => "or",
            Token::Not if !has_right_operand => "not",
            Token::Minus if !has_right_operand => "",
            _ => continue,
        });
    }
}

/// Parses conjunctions separated by `OR`. Returns `None` if they contain no search term.
fn alternatives(rest: &mut &[Token<'_>]) -> Option<Expression> {
    let mut found = Vec::new();
    loop {
        found.extend(conjunction(rest));
        match rest.split_first() {
            Some((Token::Or, after)) => *rest = after,
            _ => return combine(found, Expression::Any),
        }
    }
}

/// Parses the parts that must all match, up to the next `OR` or closing parenthesis. A *part* is an operand or a group
/// in parentheses.
fn conjunction(rest: &mut &[Token<'_>]) -> Option<Expression> {
    let mut found = Vec::new();
    // True if a negation applies to the next part.
    let mut is_excluded = false;
    // True if the previous token ended a part, so that a `NOT` stands between two parts.
    let mut follows_part = false;

    while let Some((token, after)) = rest
        .split_first()
        .filter(|(token, _)| !matches!(token, Token::Or | Token::Close))
    {
        *rest = after;
        let part = match token {
            // As in FTS5, `a NOT b c` means `a NOT (b c)`: the `NOT` covers all operands that follow it directly.
            Token::Not if follows_part && after.first().is_some_and(Token::is_operand) => {
                let count = after.iter().take_while(|token| token.is_operand()).count();
                let (operands, after) = after.split_at(count);
                *rest = after;
                is_excluded = true;
                combine(operands.iter().filter_map(operand).collect(), Expression::All)
            }
            Token::And | Token::Not | Token::Minus => {
                // `NOT` and `-` negate the next part, and two negations cancel each other. `AND` changes nothing.
                is_excluded ^= *token != Token::And;
                follows_part = false;
                continue;
            }
            Token::Open => {
                let inside = alternatives(rest);
                // Skip the closing parenthesis, which `remove_stray_parentheses` guarantees.
                *rest = rest.get(1..).unwrap_or_default();
                inside
            }
            token => operand(token),
        };

        found.extend(part.map(|part| {
            if is_excluded {
                Expression::Not(Box::new(part))
            } else {
                part
            }
        }));
        is_excluded = false;
        follows_part = true;
    }
    combine(found, Expression::All)
}

/// The condition of an operand, or `None` if it has no words.
fn operand(token: &Token<'_>) -> Option<Expression> {
    match token {
        Token::Text(text) => plain(text),
        Token::Unfinished(text) => {
            // An exact match satisfies both forms, and so ranks above a longer word.
            let forms = [plain(text), plain(&format!("{text}*"))];
            combine(forms.into_iter().flatten().collect(), Expression::Any)
        }
        Token::Phrase(pattern) | Token::Near(pattern) => Some(Expression::Pattern(pattern.clone())),
        _ => None,
    }
}

/// Parses a text without white space:
///
/// - Its words form a phrase, as in `e-mail`.
/// - A final star makes the last word a prefix that may occur anywhere, so `foo-ba*` means `foo AND ba*`.
/// - If a `+` joins the words, as in `foo+ba*`, the prefix stays part of the phrase. In `c++*`, the `+` joins nothing.
fn plain(text: &str) -> Option<Expression> {
    if text.contains('+') && !text.ends_with("+*") {
        return Token::Text(text).to_phrase().map(Expression::Pattern);
    }

    let mut words = words_of(text, text.ends_with('*'));
    let prefix = Vec::from_iter(words.pop_if(|last| last.is_prefix));
    let parts = [words, prefix].into_iter().filter_map(Pattern::phrase);
    combine(parts.map(Expression::Pattern).collect(), Expression::All)
}

/// Joins several parts with an operator. A single part stands for itself.
fn combine(mut parts: Vec<Expression>, joined: fn(Vec<Expression>) -> Expression) -> Option<Expression> {
    match parts.len() {
        0 | 1 => parts.pop(),
        _ => Some(joined(parts)),
    }
}

#[cfg(test)]
mod tests {
    use esker_testing::random::Random;

    use super::*;
    use crate::search::Word;

    /// The structure of a search in one spelling.
    fn shown(search: &Expression) -> String {
        let all =
            |parts: &[Expression], between: &str| parts.iter().map(shown).collect::<Vec<_>>().join(between);
        match search {
            Expression::Pattern(pattern) => {
                let word = |word: &Word| format!("{}{}", word.text, if word.is_prefix { "*" } else { "" });
                let phrases = pattern
                    .phrases
                    .iter()
                    .map(|words| words.iter().map(word).collect::<Vec<_>>().join("_"));
                let between = format!(" ~{} ", pattern.distance);
                format!(
                    "{}{}",
                    if pattern.is_first { "^" } else { "" },
                    phrases.collect::<Vec<_>>().join(&between)
                )
            }
            Expression::All(parts) => format!("({})", all(parts, " & ")),
            Expression::Any(parts) => format!("({})", all(parts, " | ")),
            Expression::Not(part) => format!("!{}", shown(part)),
        }
    }

    #[test]
    fn store_s04_operators_bind_as_in_other_search_engines() {
        for (text, structure) in [
            ("pizza", "pizza"),
            ("best Pizza", "(best & pizza)"),
            ("best AND pizza", "(best & pizza)"),
            ("a b OR c d", "((a & b) | (c & d))"),
            ("a (b OR c) d", "(a & (b | c) & d)"),
            ("a -b", "(a & !b)"),
            ("a NOT (b OR c)", "(a & !(b | c))"),
            ("a -\"b c\" --d", "(a & !b_c & !d)"),
            ("NOT NOT a", "a"),
            ("\"a  b\" c*", "(a_b & c*)"),
            ("foo-ba*", "(foo & ba*)"),
            ("e-mail alice@example.com", "(e_mail & alice_example_com)"),
            ("東京 x 東京*", "(東_京 & x & 東_京)"),
            ("key:value a other:b", "a"),
            ("a @b autocomplete:true", "(a & (b | b*))"),
            ("a autocomplete:false", "a"),
            ("a NOT b c AND d", "(a & !(b & c) & d)"),
            ("a NOT b NOT c OR d", "((a & !b & !c) | d)"),
            ("a AND NOT b c", "(a & !b & c)"),
            ("NOT a b", "(!a & b)"),
            ("a -b c", "(a & !b & c)"),
            ("a NOT b -c", "(a & !b & !c)"),
            ("\"a b\"* c* + d", "(a_b* & c*_d)"),
            ("a+\"b c\"+d* e*+f", "(a_b_c_d* & e*_f)"),
            ("^🔥 ^#tag", "(^🔥 & ^tag)"),
            ("^a + b -^\"c d\"", "(^a_b & !^c_d)"),
            (
                "NEAR(a \"b) c\" d*) NEAR(a b + c,3)",
                "(a ~10 b_c ~10 d* & a ~3 b_c)",
            ),
            ("NEAR(a b, 99999999999)", "a ~4294967295 b"),
        ] {
            assert_eq!(shown(&parse(text)), structure, "{text}");
        }
    }

    #[test]
    fn store_s04_stray_signs_and_operators_are_ordinary_text() {
        for (text, structure) in [
            ("AND", "and"),
            ("OR pizza", "(or & pizza)"),
            ("pizza AND", "(pizza & and)"),
            ("pizza NOT", "(pizza & not)"),
            ("a AND AND b", "(a & and & b)"),
            ("a OR NOT", "(a | not)"),
            ("and or not", "(and & or & not)"),
            ("\"unclosed phrase", "(unclosed & phrase)"),
            ("don't", "don_t"),
            ("5\" pipe", "(5 & pipe)"),
            ("smile :) or :(", "(smile & or)"),
            ("f(x) = ()", "(f & x)"),
            ("a - b", "(a & b)"),
            ("a -", "a"),
            ("a - -", "a"),
            ("*", "()"),
            ("a OR !!!", "a"),
            ("-!!!", "()"),
            ("() \"\"", "()"),
            ("c++", "c"),
            ("c++ rust c++*", "(c & rust & c*)"),
            ("18+ only +1 1+1=2", "(18 & only & 1 & 1_1_2)"),
            ("+ a + + b +", "(a & b)"),
            ("x^2 ^ y ^^z ^_^ ^(^)", "(x_2 & y & z)"),
            ("5 * 3", "(5 & 3)"),
            ("NEAR (the protocol)", "(near & (the & protocol))"),
            ("NEAR(a OR b) NEAR() NEAR(c", "(near & (a | b) & near & near & c)"),
        ] {
            assert_eq!(shown(&parse(text)), structure, "{text}");
        }
    }

    #[test]
    fn store_s04_any_text_is_a_search() {
        let pieces = [
            "(", ")", "\"", "-", "*", " ", "AND", "OR", "NOT", "a", "b", "é", "東", "x:y", "\u{301}",
            "\u{0}", ":", "//", "+", "^", "NEAR(", ",", "3",
        ];
        let mut random = Random::new(1);
        for _ in 0..50_000 {
            let text: String = (0..random.below(24)).map(|_| random.pick(&pieces)).collect();
            let _ = parse(&text);
        }
        for piece in [
            "(", "NOT ", "-", "((a) ", "\"", "OR ", "NEAR(", "NEAR(\"", "a + ", "^a",
        ] {
            let _ = parse(&piece.repeat(100_000));
        }
        let _ = parse(&("(".repeat(50_000) + "a" + &")".repeat(50_000)));
    }
}
