//! The operator's description of the relay.

use serde::{Deserialize, Serialize};

use crate::url::Url;

/// The operator's description of the relay. Empty fields are omitted from the information document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Info {
    /// The relay's name.
    pub name: String,
    /// The relay's purpose.
    pub description: String,
    /// The relay's public URL. Clients can connect only at its path, which defaults to `/`. Without a URL, a
    /// request to vanish must name `ALL_RELAYS`. The store needs the URLs too: see
    /// [`all_urls`](Self::all_urls).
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

impl Info {
    /// Returns every URL by which a request to vanish (NIP-62) may name the relay, with `ws://` and with
    /// `wss://` (RELAY-224). Set the store's [`relay_urls`](esker_events_api::Options::relay_urls) to this.
    pub fn all_urls(&self) -> Vec<String> {
        let mut all: Vec<String> = Vec::new();
        for url in std::iter::once(&self.url).chain(&self.other_urls) {
            all.extend(Url::parse(url).iter().flat_map(Url::with_both_schemes));
            if !url.is_empty() && !all.contains(url) {
                all.push(url.clone());
            }
        }
        all
    }

    /// True if the relay's own URL is known.
    pub(crate) fn has_url(&self) -> bool {
        !self.url.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;
    use esker_nostr::{Keys, kind};

    use crate::{node::Node, settings::tests::settings};

    #[tokio::test]
    async fn relay_224_a_key_vanishes_by_each_url_with_either_scheme() {
        let settings = settings(|rules| {
            rules.info.url = "wss://main.example".into();
            rules.info.other_urls = vec!["wss://second.example".into(), "ws://third.example/a".into()];
        });
        let node = Node::in_memory(Arc::new(MemoryStore::open(Options::default())), settings);

        for (place, is_own) in [
            ("main.example", true),
            ("second.example", true),
            ("third.example/a", true),
            ("third.example", false),
        ] {
            for scheme in ["ws", "wss"] {
                let url = format!("{scheme}://{place}");
                let request = Keys::from_seed(1).sign(kind::VANISH, 1, &[vec!["relay", &url]], "");
                let vanished = node.vanished_by([&request].into_iter());
                assert_eq!(!vanished.is_empty(), is_own, "{url}");
            }
        }
    }
}
