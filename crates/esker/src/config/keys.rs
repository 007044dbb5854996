//! The table of configuration keys, from which `esker config` and the reference are made.

mod community;
mod events;
mod key;
mod limits;
mod media;
mod policy;
mod relay;
mod sqlite;
mod tables;
mod tls;

use std::sync::LazyLock;

use self::key::{bool, choice, integer, list, table, text};
pub(crate) use self::{
    key::{Default, Form, Key, Kind},
    tables::{TABLES, Table},
};
use super::checks;

const U32: i64 = 0xFFFF_FFFF;

/// Every key, in the order of the reference. If a library has the default of a key, the key takes it from there.
pub(crate) static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let config = esker_relay::Config::default();
    let rules = esker_relay::Rules::default();
    [
        relay::keys(&config).as_slice(),
        &events::keys(&config),
        &policy::keys(&rules),
        &community::keys(&rules),
        media::KEYS,
        tls::KEYS,
        NETWORK,
        STORE,
        &sqlite::keys(),
        BACKUP,
        &limits::keys(),
        LOG,
    ]
    .concat()
});

const NETWORK: &[Key] = &[
    list(
        "proxy.trusted",
        "",
        checks::proxies,
        "IP addresses and networks of trusted proxies, such as `10.0.0.0/8`. For connections from \
         these, per-address limits apply to the client address in the proxy's header.",
    ),
    text(
        "proxy.header",
        "x-forwarded-for",
        checks::header,
        "The header in which proxies pass the client's IP address, such as `x-real-ip` or `forwarded`. Proxies must set or append to it, so \
         that clients cannot spoof their address.",
    ),
    text(
        "outbound.proxy",
        "",
        checks::outbound_proxy,
        "The proxy for `sync`, mirrors, web hooks and `doctor`: `socks5://HOST:PORT`, such as Tor's \
         `socks5://127.0.0.1:9050`, or `http://HOST:PORT`. It may have a login. Variables such as `HTTPS_PROXY` \
         are not used; `none` silences the warning about them.",
    ),
    list(
        "outbound.no_proxy",
        "localhost, 127.0.0.0/8, ::1",
        checks::hosts,
        "Domains with their subdomains, IP addresses and networks that are reached without the proxy.",
    ),
];

const STORE: &[Key] = &[
    list(
        "postgres.read_urls",
        "",
        checks::postgres_urls,
        "The URLs of physical standbys that take queries off the primary. A standby is used only once it has every commit that \
         the query must see, so results never depend on it.",
    ),
    bool(
        "search.enabled",
        true,
        "Answer filters that have a `search` field (NIP-50). A build with `--no-default-features` needs the \
         `search` feature for this.",
    ),
    text(
        "search.folder",
        "",
        checks::any,
        "The folder of the search index. By default it is `esker.db-search` next to the SQLite file, or \
         `./esker-…-search` for PostgreSQL, with a different number for each store. You can delete it while \
         it is not in use; it is then rebuilt.",
    ),
];

const BACKUP: &[Key] = &[
    bool(
        "backup.enabled",
        false,
        "Let the running relay make and verify backups of a SQLite store. `esker restore` brings one back. Copy them to another \
         machine too.",
    ),
    text(
        "backup.folder",
        "",
        checks::any,
        "The folder of the backups. By default it is `esker.db-backups` next to the SQLite file. Each store needs its own.",
    ),
    integer(
        "backup.interval_secs",
        86_400,
        (1, U32),
        "The time between two backups.",
    ),
    integer(
        "backup.keep",
        3,
        (1, 10_000),
        "The number of backups to keep. Each is as large as the store, and has the events that were deleted after it was made.",
    ),
];

const LOG: &[Key] = &[
    choice(
        "log.format",
        "text",
        &["text", "json"],
        "The format of the logs on standard error.",
    ),
    text(
        "log.level",
        "info",
        checks::log_level,
        "The log level: `error`, `warn`, `info`, `debug` or `trace`, or per-module levels such as \
         `warn,esker_relay=debug`. Commands other than `serve` default to `warn`.",
    ),
];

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
