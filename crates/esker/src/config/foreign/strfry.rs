//! The syntax of strfry's configuration, which is that of taocpp/config: JSON with comments, bare names, and optional commas.

use serde_json::Value as Json;

use super::Entry;

/// The deepest nesting of blocks and lists.
const DEPTH_MAX: usize = 32;

/// A line, and the reason why the text cannot be read there.
type Error = (usize, &'static str);

/// Parses a configuration into a flat list of values, so that `relay { port = 1 }` becomes the entry `relay.port`. A
/// block named `filter` is a Nostr filter, and stays one JSON object.
pub(super) fn parse(text: &str) -> Result<Vec<Entry>, Error> {
    let mut parser = Parser {
        rest: text,
        line: 1,
        depth: 0,
    };

    let has_braces = parser.consume_if("{")?;
    let entries = parser.members(has_braces)?;
    parser.skip_separators()?;
    if parser.rest.is_empty() {
        Ok(entries)
    } else {
        Err((parser.line, "there is text after the last `}`"))
    }
}

/// A recursive descent parser.
struct Parser<'t> {
    rest: &'t str,
    line: usize,
    /// The number of open blocks and lists.
    depth: usize,
}

impl<'t> Parser<'t> {
    /// The members of a block, up to its `}` or to the end of the text.
    fn members(&mut self, has_braces: bool) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        while !self.ends_block(has_braces)? {
            let line = self.line;
            let name = match self.string()? {
                Some(name) => name,
                None => self.word()?.to_owned(),
            };

            let is_assigned = self.consume_if("=")? || self.consume_if(":")?;
            if name != "filter" && self.consume_if("{")? {
                let inner = self.nested(|parser| parser.members(true))?.into_iter();
                entries.extend(inner.map(|entry| Entry {
                    name: format!("{name}.{}", entry.name),
                    ..entry
                }));
            } else if is_assigned || self.rest.starts_with(['{', '[']) {
                let value = self.value()?;
                // The last assignment to a name counts.
                entries.retain(|earlier| earlier.name != name);
                entries.push(Entry {
                    name,
                    value,
                    line: Some(line),
                });
            } else {
                return Err((line, "expected `=` or `{` after a name"));
            }
        }
        Ok(entries)
    }

    /// Returns `true` at the end of a block, and consumes its `}` if it has one.
    fn ends_block(&mut self, has_braces: bool) -> Result<bool, Error> {
        if has_braces {
            return self.consume_if("}");
        }
        self.skip_separators()?;
        Ok(self.rest.is_empty())
    }

    /// Calls `read` one level deeper, unless the text is nested too deeply.
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth == DEPTH_MAX {
            return Err((self.line, "it is nested more than 32 levels deep"));
        }
        self.depth += 1;
        let value = read(self);
        self.depth -= 1;
        value
    }

    /// Reads an object, a list, a number, a boolean, or texts that are joined with `+`.
    fn value(&mut self) -> Result<Json, Error> {
        if self.consume_if("{")? {
            let members = self.nested(|parser| parser.members(true))?;
            return Ok(Json::Object(
                members
                    .into_iter()
                    .map(|entry| (entry.name, entry.value))
                    .collect(),
            ));
        }

        if self.consume_if("[")? {
            let mut values = Vec::new();
            while !self.consume_if("]")? {
                values.push(self.nested(Self::value)?);
            }
            return Ok(values.into());
        }

        let Some(mut text) = self.string()? else {
            let word = self.word()?;
            let hexadecimal = word
                .strip_prefix("0x")
                .and_then(|digits| u64::from_str_radix(digits, 16).ok());
            let value = hexadecimal
                .map(Json::from)
                .or_else(|| serde_json::from_str(word).ok());
            return value.ok_or((self.line, "expected a value; a text needs quotes"));
        };
        while self.consume_if("+")? {
            text += &self.string()?.ok_or((self.line, "expected a text after `+`"))?;
        }
        Ok(text.into())
    }

    /// Reads a name or a value that has no quotes.
    fn word(&mut self) -> Result<&'t str, Error> {
        let is_part = |letter: char| letter.is_ascii_alphanumeric() || "_-.".contains(letter);
        match self
            .rest
            .find(|letter| !is_part(letter))
            .unwrap_or(self.rest.len())
        {
            0 if self.rest.starts_with('(') => Err((
                self.line,
                "`include`, `env` and references are not supported; write out their values",
            )),
            0 if self.rest.is_empty() => Err((self.line, "it ends early")),
            0 => Err((self.line, "expected a name or a value")),
            length => Ok(self.advance(length)),
        }
    }

    /// Reads a text in quotes, if one follows. Between triple quotes, it has no escapes and may span lines.
    fn string(&mut self) -> Result<Option<String>, Error> {
        self.skip_separators()?;
        let unclosed = (self.line, "a text has no closing quote");

        if let Some(quotes) = ["\"\"\"", "'''"]
            .into_iter()
            .find(|quotes| self.rest.starts_with(quotes))
        {
            // Three quotes stand on each side. A line break right after the opening quotes is not part of the text.
            let length = self.rest[3..].find(quotes).ok_or(unclosed)?;
            let text = &self.advance(length + 6)[3..length + 3];
            return Ok(Some(
                text.strip_prefix("\r\n")
                    .or(text.strip_prefix('\n'))
                    .unwrap_or(text)
                    .to_owned(),
            ));
        }

        let Some(quote) = self
            .rest
            .chars()
            .next()
            .filter(|first| matches!(first, '"' | '\''))
        else {
            return Ok(None);
        };

        // The text is collected as UTF-16, because two `\u` escapes may form one character.
        let mut units = Vec::new();
        let mut letters = self.rest[1..].chars();
        loop {
            match letters.next().filter(|letter| *letter != '\n').ok_or(unclosed)? {
                '\\' => units.extend(
                    read_escape(&mut letters)
                        .ok_or((self.line, "a text has an unknown escape; write a backslash twice"))?,
                ),
                letter if letter == quote => break,
                letter => units.extend_from_slice(letter.encode_utf16(&mut [0; 2])),
            }
        }
        self.rest = letters.as_str();
        String::from_utf16(&units)
            .map(Some)
            .map_err(|_| (self.line, "a text has half of a surrogate pair"))
    }

    fn consume_if(&mut self, token: &str) -> Result<bool, Error> {
        self.skip_separators()?;
        let is_next = self.rest.starts_with(token);
        self.advance(if is_next { token.len() } else { 0 });
        Ok(is_next)
    }

    /// Skips white space, comments, commas and semicolons.
    fn skip_separators(&mut self) -> Result<(), Error> {
        loop {
            let rest = self
                .rest
                .trim_start_matches(|letter: char| letter.is_whitespace() || matches!(letter, ',' | ';'));
            self.advance(self.rest.len() - rest.len());
            let comment = if rest.starts_with('#') || rest.starts_with("//") {
                rest.find('\n').unwrap_or(rest.len())
            } else if let Some(inside) = rest.strip_prefix("/*") {
                // The two delimiters add 4 bytes.
                inside.find("*/").ok_or((self.line, "a comment has no `*/`"))? + 4
            } else {
                return Ok(());
            };
            self.advance(comment);
        }
    }

    /// Consumes `length` bytes, counts their lines, and returns them.
    fn advance(&mut self, length: usize) -> &'t str {
        let (passed, rest) = self.rest.split_at(length);
        self.rest = rest;
        // The end of the text counts as its last line.
        self.line += passed.matches('\n').count() - usize::from(rest.is_empty() && passed.ends_with('\n'));
        passed
    }
}

/// Reads the escape after a backslash, as UTF-16.
fn read_escape(letters: &mut std::str::Chars<'_>) -> Option<Vec<u16>> {
    let letter = match letters.next()? {
        'u' if letters.as_str().starts_with('{') => {
            let digits: String = letters.skip(1).take_while(|digit| *digit != '}').collect();
            char::from_u32(u32::from_str_radix(&digits, 16).ok()?)?
        }
        'u' => {
            return Some(vec![
                u16::from_str_radix(&letters.take(4).collect::<String>(), 16).ok()?,
            ]);
        }
        'n' => '\n',
        't' => '\t',
        'r' => '\r',
        'b' => '\u{8}',
        'f' => '\u{c}',
        'v' => '\u{b}',
        '0' => '\0',
        letter @ ('"' | '\'' | '\\' | '/') => letter,
        _ => return None,
    };
    Some(letter.encode_utf16(&mut [0; 2]).to_vec())
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn blocks_lists_comments_and_escapes_are_read() {
        let text = "a = 1 // one\nb { c = \"x # y\", d: [1 2]; /* { */ e = { } }\n'f' = 'it\\'s' + \"\\t\\u00e9\\ud83d\\ude00\\u{2b50}\"\n\
            g = \"\"\"\n\\n\"\n.\"\"\"\nfilter = { \"#t\": [\"x\"], kinds [0x10] }";
        let found: Vec<_> = parse(text)
            .unwrap()
            .iter()
            .map(|entry| format!("{} {} {}", entry.line.unwrap(), entry.name, entry.text()))
            .collect();
        assert_eq!(
            found,
            [
                "1 a 1",
                "2 b.c x # y",
                "2 b.d 1,2",
                "3 f it's\té😀⭐",
                "4 g \\n\"\n.",
                r##"7 filter {"#t":["x"],"kinds":[16]}"##
            ]
        );
    }

    #[test]
    fn an_error_has_its_line() {
        for (text, line) in [
            ("a\n", 1),
            ("a = 1\n}\n", 2),
            ("a {\n\nb = 1\n", 3),
            ("\na = \"x\n", 2),
            ("a = [1 {\n", 1),
            ("\n(include \"other.conf\")", 2),
            ("a = \"C:\\old\"", 1),
            (&"a {".repeat(100_000), 1),
        ] {
            assert_eq!(parse(text).unwrap_err().0, line, "{text}");
        }
    }
}
