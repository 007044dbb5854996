//! The configuration's values by the names of their keys, for the code that reads, compares and
//! prints them.
//!
//! [`Values`] starts with the defaults. The file, the variables and the flags then set keys in it,
//! and `Config` is built from the result. A refused value adds an error to [`Problems`], and leaves
//! the earlier value in place. The getters panic on an unknown name or a wrong type, because their
//! callers name keys in the code.

use esker_nostr::PublicKey;
use serde_json::json;

use super::{
    Origin, Problems, Value, checks,
    keys::{Default, KEYS, Key, Kind, TABLES},
};
use crate::{
    secrets::{redact_url, without_password},
    suggestion::{did_you_mean, nearest},
};

/// The value of one key, with its origin.
#[derive(Debug, Clone)]
pub(super) struct Setting {
    pub(super) value: Value,
    pub(super) origin: Origin,
}

/// A valid value for each key of the configuration, or of one repeated table.
#[derive(Debug, Clone)]
pub(super) struct Values {
    pub(super) keys: &'static [Key],
    /// In the order of the keys.
    pub(super) settings: Vec<Setting>,
    /// The tables that a file may have several times, such as `[[mirror]]`. Each has keys of its own.
    pub(super) tables: Vec<(&'static str, Self)>,
}

impl Values {
    pub(super) fn defaults() -> Self {
        Self::of(&KEYS)
    }

    /// The default values of these keys.
    pub(super) fn of(keys: &'static [Key]) -> Self {
        let settings = keys.iter().map(|key| Setting::from_default(key.default));
        Self {
            keys,
            settings: settings.collect(),
            tables: Vec::new(),
        }
    }

    pub(super) fn set_dependent_defaults(&mut self) {
        // A plugin may look at a client's key without asking for one (RELAY-207).
        let plugins = ["policy.plugin", "policy.read_plugin"];
        let has_plugin = plugins.iter().any(|key| !self.text(key).is_empty());
        let (index, key) = self
            .find("policy.auth_on_demand")
            .expect("a name in the table of keys");
        if has_plugin && !self.is_chosen(key.name) {
            self.settings[index].value = Value::Bool(false);
        }
    }

    /// The tables with this name, in the order of the file.
    pub(super) fn tables(&self, name: &str) -> impl Iterator<Item = &Self> {
        let tables = self.tables.iter().filter(move |(of, _)| *of == name);
        tables.map(|(_, table)| table)
    }

    /// The key with this name, and its index in `keys` and `settings`.
    pub(super) fn find(&self, name: &str) -> Option<(usize, &'static Key)> {
        self.keys.iter().enumerate().find(|(_, key)| key.name == name)
    }

    /// The values in the shape of `Config`: an object for each section, and an array for each repeated table.
    pub(super) fn to_fields(&self) -> serde_json::Value {
        let mut fields = self.keys_to_fields();
        for table in &*TABLES {
            fields[table.name] = self.tables(table.name).map(Self::keys_to_fields).collect();
        }
        fields
    }

    /// Like `to_fields`, without the repeated tables.
    fn keys_to_fields(&self) -> serde_json::Value {
        let mut fields = json!({});
        for (key, setting) in self.keys.iter().zip(&self.settings) {
            match key.section_and_name() {
                ("", name) => fields[name] = json!(setting.value),
                (section, name) => fields[section][name] = json!(setting.value),
            }
        }
        fields
    }

    /// The names of the keys and tables whose values differ from those of another configuration.
    pub(super) fn differences(&self, other: &Self) -> Vec<&'static str> {
        let values =
            |of: &Self| -> Vec<Value> { of.settings.iter().map(|setting| setting.value.clone()).collect() };
        let keys = self.keys.iter().zip(values(self).into_iter().zip(values(other)));
        let keys = keys
            .filter(|(_, (own, other))| own != other)
            .map(|(key, _)| key.name);

        let tables = |of: &Self, name: &str| of.tables(name).map(values).collect::<Vec<_>>();
        let names = TABLES.iter().map(|table| table.name);
        keys.chain(names.filter(|name| tables(self, name) != tables(other, name)))
            .collect()
    }

    pub(super) fn text(&self, name: &str) -> &str {
        match &self.setting(name).value {
            Value::Text(text) => text,
            _ => unreachable!("`{name}` is text in the table of keys"),
        }
    }

    pub(super) fn integer(&self, name: &str) -> u64 {
        match self.setting(name).value {
            Value::Integer(number) => {
                u64::try_from(number).expect("the table of keys allows no negative numbers")
            }
            _ => unreachable!("`{name}` is a whole number in the table of keys"),
        }
    }

    pub(super) fn authors(&self, name: &str) -> Vec<PublicKey> {
        checks::parse_authors(self.text(name)).expect("the check of the key has accepted them")
    }

    pub(super) fn kinds(&self, name: &str) -> Vec<u16> {
        checks::parse_kinds(self.text(name)).expect("the check of the key has accepted them")
    }

    pub(super) fn is_chosen(&self, name: &str) -> bool {
        self.setting(name).origin.is_chosen()
    }

    /// The names of the keys and tables that the user sets.
    pub(super) fn chosen(&self) -> impl Iterator<Item = &'static str> {
        let keys = self.keys.iter().map(|key| key.name);
        let tables = TABLES.iter().map(|table| table.name);
        keys.filter(|name| self.is_chosen(name))
            .chain(tables.filter(|name| self.tables(name).next().is_some()))
    }

    /// The value and origin of a key. Panics if there is no such key.
    pub(super) fn setting(&self, name: &str) -> &Setting {
        let (index, _) = self.find(name).expect("a name in the table of keys");
        &self.settings[index]
    }

    /// Sets a key from the text of a flag or a variable.
    pub(super) fn set_text(&mut self, name: &str, text: &str, origin: Origin, problems: &mut Problems) {
        let Some((_, key)) = self.find(name) else {
            problems.add_unknown_key(self.keys, &origin, name);
            return;
        };
        self.set_read(name, key.read_text(text), origin, problems);
    }

    /// Sets a key to a value that was read for it, or reports why that value could not be read.
    pub(super) fn set_read(
        &mut self,
        name: &str,
        read: Result<Value, String>,
        origin: Origin,
        problems: &mut Problems,
    ) {
        match read {
            Ok(value) => self.set(name, value, origin, problems),
            Err(why) => problems.0.push(format!("{origin}: `{name}` {why}")),
        }
    }

    /// Sets a key if it accepts the value.
    pub(super) fn set(&mut self, name: &str, value: Value, origin: Origin, problems: &mut Problems) {
        let Some((index, key)) = self.find(name) else {
            problems.add_unknown_key(self.keys, &origin, name);
            return;
        };

        let refusal = match (key.kind, &value) {
            (Kind::Text(_, check), Value::Text(text)) => check(text).err().map(|why| match name {
                // The error omits the value, because a password cannot be found and masked in a mistyped URL.
                "postgres.read_urls" | "outbound.proxy" => format!("`{name}` is not valid: {why}"),
                // The `url` of a repeated table, whose path or query may have a token.
                "url" => format!("`{name}` cannot be `{}`: {why}", redact_url(text)),
                _ => format!("`{name}` cannot be `{}`: {why}", without_password(text)),
            }),
            (Kind::Choice(choices), Value::Text(text)) if choices.contains(&text.as_str()) => None,
            (Kind::Choice(choices), Value::Text(text)) => {
                let near = nearest(text, choices.iter().map(|&choice| choice.to_owned()));
                Some(format!(
                    "`{name}` takes {}, not `{text}`{}",
                    key.kind.describe(),
                    did_you_mean(near)
                ))
            }
            (Kind::Integer(min, max), Value::Integer(number)) if (min..=max).contains(number) => None,
            (Kind::Bool, Value::Bool(_)) => None,
            (_, value) => Some(format!("`{name}` takes {}, not {value}", key.describe())),
        };

        match refusal {
            Some(refusal) => problems.0.push(format!("{origin}: {refusal}")),
            None => self.settings[index] = Setting { value, origin },
        }
    }
}

impl Setting {
    pub(super) fn from_default(default: Default) -> Self {
        let value = match default {
            Default::Text(text) => Value::Text(text.to_owned()),
            Default::Integer(number) => Value::Integer(number),
            Default::Bool(value) => Value::Bool(value),
        };
        Self {
            value,
            origin: Origin::Default,
        }
    }
}
