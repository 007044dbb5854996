//! The syntax of systemd's `EnvironmentFile=`. Unlike a shell or a `.env` file, it expands no `$` and has no
//! comments after a value, which matters for passwords.

use std::{collections::BTreeMap, str::Chars};

/// The variables in the text of a file. The last assignment to a name counts.
pub(super) fn parse(mut text: &str) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    while !text.is_empty() {
        let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
        text = match line.split_once('=') {
            Some((name, _)) if !name.trim_start().starts_with(['#', ';']) => {
                // A value may span lines, so it is read from the whole text after the `=`.
                let mut letters = text[name.len() + 1..].chars();
                variables.insert(name.trim().to_owned(), value(&mut letters));
                letters.as_str()
            }
            _ => rest,
        };
    }
    variables
}

/// Reads a value and the end of its line.
fn value(letters: &mut Chars<'_>) -> String {
    let mut value = String::new();
    let mut trimmed_length = 0;
    // Quotes count only at the start of a value. After any other character, they are ordinary ones.
    let mut is_unquoted = false;

    while let Some(letter) = letters.next() {
        match letter {
            '\n' | '\r' => break,
            ' ' | '\t' => {
                // A blank counts only inside an unquoted value, and only if more text follows.
                value.extend(is_unquoted.then_some(letter));
                continue;
            }
            '\'' if !is_unquoted => value.extend(letters.by_ref().take_while(|next| *next != '\'')),
            '"' if !is_unquoted => read_double_quoted(letters, &mut value),
            '\\' => {
                is_unquoted = true;
                value.extend(letters.next().filter(|next| *next != '\n'));
            }
            _ => {
                is_unquoted = true;
                value.push(letter);
            }
        }
        trimmed_length = value.len();
    }
    value.truncate(trimmed_length);
    value
}

/// Appends a text up to its closing double quote.
fn read_double_quoted(letters: &mut Chars<'_>, value: &mut String) {
    while let Some(letter) = letters.next() {
        match letter {
            '"' => return,
            '\\' => match letters.next() {
                None | Some('\n') => {}
                Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
            },
            _ => value.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn relay_82_variables_are_read_as_systemd_reads_them() {
        for (text, value) in [
            ("A=", ""),
            ("# B=1\n ; C='\nwords\n A = b c \r\n", "b c"),
            ("A=1\nA=2", "2"),
            ("A=p$w'x\" #y=z", "p$w'x\" #y=z"),
            ("A=a\\\nb\\\\\\ ", "ab\\ "),
            ("A=' a\\\nB=1 ' ", " a\\\nB=1 "),
            (r#"A="\"\$\n é""#, r#""$\n é"#),
        ] {
            assert_eq!(super::parse(text), [("A".into(), value.into())].into(), "{text}");
        }
    }
}
