//! The configuration as text: the effective values with their origins, and the reference of all keys.

use std::fmt::Write as _;

use serde_json::json;

use super::{
    Config,
    keys::{KEYS, Key, TABLES, Table},
    values::{Setting, Values},
};

/// A row of [`Config::listed`].
pub(crate) struct ListedKey {
    /// Such as `relay.url` or `hook[1].url`.
    pub(crate) key: String,
    /// In the syntax of TOML.
    pub(crate) value: String,
    /// `None` for the default.
    pub(crate) origin: Option<String>,
}

impl Config {
    /// The configuration as TOML, with the origin of each value in a comment. It is a valid configuration file.
    pub(crate) fn to_toml(&self) -> String {
        self.values.toml_of(|_| true)
    }

    /// Like [`to_toml`](Self::to_toml), with only the values that the user has set.
    pub(crate) fn chosen_to_toml(&self) -> String {
        self.values.toml_of(is_chosen)
    }

    /// The configuration as a JSON object, with the value and origin of each key.
    pub(crate) fn to_json(&self) -> serde_json::Value {
        self.values.json_of(|_| true)
    }

    /// Like [`to_json`](Self::to_json), with only the values that the user has set.
    pub(crate) fn chosen_to_json(&self) -> serde_json::Value {
        self.values.json_of(is_chosen)
    }

    /// A row for each key. Of a repeated table, only the keys that are set have rows.
    pub(crate) fn listed(&self) -> Vec<ListedKey> {
        let row = |key: String, setting: &Setting| ListedKey {
            key,
            value: setting.value.to_string(),
            origin: is_chosen(setting).then(|| setting.origin.to_string()),
        };

        let mut rows: Vec<_> = self
            .values
            .by_key(|_| true)
            .map(|(key, setting)| row(key.name.to_owned(), setting))
            .collect();

        for Table { name, .. } in &*TABLES {
            for (table, number) in self.values.tables(name).zip(1..) {
                rows.extend(
                    table
                        .by_key(is_chosen)
                        .map(|(key, setting)| row(format!("{name}[{number}].{}", key.name), setting)),
                );
            }
        }
        rows
    }
}

impl Values {
    /// The settings that pass `shows` as TOML, followed by those of each repeated table.
    fn toml_of(&self, shows: fn(&Setting) -> bool) -> String {
        let mut text = toml(self.by_key(shows));
        for (name, table) in &self.tables {
            let _ = write!(text, "\n[[{name}]]\n{}", toml(table.by_key(shows)));
        }
        text
    }

    /// The settings that pass `shows` as a JSON object, with an array for each repeated table.
    fn json_of(&self, shows: fn(&Setting) -> bool) -> serde_json::Value {
        let mut values = json(self.by_key(shows));
        for Table { name, .. } in &*TABLES {
            let tables: Vec<_> = self.tables(name).map(|table| json(table.by_key(shows))).collect();
            if !tables.is_empty() {
                values[name] = tables.into();
            }
        }
        values
    }

    /// The keys whose settings pass `shows`, each with its setting.
    fn by_key(&self, shows: fn(&Setting) -> bool) -> impl Iterator<Item = (&'static Key, &Setting)> {
        self.keys
            .iter()
            .zip(&self.settings)
            .filter(move |(_, setting)| shows(setting))
    }
}

fn is_chosen(setting: &Setting) -> bool {
    setting.origin.is_chosen()
}

/// Writes settings under the headings of their sections, with their origins in an aligned column of comments.
fn toml<'c>(settings: impl Iterator<Item = (&'static Key, &'c Setting)>) -> String {
    let assignments: Vec<_> = settings
        .map(|(key, setting)| {
            let (section, name) = key.section_and_name();
            (section, format!("{name} = {}", setting.value), &setting.origin)
        })
        .collect();

    // The column is capped, so that one long value does not push all comments to the right.
    let widths = assignments.iter().map(|(_, line, _)| line.chars().count());
    let width = widths.max().unwrap_or(0).min(50);

    let mut text = String::new();
    let mut current_section = "";
    for (section, line, origin) in assignments {
        if section != current_section {
            current_section = section;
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

/// The reference of all keys in Markdown. `docs/reference/configuration.md` is a copy of this text.
pub(crate) fn reference() -> String {
    let mut text = String::from(REFERENCE_HEAD);

    let mut section = "";
    for key in &*KEYS {
        let (key_section, name) = key.section_and_name();
        if key_section != section {
            section = key_section;
            let _ = writeln!(text, "\n## `[{section}]`");
        }
        let default = Setting::from_default(key.default).value;
        let _ = writeln!(
            text,
            "\n- **`{name}`** = `{default}`: {}\n  Value: {}. Variable: `{}`.",
            key.doc,
            key.describe(),
            key.variable()
        );
    }

    for Table { name, doc, keys, .. } in &*TABLES {
        let _ = writeln!(text, "\n## `[[{name}]]`\n\n{doc} This table can be repeated.");
        for key in keys {
            let default = Setting::from_default(key.default).value;
            let _ = writeln!(
                text,
                "\n- **`{}`** = `{default}`: {}\n  Value: {}.",
                key.name,
                key.doc,
                key.describe()
            );
        }
    }
    text
}

const REFERENCE_HEAD: &str = "\
# Configuration

Flags override environment variables, which override the configuration file, which overrides the defaults. Esker reads the file
given with `--config`, or `./esker.toml` if it exists. `--set KEY=VALUE` sets a key on the command line; the key includes
its section, as in `--set relay.name=Home`. Repeated tables, such as `[[mirror]]`, can be set only in the file.

`esker config` prints the effective values and where each comes from. An unknown key or an invalid value is an error, reported
with its line in the file. So are values that contradict each other.

```toml
memory_mib = \"1GB\"

[policy]
allowed_authors = [\"npub1…\", \"nostr:npub1…\"]
allowed_kinds = [0, 1, \"10000-19999\"]

[limits]
event_bytes = \"64KB\"
idle_timeout_ms = \"5min\"

[[retention]]
kinds = 7
days = \"2 weeks\"

[[mirror]]
url = \"wss://relay.example.org\"
filter = { kinds = [1], \"#t\" = [\"esker\"] }
```

A list can also be one text with commas between its entries, as in `--set policy.allowed_kinds=0,1`. A plain number has the unit in
its key's name. `KB`, `MB` and `GB` are powers of 1,024, like `KiB`, `MiB` and `GiB`. Durations take `ms`, `s`, `m` or `min`, `h`, `d`, `w`,
`M` or `months`, and `y`, also as in `1h30m` or `1.5h`. A month has 30.44 days; from 28 days on, a duration is rounded up to the key's unit.

`esker config --reference` prints this page. It lists each key with its default.

## Keys without a section
";
