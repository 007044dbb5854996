//! The table of configuration keys, from which `esker config` and the reference are made.

mod community;
mod key;
mod limits;
mod media;
mod policy;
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

/// Every key, in the order of the reference.
pub(crate) static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let rules = esker_relay::Rules::default();
    [
        RELAY,
        &policy::keys(&rules),
        &community::keys(&rules),
        media::KEYS,
        tls::KEYS,
        STORE,
        BACKUP,
        &limits::keys(),
        LOG,
    ]
    .concat()
});

const RELAY: &[Key] = &[
    text(
        "store",
        "sqlite:esker.db",
        checks::store,
        "The store, as a path or a URL. In `sqlite:PATH`, write a space as `%20`; options such as `?adopt=true` override `[sqlite]`. `memory:` keeps events \
         only until the process exits. `postgres://USER@HOST/DATABASE` is a PostgreSQL database, which \
         several relays can share.",
    ),
    text(
        "listen",
        "127.0.0.1:7447",
        checks::address,
        "The address and port on which `serve` listens. Port 0 picks a free one.",
    ),
    integer(
        "memory_mib",
        250,
        (128, 1 << 20),
        "Memory budget in MiB, including caches: recent query results, page caches, buffered index rows and \
         the search index writers. Memory for clients is additional; see `limits.memory_bytes`.",
    ),
    text(
        "relay.url",
        "",
        checks::own_url,
        "The public URL of the relay, such as `wss://relay.example.com`. Clients connect at this URL's \
         path, so a proxy must forward the path unchanged. Requests to vanish are matched against this URL \
         (NIP-62).",
    ),
    list(
        "relay.other_urls",
        "",
        checks::websocket_urls,
        "Other URLs of the relay, such as an onion address. Clients can use them when \
         they authenticate (NIP-42).",
    ),
    text(
        "relay.name",
        "Esker",
        checks::public,
        "The relay's name in its information document (NIP-11).",
    )
    .reloaded(),
    text(
        "relay.description",
        "A Nostr relay.",
        checks::public,
        "The purpose of the relay, in a sentence or two.",
    )
    .reloaded(),
    text(
        "relay.pubkey",
        "",
        checks::public_key,
        "The operator's public key (`npub1…` or hexadecimal).",
    )
    .reloaded(),
    list(
        "relay.operators",
        "",
        checks::authors,
        "Public keys of additional operators, who can change the relay's settings at runtime through \
         `/admin` and NIP-86. The key in `relay.pubkey` is always an operator.",
    )
    .reloaded(),
    text(
        "relay.contact",
        "",
        checks::public,
        "A URL to contact the operator, such as `mailto:admin@example.com`.",
    )
    .reloaded(),
    text(
        "relay.icon",
        "",
        checks::public,
        "The URL of the relay's icon, a square image.",
    )
    .reloaded(),
    text(
        "relay.banner",
        "",
        checks::public,
        "The URL of the relay's banner, a wide image.",
    )
    .reloaded(),
    text(
        "relay.color",
        "",
        checks::color,
        "The colour of links and buttons on the relay's pages, such as `#0b6e5f`.",
    )
    .reloaded(),
    text(
        "relay.posting_policy",
        "",
        checks::public,
        "The URL of the posting rules.",
    )
    .reloaded(),
    text(
        "relay.terms_of_service",
        "",
        checks::public,
        "The URL of the terms of service.",
    )
    .reloaded(),
    text(
        "relay.privacy_policy",
        "",
        checks::public,
        "The URL of the privacy policy.",
    )
    .reloaded(),
    choice(
        "relay.compression",
        "fast",
        &["fast", "smallest"],
        "`smallest` spends more CPU time on compressing answers, to send the fewest bytes.",
    ),
    bool(
        "events.hide_expired",
        true,
        "Hide events as soon as they expire, even before the next sweep removes them (NIP-40).",
    ),
    list(
        "events.private_kinds",
        "4,1059,21059",
        checks::kinds,
        "Event kinds that are served only to their authenticated author and recipients (NIP-42). \
         The default covers encrypted messages and gift wraps.",
    ),
    bool(
        "events.private_app_data",
        false,
        "Accept and serve app data (kinds 78 and 30078) only for its authenticated author (NIP-78). Apps that \
         do not authenticate, or that share such events between users, stop working.",
    ),
    list(
        "events.indexed_tags",
        "",
        checks::tag_names,
        "Tag names that filters can use besides single letters, such as `title` for `#title`. The relay builds a new \
         index in the background, and such filters are slow until it is complete.",
    ),
    integer(
        "events.kept_bytes",
        0,
        (0, i64::MAX),
        "Maximum total size of stored events, in bytes. Above it, the oldest events are removed. \
         Replaceable and addressable events, such as profiles, are kept, and so are deletion requests and \
         requests to vanish, and events that a rule keeps forever. 0 means no limit.",
    )
    .reloaded(),
    bool(
        "events.revocable_deletions",
        false,
        "Allow a deletion request to delete another deletion request, which NIP-09 does not allow.",
    ),
    integer(
        "events.query_secs",
        5,
        (1, 3600),
        "Time limit for one query, in seconds. Time spent waiting for a slow client does not count.",
    ),
    integer(
        "events.removals_days",
        30,
        (1, 36_500),
        "Number of days that the change log remembers removals. A copy of the store that follows the log \
         must be updated more often than this. `esker follow` does not depend on removals.",
    ),
];

const STORE: &[Key] = &[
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
    choice(
        "sqlite.durability",
        "full",
        &["full", "normal"],
        "When an event counts as stored. With `full`, it has been flushed to disk. With `normal`, it has \
         been handed to the operating system, so a power failure can lose the newest events.",
    ),
    integer(
        "sqlite.readers",
        0,
        (0, 256),
        "Number of reader threads. 0 means one per core, but at least two.",
    ),
    integer(
        "sqlite.reader_cache_kib",
        0,
        (0, 16_000_000),
        "Deprecated: use `memory_mib`. The page cache of each reader, in KiB. 0 leaves its size to `memory_mib`.",
    ),
    integer(
        "sqlite.writer_cache_kib",
        0,
        (0, 16_000_000),
        "Deprecated: use `memory_mib`. The page cache of the writer, in KiB. 0 leaves its size to `memory_mib`.",
    ),
    integer(
        "sqlite.wal_bytes",
        40 << 20,
        (1 << 20, 1 << 34),
        "Size at which the write-ahead log is checkpointed, in bytes. Unless this is set, an `import` or `copy` that has the \
         store to itself lets the log grow to a sixteenth of the store, up to 1 GiB.",
    ),
    integer(
        "sqlite.preload_mib",
        4096,
        (0, 1 << 23),
        "How much of the file's end a starting relay loads into the system's cache, in MiB. It uses at most half of the \
         free memory.",
    ),
    bool(
        "sqlite.inotify",
        true,
        "Use inotify to detect commits by other processes. With `false`, the file is polled every 2 ms, for \
         file systems that do not support inotify.",
    ),
    bool(
        "sqlite.accept_missing_log",
        false,
        "Open a store even if its write-ahead log was removed or not copied with it. The newest writes are \
         lost.",
    ),
    bool(
        "sqlite.adopt",
        false,
        "Add Esker's tables to another program's SQLite database. This is only needed on the first start.",
    ),
    integer(
        "sqlite.max_bytes",
        0,
        (0, 1 << 43),
        "Maximum size of the database file, in bytes. A full store accepts no more events. 0 means no limit.",
    ),
    bool(
        "sqlite.index_author_tags",
        true,
        "Index each tag together with its author, for filters with both. With `false`, a new store is smaller. A store \
         that has the index keeps it.",
    ),
    integer(
        "sqlite.waiting_tag_rows",
        600_000,
        (0, 10_000_000),
        "Maximum number of tag index rows buffered in memory before they are written, as far as \
         `memory_mib` allows.",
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
