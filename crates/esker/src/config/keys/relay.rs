//! The keys that have no section, and those of `[relay]`.

use esker_relay::Config;

use super::{Key, checks, choice, integer, list, text};

#[expect(clippy::too_many_lines, reason = "a table")]
pub(super) fn keys(defaults: &Config) -> Vec<Key> {
    // The table is built once and lives as long as the process, so its texts may leak.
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
            defaults.listen.to_string().leak(),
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
             they authenticate (NIP-42), and in requests to vanish (NIP-62).",
        ),
        text(
            "relay.name",
            defaults.info.name.clone().leak(),
            checks::public,
            "The relay's name in its information document (NIP-11).",
        )
        .reloaded(),
        text(
            "relay.description",
            defaults.info.description.clone().leak(),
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
    ]
}
