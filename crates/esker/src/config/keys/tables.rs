//! The tables that a file may have several times, such as `[[mirror]]`.

use super::{Key, bool, checks, choice, integer, list, table, text};

/// A table that a file may have several times.
#[derive(Debug)]
pub(crate) struct Table {
    /// The name between the brackets.
    pub(crate) name: &'static str,
    /// The meaning of one such table.
    pub(crate) doc: &'static str,
    /// Its keys, whose names have no section.
    pub(crate) keys: &'static [Key],
    /// True if a running relay takes over new tables of this name on SIGHUP.
    pub(crate) is_reloaded: bool,
}

/// Every such table, in the order of the reference.
pub(crate) const TABLES: &[Table] = &[
    Table {
        name: "group",
        doc: "A group of authors with its own permissions and limits. The first matching group applies.",
        keys: GROUP,
        is_reloaded: true,
    },
    Table {
        name: "retention",
        doc: "A rule for how long events are kept. The first matching rule applies, and events that match no \
         rule are kept forever, as are deletion requests and requests to vanish. `esker prune --dry-run` shows what would be removed.",
        keys: RETENTION,
        is_reloaded: true,
    },
    Table {
        name: "mirror",
        doc: "Another relay to copy events to or from. If several relays share a store, only the leader runs the \
         mirror.",
        keys: MIRROR,
        is_reloaded: false,
    },
    Table {
        name: "hook",
        doc: "Turns each stored event that matches a filter into a job, for one of `exec`, `url` and `queue`. Failed deliveries are \
         retried, and end as dead jobs.",
        keys: HOOK,
        is_reloaded: false,
    },
    Table {
        name: "host",
        doc: "An additional relay in the same process (a virtual host), for clients that connect to the hostname \
         in its `relay.url`. It has its own configuration file and store.",
        keys: HOST,
        is_reloaded: false,
    },
];

const HOOK: &[Key] = &[
    text(
        "name",
        "",
        checks::some,
        "The hook's name, under which it continues after a restart. Its jobs are in the queue `hook.NAME`.",
    ),
    table(
        "filter",
        "{}",
        checks::filter,
        "A filter that selects the events. Private kinds and private rooms are included only if it names them, in `kinds` and `#h`.",
    ),
    text(
        "exec",
        "",
        checks::any,
        "A program that is run with `sh -c` for each event, which it reads from standard input. The events that it prints are \
         stored exactly once.",
    ),
    text(
        "key_file",
        "",
        checks::any,
        "A file with the secret key that signs the program's answers. By default, the store keeps a key for each hook.",
    ),
    text("url", "", checks::any, "A URL to which each event is posted."),
    text(
        "secret",
        "",
        checks::any,
        "The secret that signs the posts (Standard Webhooks): `whsec_`, and 24 to 64 bytes in base64.",
    ),
    text(
        "queue",
        "",
        checks::any,
        "A queue for your own workers, whose jobs have the event as their payload.",
    ),
    integer(
        "concurrency",
        1,
        (1, 1024),
        "Number of deliveries that each node makes at the same time.",
    ),
    integer(
        "timeout_secs",
        30,
        (1, 86_400),
        "Time limit for a delivery, in seconds.",
    ),
    integer(
        "attempts",
        10,
        (1, 1000),
        "Number of attempts before a job is dead. The pause between them starts at 5 s and doubles.",
    ),
    integer(
        "max_chain",
        10,
        (1, 1_000_000),
        "Number of answers in a row at which `exec` stops answering, in case hooks answer each other.",
    ),
];

const HOST: &[Key] = &[text(
    "config",
    "",
    checks::some,
    "The path of the host's configuration file, which must set at least `store` and `relay.url`. The port, \
     `[proxy]`, `[log]`, and the connection and memory limits come from the main file.",
)];

const GROUP: &[Key] = &[
    text("name", "", checks::some, "The name of the group."),
    list(
        "authors",
        "",
        checks::authors,
        "Public keys of authors in the group (`npub1…` or hexadecimal).",
    ),
    list(
        "follows_of",
        "",
        checks::authors,
        "Public keys that belong to the group along with everyone they follow, according to their stored \
         contact lists.",
    ),
    integer(
        "steps",
        1,
        (1, 3),
        "Maximum number of follow hops from `follows_of` to an author. 2 includes follows of follows.",
    ),
    choice(
        "write",
        "",
        &["", "allow", "only", "deny"],
        "Whether authors in the group may write. `only` lets them publish their own events, and nothing else. \
         `allow` makes them allowed authors, who also read a closed relay and upload files. `allow` and `deny` \
         override the lists in `[policy]`. If unset, those lists apply.",
    ),
    integer(
        "events_per_minute",
        0,
        (0, 1_000_000),
        "Maximum number of events per minute from each author in the group. 0 uses \
         `policy.events_per_minute_per_author`.",
    ),
    integer(
        "event_bytes",
        0,
        (0, 1 << 28),
        "Maximum size of an event from an author in the group, in bytes. 0 uses `limits.event_bytes`. \
         `limits.message_bytes` still applies.",
    ),
    list(
        "kinds",
        "",
        checks::kinds,
        "Event kinds that authors in the group may publish, overriding the lists in `[policy]`. If empty, \
         those lists apply.",
    ),
    integer(
        "subscriptions",
        0,
        (0, 1_000_000),
        "Maximum number of open subscriptions for a client authenticated as a group member (NIP-42). 0 uses \
         `limits.subscriptions`.",
    ),
    integer(
        "limit_max",
        0,
        (0, 10_000_000),
        "Maximum number of stored events returned per filter to a client authenticated as a group member. 0 \
         uses `limits.limit_max`.",
    ),
];

const RETENTION: &[Key] = &[
    integer(
        "days",
        0,
        (0, 36_500),
        "Number of days to keep matching events, counted from their `created_at`. 0 keeps them forever.",
    ),
    list(
        "kinds",
        "",
        checks::kinds,
        "The kinds that the rule applies to. If empty, it applies to all kinds.",
    ),
    text(
        "group",
        "",
        checks::any,
        "The `name` of the group that the rule applies to. If empty, it applies to all authors.",
    ),
];

const MIRROR: &[Key] = &[
    text(
        "url",
        "",
        checks::some_websocket_url,
        "The URL of the other relay.",
    ),
    choice(
        "direction",
        "down",
        &["down", "up", "both"],
        "`down` downloads events from the other relay, and `up` uploads events to it.",
    ),
    table(
        "filter",
        "{}",
        checks::filter,
        "A filter that selects the events to mirror. Events of private kinds are sent only if the \
         filter lists those kinds.",
    ),
    bool(
        "for_member",
        false,
        "Send events although only members may read this relay (`policy.readers`). Private rooms still stay here.",
    ),
    bool(
        "include_private",
        false,
        "Store the events of the other relay's private rooms, even if anybody can read them on this relay.",
    ),
    bool(
        "auth",
        true,
        "Authenticate (NIP-42) when the other relay sends a challenge. The mirror uses this relay's own key, which its \
         information document lists as `self`.",
    ),
    text(
        "key_file",
        "",
        checks::any,
        "A file with another secret key to authenticate with (`nsec1…` or hexadecimal), for example to mirror a user's inbox.",
    ),
    text(
        "plugin_down",
        "",
        checks::any,
        "A program that accepts or refuses each event from the other relay, like `policy.plugin`.",
    ),
    text(
        "plugin_up",
        "",
        checks::any,
        "A program that accepts or refuses each event before it is sent to the other relay.",
    ),
];
