//! The keys of `[policy]` and `[moderation]`: who may write and read what.

use esker_nostr::PublicKey;
use esker_relay::Rules;
use serde::Deserialize;

use super::{U32, bool, checks, choice, fields, integer, list, section, text};

section! {
    /// `[policy]`
    struct Policy(prefix = "policy.", rules: Rules) {
        /// Authors whose events the relay accepts, as public keys (`npub1…` or hexadecimal). If unset, all
        /// authors are accepted. An empty list needs `policy.writers` too. A gift wrap is checked against its recipient.
        #[serde(deserialize_with = "fields::authors")]
        allowed_authors: Vec<PublicKey> = list("", checks::authors).reloaded();

        /// Authors whose events the relay refuses, and who read no more than an anonymous client. Their
        /// stored events stay; `esker ban` hides those too.
        #[serde(deserialize_with = "fields::authors")]
        denied_authors: Vec<PublicKey> = list("", checks::authors).reloaded();

        /// `allowed` accepts events only from authors allowed by a list, a group or an operator.
        writers: Audience = choice("all", &["all", "allowed"]).reloaded();

        /// `allowed` serves events only to clients that have authenticated (NIP-42) as an author allowed by a
        /// list, a group or an operator. A store that was served so stays closed until you write `all`.
        readers: Audience = choice("all", &["all", "allowed"]).reloaded();

        /// Where only allowed authors may write, also accept events that tag one of them, such as replies,
        /// reactions and zap receipts, and the gift wraps and group messages (kind 445) that an authenticated
        /// allowed author sends under one-time keys. Whoever has an event here may send a relay list, and new versions.
        accept_replies: bool = bool(rules.accept_replies).reloaded() => rules.accept_replies;

        /// Where only allowed authors may write, also accept Marmot's encrypted group messages (kind 445)
        /// from a client that has authenticated as one of them. Unlike `policy.accept_replies`, this admits
        /// no stranger.
        accept_group_messages: bool = bool(rules.accept_group_messages).reloaded()
            => rules.accept_group_messages;

        /// Event kinds that the relay accepts. If empty, all kinds are accepted.
        #[serde(deserialize_with = "fields::kinds")]
        allowed_kinds: Vec<u16> = list("", checks::kinds).reloaded();

        /// Event kinds that the relay refuses.
        #[serde(deserialize_with = "fields::kinds")]
        denied_kinds: Vec<u16> = list("", checks::kinds).reloaded();

        /// Words and phrases, none with a comma. An event is refused if its content, title or profile contains any of them. Reports are exempt.
        #[serde(deserialize_with = "fields::phrases")]
        denied_words: Vec<String> = list("", checks::any).reloaded();

        /// Kinds that clients may query. If set, every filter must list its kinds. If empty, clients may
        /// query all kinds.
        #[serde(deserialize_with = "fields::kinds")]
        read_kinds: Vec<u16> = list("", checks::kinds).reloaded();

        /// Refuse filters without ids, authors or tags, so that no client can read everything. This is useful
        /// for wallet relays.
        read_by_address: bool = bool(rules.demands.read_by_address).reloaded()
            => rules.demands.read_by_address;

        /// Serve events only to authenticated clients (NIP-42). Any new key will do; see `policy.readers`.
        auth_to_read: bool = bool(rules.demands.auth_to_read).reloaded() => rules.demands.auth_to_read;

        /// Accept events only from authenticated clients (NIP-42).
        auth_to_write: bool = bool(rules.demands.auth_to_write).reloaded() => rules.demands.auth_to_write;

        /// Ask a client to authenticate (NIP-42) only when a request needs a key, instead of when it
        /// connects. Some clients load slowly while a challenge is unanswered. With a plugin, the
        /// default is `false`, so that the plugin learns the keys. This has no effect with rooms, limited readers,
        /// or a group's `subscriptions` or `limit_max`.
        auth_on_demand: bool = bool(rules.auth_on_demand).reloaded() => rules.auth_on_demand;

        /// How long `EOSE` waits for a client to authenticate if its request asks for both public and private
        /// events, in milliseconds. Authentication then adds the private events to the open request. With 0,
        /// the client must send the request again.
        auth_wait_ms: u32 = integer(rules.auth_wait_ms.into(), (0, 60_000)).reloaded() => rules.auth_wait_ms;

        /// Say in `EOSE` whether more events match (NIP-67). Clients built on Nostrify or nostr-fetch discard
        /// such a message, so their queries never end.
        eose_hints: bool = bool(rules.eose_hints).reloaded() => rules.eose_hints;

        /// Minimum proof of work for an event, in bits (NIP-13).
        pow_bits: u32 = integer(rules.demands.pow_bits.into(), (0, 256)).reloaded() => rules.demands.pow_bits;

        /// Maximum age of a new event, in seconds, based on its `created_at`. Gift wraps may be older. 0
        /// means no limit.
        #[serde(deserialize_with = "fields::optional")]
        created_at_behind_secs: Option<u32> = integer(0, (0, U32));

        /// Maximum number of events per minute from one IP address or IPv6 /64 network. 0 means no limit.
        #[serde(deserialize_with = "fields::optional")]
        events_per_minute_per_ip: Option<u32> = integer(0, (0, 1_000_000));

        /// Maximum number of events per minute from one author. 0 means no limit.
        events_per_minute_per_author: u32 =
            integer(rules.demands.events_per_minute.into(), (0, 1_000_000)).reloaded()
            => rules.demands.events_per_minute;

        /// Let any client exchange the encrypted messages of remote signers (NIP-46) and wallets (NIP-47),
        /// even if only allowed authors may write or read.
        signers_and_wallets: bool = bool(rules.signers_and_wallets).reloaded() => rules.signers_and_wallets;

        /// With `policy.signers_and_wallets`, the maximum number of those messages per minute from one IP
        /// address. They count towards no other rate limit. 0 means no limit.
        signer_events_per_minute: u32 =
            integer(rules.signer_events_per_minute.into(), (0, 1_000_000)).reloaded()
            => rules.signer_events_per_minute;

        /// Maximum number of events per minute that strangers may send from one IP address. A stranger is a
        /// client that neither sends an allowed author's event nor has authenticated as one. 0 means 30 where
        /// only allowed authors may write, and otherwise no limit.
        stranger_events_per_minute: u32 =
            integer(rules.stranger_events_per_minute.into(), (0, 1_000_000)).reloaded()
            => rules.stranger_events_per_minute;

        /// Maximum size of the events that all strangers together may store per day, in bytes. One IP address
        /// may use a tenth, and mirrors have a budget of the same size. With a limit, strangers' events never push
        /// those of allowed authors out of `events.kept_bytes`. 0 means 20 MB where only allowed authors may write, and otherwise no limit.
        stranger_daily_bytes: u64 = integer(rules.stranger_daily_bytes.cast_signed(), (0, 1 << 43)).reloaded()
            => rules.stranger_daily_bytes;

        /// A program that accepts or refuses each event, using strfry's write policy protocol. It is run with
        /// `sh -c`.
        #[serde(deserialize_with = "fields::optional")]
        plugin: Option<String> = text("", checks::any);

        /// A program that accepts, refuses or narrows each client's filters (RELAY-31).
        #[serde(deserialize_with = "fields::optional")]
        read_plugin: Option<String> = text("", checks::any);

        /// Time limit for a plugin to answer, in seconds. On a timeout, the event is refused and the plugin
        /// is restarted.
        plugin_secs: u64 = integer(10, (1, 3600));
    }
}

section! {
    /// `[moderation]`
    struct Moderation(prefix = "moderation.", rules: Rules) {
        /// Number of days for which the quarantine keeps the events of a ban or a sudden removal, so that
        /// they can come back. Only the time in which the relay runs counts.
        undo_days: u32 = integer(rules.undo_days.into(), (0, 36_500)).reloaded() => rules.undo_days;
    }
}

/// The people who may write, or read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Audience {
    All,
    Allowed,
}
