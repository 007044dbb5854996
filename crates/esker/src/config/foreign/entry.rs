//! One setting of another relay's file, whatever that file's syntax.

use serde_json::Value as Json;
use toml::de::{DeTable, DeValue};

use crate::config::{file::line_at, spelling::to_json};

/// One value of a foreign configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// The name with its sections, as in `relay.info.name`.
    pub(super) name: String,
    pub(super) value: Json,
    /// The line in the file, or `None` for a default that the file leaves out.
    pub(super) line: Option<usize>,
}

impl Entry {
    /// The value as on a command line: a string has no quotes, and a list is joined by commas.
    pub(super) fn text(&self) -> String {
        let plain = |value: &Json| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match &self.value {
            Json::Array(values) => values.iter().map(plain).collect::<Vec<_>>().join(","),
            other => plain(other),
        }
    }

    /// Returns `true` if an unknown setting, such as that of a fork, may restrict access. It judges by the name.
    pub(super) fn may_restrict(&self) -> bool {
        let name = self.name.to_lowercase().replace(['_', '-'], "");
        let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
        // These sections of nostr-rs-relay have their own switch, or are not about access.
        if has(&["verifiedusers.", "grpc.", "paytorelay.", "retention."]) {
            return false;
        }

        let is_allow_list = has(&["whitelist", "allowlist", "allowed"]);
        if self.is_off() {
            // An empty list of who is allowed restricts too.
            return is_allow_list && self.value.is_array();
        }
        is_allow_list
            || has(&[
                "auth.",
                "authorization.",
                "blacklist",
                "denylist",
                "plugin",
                "restrict",
            ])
    }

    /// Returns `false` for a default that the file leaves out.
    pub(super) fn is_in_file(&self) -> bool {
        self.line.is_some()
    }

    /// Returns `true` if it turns nothing on.
    pub(super) fn is_off(&self) -> bool {
        matches!(
            &*self.text().to_lowercase(),
            "" | "false" | "0" | "disabled" | "passive"
        )
    }
}

/// Flattens a TOML table into entries, in the order of the file. `section` is the prefix of their names.
pub(super) fn of_toml(text: &str, section: &str, table: &DeTable<'_>) -> Vec<Entry> {
    let mut found = Vec::new();
    for (key, value) in table {
        let name = format!("{section}{}", key.get_ref());
        if let DeValue::Table(table) = value.get_ref() {
            found.extend(of_toml(text, &format!("{name}."), table));
        } else {
            let value = to_json(value.get_ref()).unwrap_or_else(|_| text[value.span()].into());
            found.push(Entry {
                name,
                value,
                line: Some(line_at(text, key.span().start)),
            });
        }
    }
    found.sort_by_key(|entry| entry.line);
    found
}
