//! Where the value of a key comes from.

use std::{fmt, path::PathBuf};

use super::Values;

/// The origin of a value.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The default, as nothing sets the key.
    #[default]
    Default,
    /// A file and a line number.
    File(PathBuf, usize),
    /// An environment variable.
    Variable(String),
    /// A flag.
    Flag(String),
    /// The default of another relay, whose configuration leaves the value out.
    Foreign(&'static str),
}

/// The origins of the keys that commands ask about. Every load looks all of them up, so a mistyped name cannot go unnoticed.
#[derive(Debug, Default, Clone)]
pub(crate) struct Origins {
    pub(crate) store: Origin,
    pub(crate) listen: Origin,
    pub(crate) relay_url: Origin,
    pub(crate) proxy_trusted: Origin,
    pub(crate) proxy_header: Origin,
    pub(crate) search_folder: Origin,
    pub(crate) backup_folder: Origin,
    pub(crate) media_folder: Origin,
    pub(crate) sqlite_wal_bytes: Origin,
    pub(crate) log_level: Origin,
}

impl Origin {
    /// Returns `true` if anything but Esker's default sets the value.
    pub(crate) fn is_chosen(&self) -> bool {
        *self != Self::Default
    }
}

impl Origins {
    pub(super) fn of(values: &Values) -> Self {
        let of = |name| values.setting(name).origin.clone();
        Self {
            store: of("store"),
            listen: of("listen"),
            relay_url: of("relay.url"),
            proxy_trusted: of("proxy.trusted"),
            proxy_header: of("proxy.header"),
            search_folder: of("search.folder"),
            backup_folder: of("backup.folder"),
            media_folder: of("media.folder"),
            sqlite_wal_bytes: of("sqlite.wal_bytes"),
            log_level: of("log.level"),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Foreign(relay) => write!(f, "the default of {relay}"),
            Self::File(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Variable(name) | Self::Flag(name) => f.write_str(name),
        }
    }
}
