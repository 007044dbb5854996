//! The keys of `[personal]`: what a relay does for its owners.

use esker_relay::Rules;

use super::{U32, bool, checks, fields, integer, list, section};

section! {
    /// `[personal]`
    struct Personal(prefix = "personal.", rules: Rules) {
        /// With `policy.accept_replies`, accept a public mention only from the mentioned author's network: her
        /// follows, and the keys that enough of them follow. Her public mute list excludes a key. The relay fetches
        /// the follow lists that it needs from the relays in her relay list.
        trust_network: bool = bool(rules.personal.trust_network).reloaded() => rules.personal.trust_network;

        /// The number of an author's follows who must follow a key to make it part of her network.
        min_followers: u8 = integer(rules.personal.min_followers.into(), (1, 255)).reloaded()
            => rules.personal.min_followers;

        /// With `personal.trust_network`, the maximum number of keys that an event may mention, unless its author is
        /// an allowed one.
        max_mentions: u32 = integer(rules.personal.max_mentions.into(), (1, U32)).reloaded()
            => rules.personal.max_mentions;

        /// Mirror the allowed authors' events from their write relays, and their mentions from their read relays.
        fetch_history: bool = bool(rules.personal.fetch_history).reloaded() => rules.personal.fetch_history;

        /// Relays that are asked for the allowed authors' lists. Without any, the relay waits until a client sends it a
        /// relay list.
        #[serde(deserialize_with = "fields::entries")]
        lookup_relays: Vec<String> = list("", checks::websocket_urls).reloaded();

        /// Also connect to the loopback and private addresses that relay lists name. Every allowed author can then
        /// make the relay connect to this machine's network.
        allow_private_addresses: bool = bool(rules.personal.allow_private_addresses).reloaded()
            => rules.personal.allow_private_addresses;
    }
}
