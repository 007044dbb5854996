//! The keys of `[policy]` and `[moderation]`: who may write and read what.

use esker_relay::Rules;

use super::{Key, U32, bool, checks, choice, integer, list, text};

#[expect(clippy::too_many_lines, reason = "a table")]
pub(super) fn keys(defaults: &Rules) -> Vec<Key> {
    vec![
        list(
            "policy.allowed_authors",
            "",
            checks::authors,
            "Authors whose events the relay accepts, as public keys (`npub1…` or hexadecimal). \
             If empty, all authors are accepted. A gift wrap is checked against its \
             recipient.",
        )
        .reloaded(),
        list(
            "policy.denied_authors",
            "",
            checks::authors,
            "Authors whose events the relay refuses, and who read no more than an anonymous client. Their \
             stored events stay; `esker ban` hides those too.",
        )
        .reloaded(),
        choice(
            "policy.writers",
            "all",
            &["all", "allowed"],
            "`allowed` accepts events only from authors allowed by a list, a group or an operator.",
        )
        .reloaded(),
        choice(
            "policy.readers",
            "all",
            &["all", "allowed"],
            "`allowed` serves events only to clients that have authenticated (NIP-42) as an author allowed \
             by a list, a group or an operator.",
        )
        .reloaded(),
        bool(
            "policy.accept_replies",
            defaults.accept_replies,
            "Where only allowed authors may write, also accept events that tag one of them, such as replies, \
             reactions and zap receipts, and the gift wraps and group messages (kind 445) that an \
             authenticated allowed author sends under one-time keys.",
        )
        .reloaded(),
        bool(
            "policy.accept_group_messages",
            defaults.accept_group_messages,
            "Where only allowed authors may write, also accept Marmot's encrypted group messages (kind 445) \
             from a client that has authenticated as one of them. Unlike `policy.accept_replies`, this \
             admits no stranger.",
        )
        .reloaded(),
        list(
            "policy.allowed_kinds",
            "",
            checks::kinds,
            "Event kinds that the relay accepts. If empty, all kinds are accepted.",
        )
        .reloaded(),
        list(
            "policy.denied_kinds",
            "",
            checks::kinds,
            "Event kinds that the relay refuses.",
        )
        .reloaded(),
        list(
            "policy.denied_words",
            "",
            checks::any,
            "Words and phrases, none with a comma. An event is refused if its content contains \
             any of them.",
        )
        .reloaded(),
        list(
            "policy.read_kinds",
            "",
            checks::kinds,
            "Kinds that clients may query. If set, every filter must list its kinds. If empty, clients may \
             query all kinds.",
        )
        .reloaded(),
        bool(
            "policy.read_by_address",
            defaults.demands.read_by_address,
            "Refuse filters without ids, authors or tags, so that no client can read everything. This is \
             useful for wallet relays.",
        )
        .reloaded(),
        bool(
            "policy.auth_to_read",
            defaults.demands.auth_to_read,
            "Serve events only to authenticated clients (NIP-42). Any new key will do; see `policy.readers`.",
        )
        .reloaded(),
        bool(
            "policy.auth_to_write",
            defaults.demands.auth_to_write,
            "Accept events only from authenticated clients (NIP-42).",
        )
        .reloaded(),
        bool(
            "policy.auth_on_demand",
            defaults.auth_on_demand,
            "Ask a client to authenticate (NIP-42) only when a request needs a key, instead of when it \
             connects. Some clients load slowly while a challenge is unanswered. This has no effect with \
             `rooms.enabled`.",
        )
        .reloaded(),
        integer(
            "policy.auth_wait_ms",
            defaults.auth_wait_ms.into(),
            (0, 60_000),
            "How long `EOSE` waits for a client to authenticate if its request asks for both public and private \
             events, in milliseconds. Authentication then adds the private events to the open request. With 0, \
             the client must send the request again.",
        )
        .reloaded(),
        bool(
            "policy.eose_hints",
            defaults.eose_hints,
            "Say in `EOSE` whether more events match (NIP-67). Clients built on Nostrify or nostr-fetch discard \
             such a message, so their queries never end.",
        )
        .reloaded(),
        integer(
            "policy.pow_bits",
            defaults.demands.pow_bits.into(),
            (0, 256),
            "Minimum proof of work for an event, in bits (NIP-13).",
        )
        .reloaded(),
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
            "Maximum number of events per minute from one IP address or IPv6 /64 network. 0 means no limit.",
        ),
        integer(
            "policy.events_per_minute_per_author",
            defaults.demands.events_per_minute.into(),
            (0, 1_000_000),
            "Maximum number of events per minute from one author. 0 means no limit.",
        )
        .reloaded(),
        bool(
            "policy.signers_and_wallets",
            defaults.signers_and_wallets,
            "Let any client exchange the encrypted messages of remote signers (NIP-46) and wallets (NIP-47), \
             even if only allowed authors may write or read.",
        )
        .reloaded(),
        integer(
            "policy.signer_events_per_minute",
            defaults.signer_events_per_minute.into(),
            (0, 1_000_000),
            "With `policy.signers_and_wallets`, the maximum number of those messages per minute from one IP \
             address. They count towards no other rate limit. 0 means no limit.",
        )
        .reloaded(),
        integer(
            "policy.stranger_events_per_minute",
            defaults.stranger_events_per_minute.into(),
            (0, 1_000_000),
            "Maximum number of events per minute that strangers may send from one IP address. A stranger is \
             a client that neither sends an allowed author's event nor has authenticated as one. 0 means no \
             limit.",
        )
        .reloaded(),
        integer(
            "policy.stranger_daily_bytes",
            defaults.stranger_daily_bytes.cast_signed(),
            (0, 1 << 43),
            "Maximum size of the events that all strangers together may store per day, in bytes. One IP \
             address may use a tenth. With a limit, `events.kept_bytes` covers only the events that allowed \
             authors have signed. 0 means no limit.",
        )
        .reloaded(),
        text(
            "policy.plugin",
            "",
            checks::any,
            "A program that accepts or refuses each event, using strfry's write policy protocol. It is run \
             with `sh -c`.",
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
            "Time limit for a plugin to answer, in seconds. On a timeout, the event is refused and the \
             plugin is restarted.",
        ),
        integer(
            "moderation.undo_days",
            defaults.undo_days.into(),
            (0, 36_500),
            "Number of days for which the quarantine keeps the events of a ban or a sudden removal, so that \
             they can come back. Only the time in which the relay runs counts.",
        )
        .reloaded(),
    ]
}
