//! Requests to vanish (NIP-62, kind 62).
//!
//! With such a request, an author asks the named relays to delete all of the author's events up to its time. A store
//! *honours* the request if it is one of those relays.

use esker_nostr::{Event, EventFields, PublicKey, kind};

/// The tag value that addresses every relay.
const ALL_RELAYS: &str = "ALL_RELAYS";

/// True if a vanish request addresses this store (STORE-D06): a `relay` tag contains one of its URLs, compared after
/// [`normalise`], or `ALL_RELAYS`. Spaces separate the URLs in `relay_url`. False for every other kind.
pub fn honours(request: &Event, relay_url: Option<&str>) -> bool {
    if request.kind() != kind::VANISH {
        return false;
    }
    let urls = relay_url.unwrap_or_default().split_whitespace();
    let own: Vec<String> = urls.map(normalise).collect();
    names_all_relays(request) || relays(request).any(|relay| own.contains(&normalise(relay)))
}

/// True if a vanish request by `author` at `until` removes an event with this owner and `created_at` that was
/// stored before it: the author's own events up to that second (STORE-D07).
pub fn removes((author, until): (PublicKey, i64), owner: PublicKey, created_at: i64) -> bool {
    owner == author && created_at <= until
}

/// True if a vanish request addresses every relay.
pub fn names_all_relays(request: &Event) -> bool {
    relays(request).any(|relay| relay == ALL_RELAYS)
}

/// The relays that a vanish request names: the values of its `relay` tags.
pub fn relays(request: &Event) -> impl Iterator<Item = &str> {
    request
        .tags()
        .filter(|tag| tag.name() == "relay")
        .filter_map(|tag| tag.value())
}

/// The normal form of a relay URL: scheme and host in lower case, without default port, trailing slash,
/// fragment and surrounding white space. Text that is not `scheme://host…` stays as it is.
pub fn normalise(url: &str) -> String {
    let url = url.trim();
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.into();
    };

    let scheme = scheme.to_ascii_lowercase();
    let rest = rest.split_once('#').map_or(rest, |(before, _)| before);
    let (authority, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (path, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
    let (user, host) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    let (host, port) = split_port(host);
    if scheme.is_empty() || host.is_empty() {
        return url.into();
    }

    let default = match scheme.as_str() {
        "ws" | "http" => Some(80),
        "wss" | "https" => Some(443),
        _ => None,
    };
    let port = port
        .filter(|port| Some(*port) != default)
        .map(|port| format!(":{port}"))
        .unwrap_or_default();
    format!(
        "{scheme}://{user}{}{port}{}{query}",
        host.to_ascii_lowercase(),
        path.trim_end_matches('/')
    )
}

/// Splits host and port. The colons of an IPv6 address in brackets belong to the host.
fn split_port(host: &str) -> (&str, Option<u16>) {
    match host.rsplit_once(':') {
        Some((name, "")) => (name, None),
        Some((name, digits)) => digits.parse().map_or((host, None), |port| (name, Some(port))),
        None => (host, None),
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::{honours, normalise, removes};

    fn request(relays: &[&str]) -> esker_nostr::Event {
        let tags: Vec<_> = relays.iter().map(|relay| vec!["relay", relay]).collect();
        Keys::from_seed(1).sign(62, 1, &tags, "")
    }

    #[test]
    fn store_d06_a_relay_url_has_one_spelling() {
        for url in [
            "wss://relay.example",
            "wss://relay.example/",
            "WSS://Relay.Example//",
            "wss://relay.example:443",
            "wss://relay.example:443/",
            "wss://relay.example:/",
            "wss://relay.example/#top",
            " wss://relay.example\n",
        ] {
            assert_eq!(normalise(url), "wss://relay.example", "{url:?}");
        }
        assert_eq!(normalise("ws://Relay.example:80/"), "ws://relay.example");
        assert_eq!(normalise("ws://relay.example:443/"), "ws://relay.example:443");
        assert_eq!(
            normalise("wss://relay.example:07777/Path/"),
            "wss://relay.example:7777/Path"
        );
        assert_eq!(
            normalise("wss://relay.example/?Key=A/"),
            "wss://relay.example?Key=A/"
        );
        assert_eq!(normalise("wss://relay.example?x#y?z"), "wss://relay.example?x");
        assert_eq!(normalise("ws://[::1]:80/"), "ws://[::1]");
        assert_eq!(normalise("ws://[::1]"), "ws://[::1]");
        assert_eq!(normalise("ws://[FE80::1]:7777"), "ws://[fe80::1]:7777");
        assert_eq!(
            normalise("wss://User:Pass@Relay.example:443"),
            "wss://User:Pass@relay.example"
        );
    }

    #[test]
    fn store_d06_urls_of_different_relays_stay_different() {
        let own = normalise("wss://relay.example");
        for url in [
            "ws://relay.example",
            "wss://relay.example:80",
            "wss://relay.example/inbox",
            "wss://relay.example.org",
            "wss://a.relay.example",
            "relay.example",
            "wss:relay.example",
            "wss://",
            "://relay.example",
            "",
        ] {
            assert_ne!(normalise(url), own, "{url:?}");
        }
    }

    #[test]
    fn store_d06_a_request_acts_for_this_relay_or_for_all() {
        let own = Some("wss://Relay.example:443/");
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
        for none in [None, Some("")] {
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
        assert!(!honours(
            &keys.sign(1, 1, &[vec!["relay", "ALL_RELAYS"]], ""),
            None
        ));
        assert!(!honours(
            &keys.sign(62, 1, &[vec!["r", "ALL_RELAYS"], vec!["relay"]], "ALL_RELAYS"),
            None
        ));
    }
}
