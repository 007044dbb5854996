//! Reads the configuration file. Each error names its line.
//!
//! A *section*, such as `[relay]`, occurs once, and its keys are named `relay.url` and so on. A *repeated table*,
//! such as `[[mirror]]`, may occur several times, and each occurrence gets `Values` of its own. An error is added to
//! `Problems` and reading continues, so that the user sees all errors at once.

use std::path::Path;

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    Origin, Problems, Value, Values,
    keys::{Key, Kind, TABLES, Table},
};

/// Reads the text of a file into the values.
pub(super) fn read(text: &str, path: &Path, values: &mut Values, problems: &mut Problems) {
    match DeTable::parse(text) {
        Ok(table) => {
            let mut reader = TomlReader {
                path,
                text,
                values,
                problems,
                tables: &TABLES,
            };
            reader.table("", table.get_ref());
        }
        Err(error) => {
            let line = line_at(text, error.span().map_or(0, |span| span.start));
            let reason = describe(&error, text);
            problems.0.push(format!("{}:{line}: {reason}", path.display()));
        }
    }
}

/// Describes a syntax error. The parser does not name a duplicate key, which is common when examples are pasted together.
fn describe(error: &toml::de::Error, text: &str) -> String {
    let message = error.message();
    let Some(span) = error.span().filter(|_| message == "duplicate key") else {
        return message.to_owned();
    };

    let before_key = text[..span.start].rsplit('\n').next().unwrap_or_default();
    let is_heading = before_key.trim_start().starts_with('[');
    let name = &text[span];
    let remedy = if is_heading && TABLES.iter().any(|table| table.name == name) {
        format!("write `[[{name}]]` above each of these tables")
    } else if is_heading {
        "add the keys below this heading to the existing section, and remove the heading".to_owned()
    } else {
        "set it only once".to_owned()
    };
    format!("{message} `{name}`; {remedy}")
}

/// The number of the line that has this byte of a text.
pub(super) fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// Reads the entries of a parsed file, or of one repeated table in it, into the values.
struct TomlReader<'a> {
    path: &'a Path,
    text: &'a str,
    values: &'a mut Values,
    problems: &'a mut Problems,
    /// The tables that may occur several times.
    tables: &'static [Table],
}

impl TomlReader<'_> {
    /// Reads all entries of a table. `section` is its name, which is empty at the top level.
    fn table(&mut self, section: &str, table: &DeTable<'_>) {
        // Errors are reported in the order of the file.
        let mut entries: Vec<_> = table.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        for (key, value) in entries {
            let name = if section.is_empty() {
                key.get_ref().to_string()
            } else {
                format!("{section}.{}", key.get_ref())
            };
            let origin = Origin::File(self.path.to_owned(), line_at(self.text, key.span().start));
            self.entry(&name, value, origin);
        }
    }

    /// Reads one entry: a repeated table, a section, or a key.
    fn entry(&mut self, name: &str, value: &Spanned<DeValue<'_>>, origin: Origin) {
        if let Some(table) = self.tables.iter().find(|table| table.name == name) {
            return self.read_tables(table.name, &table.keys, value.get_ref(), &origin);
        }

        let is_section = self
            .values
            .keys
            .iter()
            .any(|key| key.section_and_name().0 == name);
        match value.get_ref() {
            DeValue::Table(table) if is_section => self.table(name, table),
            DeValue::Table(table) if self.values.find(name).is_none() && !table.is_empty() => {
                // The section is unknown. Read its keys anyway, so that their errors can suggest the right names.
                self.table(name, table);
            }
            _ if is_section => {
                self.problems.0.push(format!(
                    "{origin}: `{name}` is a section, not a key; write `[{name}]`"
                ));
            }
            other => match self.values.find(name) {
                Some((_, key)) => {
                    self.values
                        .set_read(name, key.read_toml(other), origin, self.problems);
                }
                None => self.problems.add_unknown_key(self.values.keys, &origin, name),
            },
        }
    }

    /// Reads all tables of one name, such as each `[[mirror]]`.
    fn read_tables(
        &mut self,
        name: &'static str,
        keys: &'static [Key],
        value: &DeValue<'_>,
        origin: &Origin,
    ) {
        let tables = match value {
            DeValue::Array(tables) => tables.iter().map(Spanned::get_ref).collect(),
            one => vec![one],
        };
        for table in tables {
            let DeValue::Table(table) = table else {
                let problem = format!("{origin}: `{name}` is a repeatable table; write `[[{name}]]`");
                return self.problems.0.push(problem);
            };

            let mut read = Values::of(keys);
            let mut reader = TomlReader {
                path: self.path,
                text: self.text,
                values: &mut read,
                problems: self.problems,
                tables: &[],
            };
            reader.table("", table);

            // Report the required keys that are missing. A key is required if its check refuses its default. A missing
            // key has no line, so the error names the table's line.
            for (key, setting) in keys.iter().zip(&read.settings) {
                if let (Kind::Text(_, check), Value::Text(text)) = (key.kind, &setting.value)
                    && !table.iter().any(|(name, _)| name.get_ref() == key.name)
                    && let Err(why) = check(text)
                {
                    let problem = format!("{origin}: `{}` in `[[{name}]]`: {why}", key.name);
                    self.problems.0.push(problem);
                }
            }
            self.values.tables.push((name, read));
        }
    }
}
