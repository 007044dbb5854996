//! The information document (NIP-11): the operator's description, and the limits of the running configuration.

use esker_nostr::{
    PublicKey, kind,
    message::{MAX_FILTERS, MAX_ID_CHARACTERS},
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{Demands, Limits};

/// The homepage of the software, which NIP-11 wants to be a URL. The document has no `software` while the package names
/// none.
const HOMEPAGE: &str = env!("CARGO_PKG_HOMEPAGE");

/// The operator's description of the relay. Empty fields are omitted from the information document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Info {
    /// The relay's name.
    pub name: String,
    /// The relay's purpose.
    pub description: String,
    /// The relay's public URL, the same as the store's [`relay_url`](esker_events_api::Options::relay_url). Clients
    /// can connect only at its path, which defaults to `/`. Without a URL, a request to vanish must name
    /// `ALL_RELAYS`.
    pub url: String,
    /// Other URLs at which clients reach the relay.
    pub other_urls: Vec<String>,
    /// The URL of a square icon.
    pub icon: String,
    /// The URL of a wide banner image.
    pub banner: String,
    /// The colour of links and buttons on the relay's pages, as `#rrggbb`. The default is green.
    pub color: String,
    /// The operator's public key in hexadecimal.
    pub pubkey: String,
    /// The operator's contact, as a URL (`mailto:`, `https:`).
    pub contact: String,
    /// The URL of the posting policy.
    pub posting_policy: String,
    /// The URL of the terms of service.
    pub terms_of_service: String,
    /// The URL of the privacy policy.
    pub privacy_policy: String,
}

impl Default for Info {
    fn default() -> Self {
        Self {
            name: "Esker".into(),
            description: "A Nostr relay.".into(),
            url: String::new(),
            other_urls: Vec::new(),
            icon: String::new(),
            banner: String::new(),
            color: String::new(),
            pubkey: String::new(),
            contact: String::new(),
            posting_policy: String::new(),
            terms_of_service: String::new(),
            privacy_policy: String::new(),
        }
    }
}

/// The parts of the information document that the relay knows by itself.
pub(crate) struct Facts<'a> {
    pub(crate) limits: &'a Limits,
    pub(crate) demands: &'a Demands,
    pub(crate) nips: &'a [u16],
    /// The epoch of the store's change log.
    pub(crate) epoch: Option<u64>,
    /// The relay's own key.
    pub(crate) own_key: Option<PublicKey>,
    /// Policies that were added to the relay may have demands of their own, which the document leaves out.
    pub(crate) has_added_policies: bool,
    /// True if only allowed authors may write.
    pub(crate) restricts_authors: bool,
}

impl Info {
    /// True if the relay's own URL is known.
    pub(crate) fn has_url(&self) -> bool {
        !self.url.is_empty()
    }

    /// The NIPs that the relay supports. Without a URL it cannot honour a request to vanish from it alone (NIP-62). With
    /// every `limit` kept, a result may end inside a second (NIP-67). Private messages need gift wraps to be private (NIPs 17 and 59).
    pub(crate) fn supported_nips(
        &self,
        limits: &Limits,
        demands: &Demands,
        private_kinds: &[u16],
        has_search: bool,
    ) -> Vec<u16> {
        let guards_gift_wraps = private_kinds.contains(&kind::GIFT_WRAP);
        let supported = [
            (1, true),
            (9, true),
            (11, true),
            (13, demands.pow_bits > 0),
            (17, guards_gift_wraps),
            (40, true),
            (42, true),
            (45, true),
            (50, has_search),
            (59, guards_gift_wraps),
            (62, self.has_url()),
            (67, limits.limit_extra > 0),
            (70, true),
            (77, true),
            (86, true),
            (98, true),
        ];
        supported
            .into_iter()
            .filter_map(|(nip, is)| is.then_some(nip))
            .collect()
    }

    /// The document, as one line of JSON (RELAY-09).
    pub(crate) fn document(&self, facts: &Facts<'_>) -> String {
        let Facts {
            limits,
            demands,
            has_added_policies,
            ..
        } = *facts;
        let texts: [(&str, &str); 10] = [
            ("name", &self.name),
            ("description", &self.description),
            ("icon", &self.icon),
            ("banner", &self.banner),
            ("pubkey", &self.pubkey),
            ("contact", &self.contact),
            ("posting_policy", &self.posting_policy),
            ("terms_of_service", &self.terms_of_service),
            ("privacy_policy", &self.privacy_policy),
            ("software", HOMEPAGE),
        ];
        let mut document = Map::new();
        for (name, text) in texts {
            if !text.is_empty() {
                document.insert(name.into(), text.into());
            }
        }
        document.insert("supported_nips".into(), facts.nips.into());
        if let Some(key) = facts.own_key {
            document.insert("self".into(), key.to_string().into());
        }
        if let Some(epoch) = facts.epoch {
            // Clients that continue at an offset (RELAY-15) learn whether it is still of this store.
            document.insert("epoch".into(), format!("{epoch:016x}").into());
        }
        document.insert("version".into(), env!("CARGO_PKG_VERSION").into());
        let mut limitation = json!({
            "max_message_length": limits.message_bytes,
            "max_subscriptions": limits.subscriptions,
            "max_filters": limits.filters.min(MAX_FILTERS),
            "max_limit": limits.limit_max,
            "default_limit": limits.limit_default.min(limits.limit_max),
            "max_subid_length": MAX_ID_CHARACTERS,
            "max_event_tags": limits.event_tags,
            "created_at_upper_limit": limits.created_at_ahead_secs,
            "auth_required": demands.auth_to_read || demands.auth_to_write,
        });
        if !has_added_policies || demands.pow_bits > 0 {
            limitation["min_pow_difficulty"] = demands.pow_bits.into();
        }
        if !has_added_policies {
            limitation["payment_required"] = false.into();
        }
        if !has_added_policies || facts.restricts_authors {
            limitation["restricted_writes"] = facts.restricts_authors.into();
        }
        document.insert("limitation".into(), limitation);
        Value::Object(document).to_string()
    }
}
