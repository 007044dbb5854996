//! The keys that have no section, and those of `[relay]`.

use esker_nostr::PublicKey;
use esker_relay::Info;

use super::{Key, Spelled, checks, choice, fields, integer, list, section, text};

/// The keys that have no section. Their values are fields of `Config` itself.
pub(super) fn top_level_keys() -> Vec<Key> {
    vec![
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
            esker_relay::Config::default().listen.to_string().leak(),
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
    ]
}

section! {
    /// `[relay]`
    struct Relay(prefix = "relay.") {
        /// The public URL of the relay, such as `wss://relay.example.com`. Clients connect at this URL's
        /// path, so a proxy must forward the path unchanged. Requests to vanish are matched against this URL
        /// (NIP-62). Without it, remote clients can neither authenticate nor send private messages.
        #[serde(deserialize_with = "fields::optional")]
        url: Option<String> = text("", checks::own_url);

        /// Other URLs of the relay, such as an onion address. Clients can use them when they authenticate
        /// (NIP-42), and in requests to vanish (NIP-62). The relay is served at their paths too.
        #[serde(deserialize_with = "fields::entries")]
        other_urls: Vec<String> = list("", checks::websocket_urls);

        /// The relay's name in its information document (NIP-11).
        name: String = text(Info::default().name.leak(), checks::public).reloaded();

        /// The purpose of the relay, in a sentence or two.
        description: String = text(Info::default().description.leak(), checks::public).reloaded();

        /// The operator's public key (`npub1…` or hexadecimal).
        #[serde(deserialize_with = "fields::spelled_author")]
        pubkey: Spelled<Option<PublicKey>> = text("", checks::public_key).reloaded();

        /// Public keys of additional operators, who can change the relay's settings at runtime through
        /// `/admin` and NIP-86. The key in `relay.pubkey` is always an operator.
        #[serde(deserialize_with = "fields::authors")]
        operators: Vec<PublicKey> = list("", checks::authors).reloaded();

        /// A URL to contact the operator, such as `mailto:admin@example.com`.
        #[serde(deserialize_with = "fields::optional")]
        contact: Option<String> = text("", checks::public).reloaded();

        /// The URL of the relay's icon, a square image.
        #[serde(deserialize_with = "fields::optional")]
        icon: Option<String> = text("", checks::public).reloaded();

        /// The URL of the relay's banner, a wide image.
        #[serde(deserialize_with = "fields::optional")]
        banner: Option<String> = text("", checks::public).reloaded();

        /// The colour of links and buttons on the relay's pages, such as `#0b6e5f`.
        #[serde(deserialize_with = "fields::optional")]
        color: Option<String> = text("", checks::color).reloaded();

        /// The URL of the posting rules.
        #[serde(deserialize_with = "fields::optional")]
        posting_policy: Option<String> = text("", checks::public).reloaded();

        /// The URL of the terms of service.
        #[serde(deserialize_with = "fields::optional")]
        terms_of_service: Option<String> = text("", checks::public).reloaded();

        /// The URL of the privacy policy.
        #[serde(deserialize_with = "fields::optional")]
        privacy_policy: Option<String> = text("", checks::public).reloaded();

        /// `smallest` spends more CPU time on compressing answers, to send the fewest bytes.
        compression: String = choice("fast", &["fast", "smallest"]);
    }
}
