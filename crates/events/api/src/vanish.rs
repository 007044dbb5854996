//! Requests to vanish (NIP-62, kind 62).
//!
//! With such a request, an author asks the named relays to delete all of the author's events up to its time. A store
//! *honours* the request if it is one of those relays.

use esker_nostr::{Event, EventFields, PublicKey, kind};

use crate::relay_url::normalise;

/// The tag value that addresses every relay.
const ALL_RELAYS: &str = "ALL_RELAYS";

/// True if a vanish request addresses this store (STORE-D06): a `relay` tag contains one of its URLs, compared after
/// [`normalise`], or `ALL_RELAYS`. False for every other kind.
pub fn honours(request: &Event, relay_urls: &[String]) -> bool {
    if request.kind() != kind::VANISH {
        return false;
    }
    let own = relay_urls.iter().map(|url| normalise(url));
    let own: Vec<String> = own.filter(|url| !url.is_empty()).collect();
    names_all_relays(request) || relays(request).any(|relay| own.contains(&normalise(relay)))
}

/// True if a vanish request by `author` at `until` removes an event with this owner and `created_at` that was
/// stored before it: the author's own events up to that second (STORE-D07).
pub fn removes((author, until): (PublicKey, i64), owner: PublicKey, created_at: i64) -> bool {
    owner == author && created_at <= until
}

/// True if a vanish request addresses every relay. False for every other kind.
pub fn names_all_relays(request: &Event) -> bool {
    request.kind() == kind::VANISH && relays(request).any(|relay| relay == ALL_RELAYS)
}

/// The relays that a vanish request names: the values of its `relay` tags.
pub fn relays(request: &Event) -> impl Iterator<Item = &str> {
    request
        .tags()
        .filter(|tag| tag.name() == "relay")
        .filter_map(|tag| tag.value())
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::{honours, names_all_relays, removes};

    fn request(relays: &[&str]) -> esker_nostr::Event {
        let tags: Vec<_> = relays.iter().map(|relay| vec!["relay", relay]).collect();
        Keys::from_seed(1).sign(62, 1, &tags, "")
    }

    #[test]
    fn store_d06_a_request_acts_for_this_relay_or_for_all() {
        let own: &[String] = &["wss://Relay.example:443/".into()];
        assert!(honours(&request(&["wss://relay.example"]), own));
        assert!(honours(
            &request(&["wss://other.example", "wss://relay.example/"]),
            own
        ));
        assert!(honours(&request(&["ALL_RELAYS"]), own));
        assert!(!honours(&request(&["wss://other.example"]), own));
        assert!(!honours(&request(&["all_relays"]), own));
        assert!(!honours(&request(&[]), own));
    }

    #[test]
    fn store_d06_a_store_without_a_url_honours_only_all_relays() {
        for none in [&[][..], &[String::new()]] {
            assert!(honours(&request(&["ALL_RELAYS"]), none));
            assert!(!honours(&request(&["wss://relay.example", ""]), none));
        }
    }

    #[test]
    fn store_d07_a_request_removes_its_authors_events_up_to_its_second() {
        let [author, other] = [1, 2].map(|seed| Keys::from_seed(seed).public());
        assert!(removes((author, 100), author, 100));
        assert!(!removes((author, 100), author, 101));
        assert!(!removes((author, 100), other, 99));
    }

    #[test]
    fn store_d06_only_kind_62_and_only_the_relay_tag_count() {
        let keys = Keys::from_seed(1);
        let note = keys.sign(1, 1, &[vec!["relay", "ALL_RELAYS"]], "");
        assert!(!honours(&note, &[]));
        assert!(!names_all_relays(&note));
        assert!(!honours(
            &keys.sign(62, 1, &[vec!["r", "ALL_RELAYS"], vec!["relay"]], "ALL_RELAYS"),
            &[]
        ));
    }
}
