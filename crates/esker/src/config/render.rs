//! The configuration as text: the effective values with their origins, and the reference of all keys.

use std::fmt::Write as _;

use serde_json::json;

use super::{
    Config, Origin, Setting,
    keys::{KEYS, Key, TABLES},
};

impl Config {
    /// The configuration as TOML, with the origin of each value in a comment. It is a valid configuration file.
    pub(crate) fn to_toml(&self) -> String {
        let mut text = toml(self.by_key());
        for (name, table) in &self.tables {
            let _ = write!(text, "\n[[{name}]]\n{}", toml(table.by_key()));
        }
        text
    }

    /// The same for the values that are no defaults.
    pub(crate) fn chosen_to_toml(&self) -> String {
        toml(self.chosen())
    }

    /// The configuration as a JSON object, with the value and origin of each key.
    pub(crate) fn to_json(&self) -> serde_json::Value {
        let mut values = json(self.by_key());
        for (name, _, _) in TABLES {
            let tables: Vec<_> = self.tables(name).map(|table| json(table.by_key())).collect();
            if !tables.is_empty() {
                values[name] = tables.into();
            }
        }
        values
    }

    /// The same for the values that are no defaults.
    pub(crate) fn chosen_to_json(&self) -> serde_json::Value {
        json(self.chosen())
    }

    fn chosen(&self) -> impl Iterator<Item = (&'static Key, &Setting)> {
        self.by_key()
            .filter(|(_, setting)| setting.origin != Origin::Default)
    }

    fn by_key(&self) -> impl Iterator<Item = (&'static Key, &Setting)> {
        self.keys.iter().zip(&self.settings)
    }
}

fn toml<'c>(settings: impl Iterator<Item = (&'static Key, &'c Setting)>) -> String {
    let assignments: Vec<_> = settings
        .map(|(key, setting)| {
            let (section, name) = key.section_and_name();
            (section, format!("{name} = {}", setting.value), &setting.origin)
        })
        .collect();
    let widths = assignments.iter().map(|(_, line, _)| line.chars().count());
    let width = widths.max().unwrap_or(0).min(50);
    let (mut text, mut last) = (String::new(), "");
    for (section, line, origin) in assignments {
        if section != last {
            last = section;
            let _ = writeln!(text, "\n[{section}]");
        }
        let _ = writeln!(text, "{line:width$}  # {origin}");
    }
    text
}

fn json<'c>(settings: impl Iterator<Item = (&'static Key, &'c Setting)>) -> serde_json::Value {
    let entries = settings.map(|(key, setting)| {
        let origin = setting.origin.to_string();
        (
            key.name.to_owned(),
            json!({ "value": setting.value, "origin": origin }),
        )
    });
    entries.collect::<serde_json::Map<_, _>>().into()
}

/// The reference of all keys in Markdown. `docs/configuration.md` is a copy of this text.
pub(crate) fn reference() -> String {
    let mut text = String::from(REFERENCE_HEAD);
    let mut section = "";
    for key in &*KEYS {
        let (of, name) = key.section_and_name();
        if of != section {
            section = of;
            let _ = writeln!(text, "\n## `[{section}]`");
        }
        let default = Setting::from_default(key.default).value;
        let _ = writeln!(
            text,
            "\n- **`{name}`** = `{default}`: {}\n  Value: {}. Variable: `{}`.",
            key.doc,
            key.kind.describe(),
            key.variable()
        );
    }
    for (name, doc, keys) in TABLES {
        let _ = writeln!(text, "\n## `[[{name}]]`\n\n{doc} This table can be repeated.");
        for Key {
            name,
            kind,
            default,
            doc,
        } in *keys
        {
            let default = Setting::from_default(*default).value;
            let _ = writeln!(
                text,
                "\n- **`{name}`** = `{default}`: {doc}\n  Value: {}.",
                kind.describe()
            );
        }
    }
    text
}

const REFERENCE_HEAD: &str = "\
# Configuration

Flags override environment variables, which override the configuration file, which overrides the defaults. Esker reads the file
given with `--config`, or `./esker.toml` if it exists. `--set KEY=VALUE` sets any key on the command line; the key includes
its section, as in `--set relay.name=Home`.

`esker config` prints the effective values and where each comes from. An unknown key or an invalid value is an error, reported
with its line in the file.

`esker config --reference` prints this page. It lists each key with its default.

## Keys without a section
";
