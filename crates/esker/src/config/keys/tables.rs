//! The TOML tables that the configuration file may have several times, such as `[[mirror]]`.

use std::sync::LazyLock;

use esker_nostr::PublicKey;
use serde::Deserialize;

use super::{Key, Spelled, bool, checks, choice, fields, integer, list, section, table, text};

/// A table that a file may have several times.
#[derive(Debug)]
pub(crate) struct Table {
    /// The name between the brackets.
    pub(crate) name: &'static str,
    /// The meaning of one such table.
    pub(crate) doc: &'static str,
    /// Its keys, whose names have no section.
    pub(crate) keys: Vec<Key>,
    /// True if a running relay takes over new tables of this name on SIGHUP.
    pub(crate) is_reloaded: bool,
}

/// Every such table, in the order of the configuration reference.
pub(crate) static TABLES: LazyLock<Vec<Table>> = LazyLock::new(|| {
    vec![
        Table {
            name: "group",
            doc: "A group of authors with its own permissions and limits. The first matching group applies.",
            keys: Group::keys(),
            is_reloaded: true,
        },
        Table {
            name: "retention",
            doc: "A rule for how long events are kept. The first matching rule applies, and events that match no \
                  rule are kept forever, as are deletion requests and requests to vanish. `esker prune --dry-run` shows what would be removed.",
            keys: Retention::keys(),
            is_reloaded: true,
        },
        Table {
            name: "mirror",
            doc: "Another relay to copy events to or from. If several relays share a store, only the leader runs the \
                  mirror.",
            keys: Mirror::keys(),
            is_reloaded: false,
        },
        Table {
            name: "hook",
            doc: "Turns each stored event that matches a filter into a job, for one of `exec`, `url` and `queue`. Failed deliveries are \
                  retried, and end as dead jobs.",
            keys: Hook::keys(),
            is_reloaded: false,
        },
        Table {
            name: "host",
            doc: "An additional relay in the same process (a virtual host), for clients that connect to the hostname \
                  in its `relay.url`. It has its own configuration file and store.",
            keys: Host::keys(),
            is_reloaded: false,
        },
    ]
});

section! {
    /// `[[group]]`
    struct Group(prefix = "") {
        /// The name of the group.
        name: String = text("", checks::some);

        /// Public keys of authors in the group (`npub1…` or hexadecimal).
        #[serde(deserialize_with = "fields::authors")]
        authors: Vec<PublicKey> = list("", checks::authors);

        /// Public keys that belong to the group along with everyone they follow, according to their stored
        /// contact lists.
        #[serde(deserialize_with = "fields::authors")]
        follows_of: Vec<PublicKey> = list("", checks::authors);

        /// Maximum number of follow hops from `follows_of` to an author. 2 includes follows of follows.
        steps: usize = integer(1, (1, 3));

        /// Whether authors in the group may write. `only` lets them publish their own events, and nothing
        /// else. `allow` makes the keys in `authors` and `follows_of` allowed authors, who also read a closed relay
        /// and upload files; those whom they follow only publish. `allow` and `deny` override the lists in
        /// `[policy]`. If unset, those lists apply.
        write: Permission = choice("", &["", "allow", "only", "deny"]);

        /// With `write = "allow"`, make the followed keys allowed authors too.
        trust_follows: bool = bool(false);

        /// Maximum number of events per minute from each author in the group. 0 uses
        /// `policy.events_per_minute_per_author`.
        #[serde(deserialize_with = "fields::optional")]
        events_per_minute: Option<u32> = integer(0, (0, 1_000_000));

        /// Maximum size of an event from an author in the group, in bytes. 0 uses `limits.event_bytes`.
        /// `limits.message_bytes` still applies.
        #[serde(deserialize_with = "fields::optional")]
        event_bytes: Option<usize> = integer(0, (0, 1 << 28));

        /// Event kinds that authors in the group may publish, overriding the lists in `[policy]`. If empty,
        /// those lists apply.
        #[serde(deserialize_with = "fields::kinds")]
        kinds: Vec<u16> = list("", checks::kinds);

        /// Maximum number of open subscriptions for a client authenticated as a group member (NIP-42). 0 uses
        /// `limits.subscriptions`.
        #[serde(deserialize_with = "fields::optional")]
        subscriptions: Option<usize> = integer(0, (0, 1_000_000));

        /// Maximum number of stored events returned per filter to a client authenticated as a group member. 0
        /// uses `limits.limit_max`.
        #[serde(deserialize_with = "fields::optional")]
        limit_max: Option<u64> = integer(0, (0, 10_000_000));
    }
}

/// The right of a group's authors to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Permission {
    /// The lists in `[policy]` decide.
    #[serde(rename = "")]
    Unset,
    Allow,
    /// They may publish their own events. Unlike `Allow`, this does not let them read a closed relay or upload files.
    Only,
    Deny,
}

section! {
    /// `[[retention]]`
    struct Retention(prefix = "") {
        /// Number of days to keep matching events, counted from their `created_at`. 0 keeps them forever.
        #[serde(deserialize_with = "fields::optional")]
        days: Option<u32> = integer(0, (0, 36_500));

        /// The kinds that the rule applies to. If empty, it applies to all kinds, but removes no profiles, lists,
        /// articles, key packages, wallets or nutzaps.
        #[serde(deserialize_with = "fields::spelled_kinds")]
        kinds: Spelled<Vec<u16>> = list("", checks::kinds);

        /// The `name` of the group that the rule applies to. If empty, it applies to all authors.
        #[serde(deserialize_with = "fields::optional")]
        group: Option<String> = text("", checks::any);
    }
}

section! {
    /// `[[mirror]]`
    struct Mirror(prefix = "") {
        /// The URL of the other relay.
        url: String = text("", checks::some_websocket_url);

        /// `down` downloads events from the other relay, and `up` uploads events to it.
        direction: Direction = choice("down", &["down", "up", "both"]);

        /// A filter that selects the events to mirror. Events of private kinds are sent only if the filter
        /// lists those kinds.
        filter: String = table("{}", checks::filter);

        /// Send events that `policy.readers`, `policy.read_kinds` or a read plugin keeps from strangers. Private
        /// rooms still stay here.
        for_member: bool = bool(false);

        /// Store what the other relay hides from strangers, even if more people can read it on this relay.
        include_private: bool = bool(false);

        /// Fetch deletion requests and requests to vanish only if they match the filter, as for an archive.
        keep_withdrawn: bool = bool(false);

        /// Authenticate (NIP-42) when the other relay sends a challenge. The mirror uses this relay's own
        /// key, which its information document lists as `self`.
        auth: bool = bool(true);

        /// A file with another secret key to authenticate with (`nsec1…` or hexadecimal), for example to
        /// mirror a user's inbox.
        #[serde(deserialize_with = "fields::optional")]
        key_file: Option<String> = text("", checks::any);

        /// A program that accepts or refuses each event from the other relay, like `policy.plugin`.
        #[serde(deserialize_with = "fields::optional")]
        plugin_down: Option<String> = text("", checks::any);

        /// A program that accepts or refuses each event before it is sent to the other relay.
        #[serde(deserialize_with = "fields::optional")]
        plugin_up: Option<String> = text("", checks::any);
    }
}

/// The way in which a mirror copies events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Direction {
    Down,
    Up,
    Both,
}

section! {
    /// `[[hook]]`
    struct Hook(prefix = "") {
        /// The hook's name, under which it continues after a restart. Its jobs are in the queue `hook.NAME`.
        name: String = text("", checks::some);

        /// A filter that selects the events. Private kinds and private rooms are included only if it names
        /// them, in `kinds` and `#h`.
        filter: String = table("{}", checks::filter);

        /// A program that is run with `sh -c` for each event, which it reads from standard input. The events
        /// that it prints are stored exactly once.
        #[serde(deserialize_with = "fields::optional")]
        exec: Option<String> = text("", checks::any);

        /// A file with the secret key that signs the program's answers. By default, the store keeps a key for
        /// each hook.
        #[serde(deserialize_with = "fields::optional")]
        key_file: Option<String> = text("", checks::any);

        /// A URL to which each event is posted.
        #[serde(deserialize_with = "fields::optional")]
        url: Option<String> = text("", checks::any);

        /// The secret that signs the posts (Standard Webhooks): `whsec_`, and 24 to 64 bytes in base64.
        #[serde(deserialize_with = "fields::optional")]
        secret: Option<String> = text("", checks::any);

        /// A queue for your own workers, whose jobs have the event as their payload.
        #[serde(deserialize_with = "fields::optional")]
        queue: Option<String> = text("", checks::any);

        /// Number of deliveries that each node makes at the same time.
        concurrency: usize = integer(1, (1, 1024));

        /// Time limit for a delivery, in seconds.
        timeout_secs: u64 = integer(30, (1, 86_400));

        /// Number of attempts before a job is dead. The pause between them starts at 5 s and doubles.
        attempts: u32 = integer(10, (1, 1000));

        /// Number of answers in a row at which `exec` stops answering, in case hooks answer each other.
        max_chain: u32 = integer(10, (1, 1_000_000));
    }
}

section! {
    /// `[[host]]`
    struct Host(prefix = "") {
        /// The path of the host's configuration file, which must set at least `store` and `relay.url`. The
        /// port, `[proxy]`, `[log]`, and the connection and memory limits come from the main file.
        config: String = text("", checks::some);
    }
}
