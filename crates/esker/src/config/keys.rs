//! The table of configuration keys, from which `esker config` and the reference are made.

mod key;
mod tables;

use self::key::{bool, choice, integer, text};
pub(crate) use self::{
    key::{Default, Key, Kind},
    tables::TABLES,
};
use super::checks;

const U32: i64 = 0xFFFF_FFFF;
const DAY_MS: i64 = 86_400_000;

/// Every key, in the order of the reference.
pub(crate) const KEYS: &[Key] = &[
    text(
        "store",
        "sqlite:esker.db",
        checks::store,
        "The store, as a path or a URL. In `sqlite:PATH`, write a space as `%20`. `memory:` keeps events \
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
        checks::websocket_url,
        "The public URL of the relay, such as `wss://relay.example.com`. Clients connect at this URL's \
         path, so a proxy must forward the path unchanged. Requests to vanish are matched against this URL \
         (NIP-62).",
    ),
    text(
        "relay.other_urls",
        "",
        checks::websocket_urls,
        "Other URLs of the relay, such as an onion address, separated by commas. Clients can use them when \
         they authenticate (NIP-42).",
    ),
    text(
        "relay.name",
        "Esker",
        checks::any,
        "The relay's name in its information document (NIP-11).",
    ),
    text(
        "relay.description",
        "A Nostr relay.",
        checks::any,
        "The purpose of the relay, in a sentence or two.",
    ),
    text(
        "relay.pubkey",
        "",
        checks::public_key,
        "The operator's public key (`npub1…` or hexadecimal).",
    ),
    text(
        "relay.operators",
        "",
        checks::authors,
        "Public keys of additional operators, who can change the relay's settings at runtime through \
         `/admin` and NIP-86. The key in `relay.pubkey` is always an operator.",
    ),
    text(
        "relay.contact",
        "",
        checks::any,
        "A URL to contact the operator, such as `mailto:admin@example.com`.",
    ),
    text(
        "relay.icon",
        "",
        checks::any,
        "The URL of the relay's icon, a square image.",
    ),
    text(
        "relay.banner",
        "",
        checks::any,
        "The URL of the relay's banner, a wide image.",
    ),
    text(
        "relay.color",
        "",
        checks::color,
        "The colour of links and buttons on the relay's pages, such as `#0b6e5f`.",
    ),
    text(
        "relay.posting_policy",
        "",
        checks::any,
        "The URL of the posting rules.",
    ),
    text(
        "relay.terms_of_service",
        "",
        checks::any,
        "The URL of the terms of service.",
    ),
    text(
        "relay.privacy_policy",
        "",
        checks::any,
        "The URL of the privacy policy.",
    ),
    bool(
        "events.hide_expired",
        true,
        "Hide events as soon as they expire, even before the next sweep removes them (NIP-40).",
    ),
    text(
        "events.private_kinds",
        "4,1059,21059",
        checks::kinds,
        "Event kinds that are served only to their authenticated author and recipients (NIP-42), separated \
         by commas. The default covers encrypted messages and gift wraps.",
    ),
    integer(
        "events.kept_bytes",
        0,
        (0, i64::MAX),
        "Maximum total size of stored events, in bytes. Above it, the oldest events are removed. \
         Replaceable and addressable events, such as profiles, are kept. 0 means no limit.",
    ),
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
    text(
        "policy.allowed_authors",
        "",
        checks::authors,
        "Authors whose events the relay accepts, as public keys (`npub1…` or hexadecimal) separated by \
         spaces, newlines or commas. If empty, all authors are accepted. A gift wrap is checked against its \
         recipient.",
    ),
    text(
        "policy.denied_authors",
        "",
        checks::authors,
        "Authors whose events the relay refuses.",
    ),
    choice(
        "policy.writers",
        "all",
        &["all", "allowed"],
        "`allowed` accepts events only from authors allowed by a list, a group or an operator.",
    ),
    text(
        "policy.allowed_kinds",
        "",
        checks::kinds,
        "Event kinds that the relay accepts. If empty, all kinds are accepted.",
    ),
    text(
        "policy.denied_kinds",
        "",
        checks::kinds,
        "Event kinds that the relay refuses.",
    ),
    text(
        "policy.denied_words",
        "",
        checks::any,
        "Words and phrases, separated by commas or newlines. An event is refused if its content contains \
         any of them.",
    ),
    text(
        "policy.read_kinds",
        "",
        checks::kinds,
        "Kinds that clients may query. If set, every filter must list its kinds. If empty, clients may \
         query all kinds.",
    ),
    bool(
        "policy.read_by_address",
        false,
        "Refuse filters without ids, authors or tags, so that no client can read everything. This is useful \
         for wallet relays.",
    ),
    bool(
        "policy.auth_to_read",
        false,
        "Serve events only to authenticated clients (NIP-42).",
    ),
    bool(
        "policy.auth_to_write",
        false,
        "Accept events only from authenticated clients (NIP-42).",
    ),
    integer(
        "policy.pow_bits",
        0,
        (0, 256),
        "Minimum proof of work for an event, in bits (NIP-13).",
    ),
    integer(
        "policy.created_at_behind_secs",
        0,
        (0, U32),
        "Maximum age of a new event, in seconds, based on its `created_at`. Gift wraps may be older. 0 \
         means no limit.",
    ),
    integer(
        "policy.events_per_minute_per_ip",
        0,
        (0, 1_000_000),
        "Maximum number of events per minute from one IP address. 0 means no limit.",
    ),
    integer(
        "policy.events_per_minute_per_author",
        0,
        (0, 1_000_000),
        "Maximum number of events per minute from one author. 0 means no limit.",
    ),
    text(
        "policy.plugin",
        "",
        checks::any,
        "A program that accepts or refuses each event, using strfry's write policy protocol. A value that \
         contains spaces is run as a shell command.",
    ),
    text(
        "policy.read_plugin",
        "",
        checks::any,
        "A program that accepts, refuses or narrows each client's filters (RELAY-31).",
    ),
    integer(
        "policy.plugin_secs",
        10,
        (1, 3600),
        "Time limit for a plugin to answer, in seconds. On a timeout, the event is refused and the plugin \
         is restarted.",
    ),
    text(
        "proxy.trusted",
        "",
        checks::proxies,
        "IP addresses and networks of trusted proxies, such as `127.0.0.1 10.0.0.0/8`. For connections from \
         these, per-address limits apply to the client address in the proxy's header.",
    ),
    text(
        "proxy.header",
        "x-forwarded-for",
        checks::header,
        "The header in which proxies pass the client's IP address. Proxies must set or append to it, so \
         that clients cannot spoof their address.",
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
        "Size at which the write-ahead log is checkpointed, in bytes.",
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
    integer(
        "sqlite.waiting_tag_rows",
        600_000,
        (0, 10_000_000),
        "Maximum number of tag index rows buffered in memory before they are written, as far as \
         `memory_mib` allows.",
    ),
    integer(
        "limits.connections",
        20_000,
        (1, 1_000_000),
        "Maximum number of open connections. Additional connections get HTTP status 503.",
    ),
    integer(
        "limits.connections_per_ip",
        500,
        (1, 1_000_000),
        "Maximum number of open connections from one IP address or IPv6 /64 network. Additional connections \
         get HTTP status 429. Connections from this machine are exempt, because they are assumed to come \
         from a proxy. With `proxy.trusted`, the limit applies to the client behind the proxy.",
    ),
    integer(
        "limits.memory_bytes",
        0,
        (0, 1 << 40),
        "Memory budget for all connections together, in bytes. It covers incomplete messages, filters, and \
         queued events and replies. Above it, the relay closes the connections that use the most. 0 means \
         one eighth of the machine's or container's memory, but at least 64 MiB and at most 512 MiB.",
    ),
    integer(
        "limits.message_bytes",
        1 << 20,
        (1 << 10, 1 << 28),
        "Maximum size of a client message, both compressed and uncompressed, in bytes. A larger message \
         closes the connection.",
    ),
    integer(
        "limits.event_bytes",
        1 << 19,
        (1 << 9, 1 << 28),
        "Maximum size of an event's JSON as the client sends it, in bytes.",
    ),
    integer(
        "limits.event_tags",
        10_000,
        (0, 1_000_000),
        "Maximum number of tags in an event.",
    ),
    integer(
        "limits.created_at_ahead_secs",
        900,
        (0, U32),
        "How far in the future an event's `created_at` may be, in seconds.",
    ),
    integer(
        "limits.subscriptions",
        300,
        (1, 1_000_000),
        "Maximum number of open subscriptions per connection.",
    ),
    integer(
        "limits.counts",
        20,
        (1, 100_000),
        "Maximum number of unanswered COUNTs per connection.",
    ),
    integer(
        "limits.reconciliations",
        20,
        (0, 100_000),
        "Maximum number of open reconciliations (NIP-77) per connection.",
    ),
    integer(
        "limits.reconciliation_events",
        1_000_000,
        (0, 1_000_000_000),
        "Maximum number of events that a connection's reconciliations hold in memory in total, at 40 bytes \
         each. Only filters with conditions other than `since` and `until` hold any.",
    ),
    integer(
        "limits.filters",
        100,
        (1, 100_000),
        "Maximum number of filters in a REQ or COUNT.",
    ),
    integer(
        "limits.filter_values",
        20_000,
        (1, 10_000_000),
        "Maximum total number of values in the filters of a REQ or COUNT.",
    ),
    integer(
        "limits.subscription_bytes",
        4 << 20,
        (1 << 10, 1 << 30),
        "Maximum memory for the filters of all open subscriptions of a connection, in bytes.",
    ),
    integer(
        "limits.limit_max",
        5_000,
        (1, 10_000_000),
        "Maximum `limit` of a filter in a REQ. Larger values are capped.",
    ),
    integer(
        "limits.limit_default",
        500,
        (1, 10_000_000),
        "Default `limit` for a REQ filter that has none. It does not apply to COUNT.",
    ),
    integer(
        "limits.limit_extra",
        500,
        (0, 10_000_000),
        "Maximum number of extra events sent beyond the `limit` of a single-filter REQ. They complete the \
         last second, so that clients that paginate with `until` miss nothing (NIP-67). A `limit` of 1 is \
         never exceeded. 0 enforces every `limit` exactly, for clients that disconnect when a relay sends \
         more.",
    ),
    integer(
        "limits.pending_events",
        1_000,
        (1, 1_000_000),
        "Maximum number of unanswered events per connection. At the limit, the relay stops reading from the \
         connection until it has answered some.",
    ),
    integer(
        "limits.intake_bytes",
        64 << 20,
        (1 << 20, U32),
        "Maximum total size of unanswered events across all connections, in bytes. At the limit, the relay \
         stops reading events until it has answered some. Each event counts as at least 1 KiB.",
    ),
    integer(
        "limits.verify_threads",
        0,
        (0, 256),
        "Number of threads that verify signatures. 0 means one per core.",
    ),
    integer(
        "limits.query_slice_ms",
        10,
        (1, 10_000),
        "How long a query runs before it yields to others, in milliseconds.",
    ),
    integer(
        "limits.outbound_bytes",
        4 << 20,
        (1 << 16, 1 << 30),
        "Maximum size of the outgoing data queued for one client, in bytes.",
    ),
    integer(
        "limits.outbound_frames",
        20_000,
        (1, 10_000_000),
        "Maximum number of outgoing frames queued for one client.",
    ),
    integer(
        "limits.stall_timeout_ms",
        30_000,
        (100, DAY_MS),
        "A client is disconnected if it receives less than 32 KiB of its queued data within this time, in \
         milliseconds.",
    ),
    integer(
        "limits.message_timeout_ms",
        60_000,
        (100, DAY_MS),
        "Time limit for a client to finish sending a message, in milliseconds.",
    ),
    integer(
        "limits.ping_interval_ms",
        50_000,
        (100, DAY_MS),
        "Time without data from a client before the relay pings it, in milliseconds.",
    ),
    integer(
        "limits.idle_timeout_ms",
        120_000,
        (100, DAY_MS),
        "Time without data from a client before the relay disconnects it, in milliseconds.",
    ),
    integer(
        "limits.request_timeout_ms",
        10_000,
        (100, DAY_MS),
        "Time limit for a client to send its HTTP request headers, and separately to receive the response, \
         in milliseconds.",
    ),
    integer(
        "limits.close_timeout_ms",
        2_000,
        (1, DAY_MS),
        "Time limit for a client to answer the relay's Close frame, in milliseconds.",
    ),
    integer(
        "limits.drain_timeout_ms",
        9_000,
        (1, DAY_MS),
        "Time limit for all connections to close at shutdown, in milliseconds.",
    ),
    integer(
        "limits.request_head_bytes",
        16 << 10,
        (8 << 10, 1 << 20),
        "Maximum size of an HTTP request line and headers, in bytes.",
    ),
    integer(
        "limits.deflate_from_bytes",
        512,
        (0, 1 << 30),
        "Minimum size of a message to compress, in bytes, for clients that support compression.",
    ),
    integer(
        "limits.expiry_sweep_secs",
        60,
        (1, 86_400),
        "Interval between sweeps that remove expired events, in seconds (NIP-40).",
    ),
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
            Self::Text(_) => "text".into(),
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
