//! The table of configuration keys, from which `esker config` and the reference are made.
//!
//! The files in `keys/` declare the keys with [`section!`], which also defines the struct that holds their values.
//! The table is built once and lives as long as the process, so a computed default may be leaked.

pub(super) mod community;
pub(super) mod events;
mod key;
mod limits;
pub(super) mod log;
pub(super) mod media;
pub(super) mod network;
pub(super) mod personal;
pub(super) mod policy;
pub(super) mod relay;
pub(super) mod sqlite;
pub(super) mod store;
pub(super) mod tables;
pub(super) mod tls;

use std::sync::LazyLock;

use self::key::{bool, choice, integer, list, table, text};
pub(crate) use self::{
    key::{Default, Form, Key, Kind},
    tables::{TABLES, Table},
};
use super::{
    checks,
    fields::{self, Spelled},
    sections::section,
};

/// The upper bound of a key whose field is a `u32`.
const U32: i64 = 0xFFFF_FFFF;

/// Every key, in the order of the reference. If a library has the default of a key, the key takes it from there.
pub(crate) static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    [
        relay::top_level_keys(),
        relay::Relay::keys(),
        events::Events::keys(),
        policy::Policy::keys(),
        policy::Moderation::keys(),
        personal::Personal::keys(),
        community::Members::keys(),
        community::Rooms::keys(),
        media::Media::keys(),
        tls::Tls::keys(),
        network::Proxy::keys(),
        network::Outbound::keys(),
        store::Postgres::keys(),
        store::Search::keys(),
        sqlite::Sqlite::keys(),
        store::Backup::keys(),
        limits::keys(),
        log::Log::keys(),
    ]
    .concat()
});

/// Returns `true` if a running relay takes over the key or table with this name on SIGHUP.
pub(crate) fn is_reloaded(name: &str) -> bool {
    KEYS.iter().any(|key| key.name == name && key.is_reloaded)
        || TABLES.iter().any(|table| table.name == name && table.is_reloaded)
}

impl Key {
    /// The section, which may be empty, and the name in it.
    pub(crate) fn section_and_name(&self) -> (&'static str, &'static str) {
        self.name.split_once('.').unwrap_or(("", self.name))
    }

    /// The environment variable that sets it.
    pub(crate) fn variable(&self) -> String {
        format!("ESKER_{}", self.name.replace('.', "_").to_uppercase())
    }
}

impl Kind {
    /// The accepted values, for error messages and the reference.
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Text(Form::Plain, _) => "text".into(),
            Self::Text(Form::List, _) => "a list".into(),
            Self::Text(Form::Table, _) => "a table, or JSON as text".into(),
            Self::Choice(choices) => choices
                .iter()
                .map(|choice| format!("`{choice}`"))
                .collect::<Vec<_>>()
                .join(" or "),
            Self::Integer(min, i64::MAX) => format!("a whole number from {min}"),
            Self::Integer(min, max) => format!("a whole number from {min} to {max}"),
            Self::Bool => "`true` or `false`".into(),
        }
    }
}
