//! The grammar of a search: words that must all occur, `"phrases"`, `OR`, `AND`, `NOT`, `-word`, `beginning*` and parentheses.
//! Every text is a search. An operator without operands is an ordinary word, and a lone quote or parenthesis means nothing.

use super::{Search, is_extension, words};

/// The most parentheses within each other. Inner ones mean nothing.
const DEPTH_MAX: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Token<'s> {
    Open,
    Close,
    And,
    Or,
    Not,
    /// A `-` before a word, which excludes it.
    Minus,
    /// Characters without white space.
    Text(&'s str),
    /// The inside of quotes.
    Quoted(&'s str),
    /// The text that is still being typed, with the extension `autocomplete:true`.
    Unfinished(&'s str),
}

pub(super) fn parse(text: &str) -> Search {
    let mut tokens = tokens(text);
    keep_pairs(&mut tokens);
    keep_operators(&mut tokens);
    if text.split_whitespace().any(|token| token == "autocomplete:true")
        && let Some(last @ &mut Token::Text(_)) = tokens.last_mut()
        && let Token::Text(text) = *last
    {
        *last = Token::Unfinished(text);
    }
    let mut rest = &tokens[..];
    // A search without a word matches nothing.
    alternatives(&mut rest).unwrap_or(Search::Any(Vec::new()))
}

fn tokens(text: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut begins = true;
    while let Some(first) = rest.chars().next() {
        let length = if first.is_whitespace() {
            first.len_utf8()
        } else if begins && let Some(extension) = extension(rest) {
            extension.len()
        } else {
            let (token, length) = token(rest, begins);
            tokens.extend(token);
            length
        };
        begins = first.is_whitespace();
        rest = &rest[length..];
    }
    tokens
}

/// The extension with which a text begins.
fn extension(text: &str) -> Option<&str> {
    text.split(char::is_whitespace)
        .next()
        .filter(|token| is_extension(token))
}

/// The token with which a text begins, if its sign means anything, and its length in bytes. White space or nothing comes before it
/// if it `begins`.
fn token(text: &str, begins: bool) -> (Option<Token<'_>>, usize) {
    match text.as_bytes()[0] {
        b'(' => (Some(Token::Open), 1),
        b')' => (Some(Token::Close), 1),
        b'"' => match text[1..].split_once('"') {
            Some((inside, _)) => (Some(Token::Quoted(inside)), inside.len() + 2),
            None => (None, 1),
        },
        b'-' if begins => {
            let after = text.trim_start_matches('-');
            let excludes = after.starts_with(|character: char| !character.is_whitespace());
            (excludes.then_some(Token::Minus), text.len() - after.len())
        }
        _ => {
            let ends = |character: char| character.is_whitespace() || matches!(character, '"' | '(' | ')');
            let text = &text[..text.find(ends).unwrap_or(text.len())];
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

/// Removes parentheses that have no partner, that are too deep, or that have nothing inside.
fn keep_pairs(tokens: &mut Vec<Token<'_>>) {
    let mut kept = vec![true; tokens.len()];
    // The open ones, and whether anything is inside.
    let mut open: Vec<(usize, bool)> = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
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
    for (opened, _) in open {
        kept[opened] = false;
    }
    let mut kept = kept.into_iter();
    tokens.retain(|_| kept.next() == Some(true));
}

/// Makes words of the operators that have no operand.
fn keep_operators(tokens: &mut [Token<'_>]) {
    for at in 0..tokens.len() {
        let follows = matches!(
            tokens.get(at + 1),
            Some(Token::Open | Token::Not | Token::Minus | Token::Text(_) | Token::Quoted(_))
        );
        let precedes = at > 0 && matches!(tokens[at - 1], Token::Close | Token::Text(_) | Token::Quoted(_));
        tokens[at] = match tokens[at] {
            Token::And if !(precedes && follows) => Token::Text("and"),
            Token::Or if !(precedes && follows) => Token::Text("or"),
            Token::Not if !follows => Token::Text("not"),
            Token::Minus if !follows => Token::Text(""),
            token => token,
        };
    }
}

/// Reads parts with `OR` between them. Gives `None` if there is no word.
fn alternatives(rest: &mut &[Token<'_>]) -> Option<Search> {
    let mut found = Vec::new();
    loop {
        found.extend(conjunction(rest));
        match rest.split_first() {
            Some((Token::Or, after)) => *rest = after,
            _ => return one_or(found, Search::Any),
        }
    }
}

/// Reads parts that must all match.
fn conjunction(rest: &mut &[Token<'_>]) -> Option<Search> {
    let mut found = Vec::new();
    let mut is_excluded = false;
    while let Some((token, after)) = rest.split_first() {
        let part = match token {
            Token::Or | Token::Close => break,
            Token::And => {
                *rest = after;
                continue;
            }
            Token::Not | Token::Minus => {
                *rest = after;
                is_excluded = !is_excluded;
                continue;
            }
            Token::Text(text) => {
                *rest = after;
                plain(text)
            }
            Token::Unfinished(text) => {
                *rest = after;
                // Only the whole word has a relevance, which puts it first.
                let forms = [plain(text), plain(&format!("{text}*"))];
                one_or(forms.into_iter().flatten().collect(), Search::Any)
            }
            Token::Quoted(text) => {
                *rest = after;
                phrase(words::list(text))
            }
            Token::Open => {
                *rest = after;
                let inside = alternatives(rest);
                // Every parenthesis has its partner.
                *rest = rest.get(1..).unwrap_or_default();
                inside
            }
        };
        let is_excluded = std::mem::take(&mut is_excluded);
        found.extend(part.map(|part| {
            if is_excluded {
                Search::Not(Box::new(part))
            } else {
                part
            }
        }));
    }
    one_or(found, Search::All)
}

/// A text without white space: its words follow each other, as in `e-mail`. A star makes the last one a beginning.
fn plain(text: &str) -> Option<Search> {
    let mut words = words::list(text);
    // Where words are not separated, a character is found at any place.
    let has_beginning = text.ends_with('*') && !words.last().is_some_and(|word| words::is_alone(word));
    let beginning = if has_beginning { words.pop() } else { None };
    let parts = phrase(words).into_iter().chain(beginning.map(Search::Prefix));
    one_or(parts.collect(), Search::All)
}

fn phrase(words: Vec<String>) -> Option<Search> {
    (!words.is_empty()).then_some(Search::Phrase(words))
}

fn one_or(mut parts: Vec<Search>, joined: fn(Vec<Search>) -> Search) -> Option<Search> {
    match parts.len() {
        0 | 1 => parts.pop(),
        _ => Some(joined(parts)),
    }
}

#[cfg(test)]
mod tests {
    use esker_testing::random::Random;

    use super::*;

    /// The structure of a search in one spelling.
    fn shown(search: &Search) -> String {
        let all = |parts: &[Search], between: &str| parts.iter().map(shown).collect::<Vec<_>>().join(between);
        match search {
            Search::Phrase(words) => words.join("_"),
            Search::Prefix(word) => format!("{word}*"),
            Search::All(parts) => format!("({})", all(parts, " & ")),
            Search::Any(parts) => format!("({})", all(parts, " | ")),
            Search::Not(part) => format!("!{}", shown(part)),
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
        ] {
            assert_eq!(shown(&parse(text)), structure, "{text}");
        }
    }

    #[test]
    fn store_s04_any_text_is_a_search() {
        let pieces = [
            "(", ")", "\"", "-", "*", " ", "AND", "OR", "NOT", "a", "b", "é", "東", "x:y", "\u{301}",
            "\u{0}", ":", "//",
        ];
        let mut random = Random::new(1);
        for _ in 0..50_000 {
            let text: String = (0..random.below(24)).map(|_| random.pick(&pieces)).collect();
            let _ = parse(&text);
        }
        for piece in ["(", "NOT ", "-", "((a) ", "\"", "OR "] {
            let _ = parse(&piece.repeat(100_000));
        }
        let _ = parse(&("(".repeat(50_000) + "a" + &")".repeat(50_000)));
    }
}
