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
        "The store: a path, or a URL. In `sqlite:PATH`, `%20` stands for a space. `memory:` keeps events only until the process ends. \
         `postgres://USER@HOST/DATABASE` is a PostgreSQL database, which several relays can share.",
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
        "Memory of the program and of all that it keeps to be fast, in MiB: what queries have read last, page caches, index rows \
         that wait to be written, and the writers of the search index. `limits.memory_bytes` is for clients, and comes on top.",
    ),
    text(
        "relay.url",
        "",
        checks::websocket_url,
        "The public URL of the relay, such as `wss://relay.example.com`. Clients connect at its path, which a proxy must pass on unchanged. Requests to vanish name it (NIP-62).",
    ),
    text(
        "relay.other_urls",
        "",
        checks::websocket_urls,
        "Other URLs at which clients reach the relay, separated by commas, such as an onion address. Clients that authenticate may name them (NIP-42).",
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
        "Other public keys that may change the relay's settings while it runs, at `/admin` and by NIP-86. That in `relay.pubkey` always may.",
    ),
    text(
        "relay.contact",
        "",
        checks::any,
        "A URL to contact the operator, such as `mailto:admin@example.com`.",
    ),
    text("relay.icon", "", checks::any, "The URL of a square picture."),
    text("relay.banner", "", checks::any, "The URL of a wide picture."),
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
        "Kinds of events that only their author and their recipients get, after they have authenticated (NIP-42), separated by commas. The default has encrypted messages and gift wraps.",
    ),
    integer(
        "events.kept_bytes",
        0,
        (0, i64::MAX),
        "Size of the stored events, in bytes, above which the oldest are removed. Events of which only the newest version is kept, such as profiles, \
         stay. 0 stands for no limit.",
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
        "The time limit of one query, in seconds. Pauses for a slow client do not count.",
    ),
    integer(
        "events.removals_days",
        30,
        (1, 36_500),
        "Number of days for which the change log knows which events were removed. A copy of the store that is kept up to date by the log must be updated more often. `esker follow` needs no removals.",
    ),
    text(
        "policy.allowed_authors",
        "",
        checks::authors,
        "Authors whose events the relay takes, as public keys (`npub1…` or hexadecimal), separated by spaces, lines or commas. Without any, it takes those \
         of everybody. A gift wrap counts for its recipient.",
    ),
    text(
        "policy.denied_authors",
        "",
        checks::authors,
        "Authors whose events the relay does not take.",
    ),
    choice(
        "policy.writers",
        "all",
        &["all", "allowed"],
        "`allowed` takes events only of authors whom a list, a group or an operator allows.",
    ),
    text(
        "policy.allowed_kinds",
        "",
        checks::kinds,
        "Kinds of events that the relay takes. Without any, it takes all.",
    ),
    text(
        "policy.denied_kinds",
        "",
        checks::kinds,
        "Kinds of events that the relay does not take.",
    ),
    text(
        "policy.denied_words",
        "",
        checks::any,
        "Words and phrases, separated by commas or lines. Events whose content has one are refused.",
    ),
    text(
        "policy.read_kinds",
        "",
        checks::kinds,
        "Kinds that clients may ask for. Each filter must then name its kinds. Without any, they may ask for all.",
    ),
    bool(
        "policy.read_by_address",
        false,
        "Refuse filters that name no ids, authors or tags, so that nobody can read everything. This suits relays for wallets.",
    ),
    bool(
        "policy.auth_to_read",
        false,
        "Give events only to clients that have authenticated a key (NIP-42).",
    ),
    bool(
        "policy.auth_to_write",
        false,
        "Take events only from clients that have authenticated a key (NIP-42).",
    ),
    integer(
        "policy.pow_bits",
        0,
        (0, 256),
        "Proof of work that an event needs, in bits (NIP-13).",
    ),
    integer(
        "policy.created_at_behind_secs",
        0,
        (0, U32),
        "Maximum age of a new event by its `created_at`, in seconds. Gift wraps may be older. 0 stands for no limit.",
    ),
    integer(
        "policy.events_per_minute_per_ip",
        0,
        (0, 1_000_000),
        "Maximum number of events per minute from one address. 0 stands for no limit.",
    ),
    integer(
        "policy.events_per_minute_per_author",
        0,
        (0, 1_000_000),
        "Maximum number of events per minute of one author. 0 stands for no limit.",
    ),
    text(
        "policy.plugin",
        "",
        checks::any,
        "A program that decides about each event, by the protocol of strfry's write policies. A text with spaces is a line for the shell.",
    ),
    text(
        "policy.read_plugin",
        "",
        checks::any,
        "A program that decides about the filters of each client, and may narrow them (RELAY-31).",
    ),
    integer(
        "policy.plugin_secs",
        10,
        (1, 3600),
        "Seconds in which the program must answer. Otherwise the event is refused, and the program is started again.",
    ),
    text(
        "proxy.trusted",
        "",
        checks::proxies,
        "Addresses and networks of proxies, such as `127.0.0.1 10.0.0.0/8`. The header of a proxy names the address of its client, for which \
         the limits per address then count.",
    ),
    text(
        "proxy.header",
        "x-forwarded-for",
        checks::header,
        "The header in which proxies name their clients. They must set it, or add to it, so that no client can choose its address.",
    ),
    bool(
        "search.enabled",
        true,
        "Answer filters with a `search` (NIP-50). The program must be built with the feature `search`.",
    ),
    text(
        "search.folder",
        "",
        checks::any,
        "The folder of the search index. Without one, it is beside the SQLite file, as `esker.db-search`, or `./esker-…-search` for PostgreSQL, with a number for each store. \
         It can be deleted while nobody uses it, and is then built again.",
    ),
    choice(
        "sqlite.durability",
        "full",
        &["full", "normal"],
        "The state in which an event counts as stored. With `full`, it is flushed to the disk. With `normal`, the operating system has it, and a power cut can lose the newest events.",
    ),
    integer(
        "sqlite.readers",
        0,
        (0, 256),
        "Number of reader threads. 0 stands for one per core, but at least two.",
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
        "Use inotify to notice commits of other processes. With `false`, the file is checked every 2 ms, for file systems without such events.",
    ),
    bool(
        "sqlite.accept_missing_log",
        false,
        "Open a store that was copied without its write-ahead log, or whose log was removed. Its newest writes are lost then.",
    ),
    bool(
        "sqlite.adopt",
        false,
        "Add Esker's tables to another program's SQLite database. Later starts do not need this.",
    ),
    integer(
        "sqlite.max_bytes",
        0,
        (0, 1 << 43),
        "Maximum size of the database file, in bytes. A full store accepts no more events. 0 stands for no limit.",
    ),
    integer(
        "sqlite.waiting_tag_rows",
        600_000,
        (0, 10_000_000),
        "Maximum number of rows of the tag index that wait in memory to be written, if `memory_mib` has room for them.",
    ),
    integer(
        "limits.connections",
        20_000,
        (1, 1_000_000),
        "Maximum number of open connections. Further ones get HTTP status 503.",
    ),
    integer(
        "limits.connections_per_ip",
        500,
        (1, 1_000_000),
        "Maximum number of open connections from one IP address, or from one IPv6 network of 64 bits. Further ones get HTTP status 429. \
         Connections from this machine do not count, as they come from a proxy. With `proxy.trusted`, connections count for the client \
         behind the proxy.",
    ),
    integer(
        "limits.memory_bytes",
        0,
        (0, 1 << 40),
        "Maximum memory that all connections hold together, in bytes: incomplete messages, filters, and events and answers that wait. \
         Above it, the relay closes the connections that hold the most. 0 stands for an eighth of the memory of the machine or \
         container, but at least 64 MiB and at most 512 MiB.",
    ),
    integer(
        "limits.message_bytes",
        1 << 20,
        (1 << 10, 1 << 28),
        "Maximum size of a message from a client, compressed and uncompressed, in bytes. A larger one ends the connection.",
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
        "Maximum time by which an event's `created_at` may be in the future, in seconds.",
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
        "Maximum number of events that all reconciliations of a connection keep in memory together, 40 bytes each. Only those with other conditions than `since` and `until` keep any.",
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
        "Maximum number of values in all filters of a REQ or COUNT together.",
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
        "The largest `limit` of a filter in a REQ. A larger one is reduced to it.",
    ),
    integer(
        "limits.limit_default",
        500,
        (1, 10_000_000),
        "The `limit` of a filter without one in a REQ. A COUNT has no such limit.",
    ),
    integer(
        "limits.limit_extra",
        500,
        (0, 10_000_000),
        "Maximum number of events beyond the `limit` of a REQ with one filter. They complete the last second, so that clients which continue with `until` miss nothing (NIP-67). A `limit` of 1 is always kept. 0 keeps every `limit`, for clients that disconnect from relays which send more.",
    ),
    integer(
        "limits.pending_events",
        1_000,
        (1, 1_000_000),
        "Maximum number of unanswered events per connection. The relay then stops reading from it until it has answered some.",
    ),
    integer(
        "limits.intake_bytes",
        64 << 20,
        (1 << 20, U32),
        "Maximum size of all unanswered events of all connections together, in bytes. The relay then stops reading events until it has answered some. An event counts as at least 1 KiB.",
    ),
    integer(
        "limits.verify_threads",
        0,
        (0, 256),
        "Number of threads that check signatures. 0 stands for one per core.",
    ),
    integer(
        "limits.query_slice_ms",
        10,
        (1, 10_000),
        "Time that a query works before it lets others go on, in milliseconds.",
    ),
    integer(
        "limits.outbound_bytes",
        4 << 20,
        (1 << 16, 1 << 30),
        "Maximum size of the data that waits for one client to receive it, in bytes.",
    ),
    integer(
        "limits.outbound_frames",
        20_000,
        (1, 10_000_000),
        "Maximum number of frames that wait for one client to receive them.",
    ),
    integer(
        "limits.stall_timeout_ms",
        30_000,
        (100, DAY_MS),
        "Time after which a client is disconnected if it receives less than 32 KiB of the data that waits for it, in milliseconds.",
    ),
    integer(
        "limits.message_timeout_ms",
        60_000,
        (100, DAY_MS),
        "Time limit for a client to complete a message that it has begun to send, in milliseconds.",
    ),
    integer(
        "limits.ping_interval_ms",
        50_000,
        (100, DAY_MS),
        "Time without data from a client after which the relay sends it a ping, in milliseconds.",
    ),
    integer(
        "limits.idle_timeout_ms",
        120_000,
        (100, DAY_MS),
        "Time without data from a client after which the relay disconnects it, in milliseconds.",
    ),
    integer(
        "limits.request_timeout_ms",
        10_000,
        (100, DAY_MS),
        "Time limit for a client to send the head of an HTTP request, and again to receive the answer, in milliseconds.",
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
        "Time limit for all connections to end when the relay stops, in milliseconds.",
    ),
    integer(
        "limits.request_head_bytes",
        16 << 10,
        (8 << 10, 1 << 20),
        "Maximum size of the head of an HTTP request, in bytes.",
    ),
    integer(
        "limits.deflate_from_bytes",
        512,
        (0, 1 << 30),
        "Minimum size of a message that is compressed, for clients that support it, in bytes.",
    ),
    integer(
        "limits.expiry_sweep_secs",
        60,
        (1, 86_400),
        "Time between two removals of expired events, in seconds (NIP-40).",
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
        "The log level: `error`, `warn`, `info`, `debug` or `trace`, or levels per module as in `warn,esker_relay=debug`. The default of commands other than `serve` is `warn`.",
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
