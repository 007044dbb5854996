//! The URLs by which clients name a relay.

use std::{fmt, net::IpAddr};

use esker_events_api::relay_url;

use crate::reason::PrefixedReason;

/// A `ws`, `wss`, `http` or `https` URL in normal form: lower case where case does not matter, and without a default
/// port, a query or a trailing slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url(url::Url);

impl Url {
    /// Parses a URL with one of the four schemes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut url =
            relay_url::parse(text).filter(|url| matches!(url.scheme(), "ws" | "wss" | "http" | "https"))?;
        let path = url.path().trim_end_matches('/').to_owned();
        url.set_path(&path);
        url.set_query(None);
        url.set_fragment(None);
        Some(Self(url))
    }

    /// Parses a `ws` or `wss` URL.
    pub fn websocket(text: &str) -> Option<Self> {
        Self::parse(text).filter(|url| matches!(url.0.scheme(), "ws" | "wss"))
    }

    /// The root of the server that a `Host` header names.
    pub(crate) fn of_host(host: &str) -> Option<Self> {
        Self::parse(&format!("http://{host}"))
    }

    /// The root of the server that a request's `Host` header names.
    pub(crate) fn of_request(headers: &hyper::HeaderMap) -> Option<Self> {
        Self::of_host(headers.get(hyper::header::HOST)?.to_str().ok()?)
    }

    /// The host, without the port.
    pub(crate) fn host(&self) -> String {
        self.0.host_str().unwrap_or_default().to_owned()
    }

    /// The path, which is empty for `/`.
    pub fn path(&self) -> &str {
        self.0.path().trim_end_matches('/')
    }

    /// True if a request's path, without its trailing slash, is this URL's. Some clients do not escape characters such as `{`.
    fn has_path(&self, path: &str) -> bool {
        let is_equal_when_escaped = || {
            let mut asked = self.0.clone();
            asked.set_path(path);
            asked.path() == self.path()
        };
        self.path() == path || self.path().contains('%') && is_equal_when_escaped()
    }

    /// True if its path is that of the console, where clients could not connect.
    pub fn is_console(&self) -> bool {
        self.path() == "/admin" || self.path().starts_with("/admin/")
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self.0.scheme(), "wss" | "https")
    }

    /// True if both name the same host and port. The scheme does not matter, since a proxy may add the encryption.
    pub(crate) fn has_server_of(&self, other: &Self) -> bool {
        self.0.authority() == other.0.authority()
    }

    /// True if it means the machine of whoever uses it.
    fn is_loopback(&self) -> bool {
        let host = self.host();
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    }

    /// The URL at which clients connect.
    pub(crate) fn for_clients(&self) -> String {
        let scheme = if self.is_encrypted() { "wss" } else { "ws" };
        format!("{scheme}://{}{}", self.0.authority(), self.path())
    }

    /// The same URL with and without encryption, which a proxy may add.
    pub(crate) fn with_both_schemes(&self) -> [String; 2] {
        ["wss", "ws"].map(|scheme| format!("{scheme}://{}{}", self.0.authority(), self.path()))
    }

    /// The URL of the relay's pages, which are at the root of its server.
    pub fn pages(&self) -> impl fmt::Display {
        let scheme = if self.is_encrypted() { "https" } else { "http" };
        format!("{scheme}://{}", self.0.authority())
    }
}

/// The configured URLs of a relay.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnUrls {
    main: Option<Url>,
    others: Vec<Url>,
}

const UNKNOWN: &str = "this relay does not know its own URL; its operator must set `relay.url`";

impl OwnUrls {
    pub(crate) fn new(main: &str, others: &[String]) -> Self {
        Self {
            main: Url::parse(main),
            others: others.iter().filter_map(|url| Url::websocket(url)).collect(),
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Url> {
        self.main.iter().chain(&self.others)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// The main path at which clients connect (RELAY-09). It is empty for `/`.
    pub(crate) fn endpoint(&self) -> &str {
        self.main.as_ref().map_or("", Url::path)
    }

    /// The part of a request's path after the longest path of an own URL, or `None` if the path lies elsewhere.
    pub(crate) fn subpath<'p>(&self, path: &'p str) -> Option<&'p str> {
        let after = |url: &Url| {
            let segments = url.path().matches('/').count();
            let end = path.match_indices('/').nth(segments);
            let (endpoint, rest) = path.split_at(end.map_or(path.len(), |(at, _)| at));
            url.has_path(endpoint).then_some(rest)
        };
        let after_root = self.main.is_none().then_some(path);
        self.all()
            .filter_map(after)
            .chain(after_root)
            .min_by_key(|rest| rest.len())
    }

    /// True if a request's path is that of an own URL, with or without a slash at its end.
    pub(crate) fn is_endpoint(&self, path: &str) -> bool {
        matches!(self.subpath(path), Some("" | "/"))
    }

    /// Checks that the `relay` tag of an `AUTH` event means this relay (NIP-42). Without this check, another relay
    /// could forward this relay's challenge to its own clients, and authenticate with their answers.
    ///
    /// A loopback URL is accepted only if `is_local`, which says that the client is on the relay's machine.
    pub(crate) fn check_relay(&self, claimed_url: &str, is_local: bool) -> Result<(), PrefixedReason> {
        let is_own = |url: Url| {
            is_local && url.is_loopback()
                || self
                    .all()
                    .any(|own| own.has_server_of(&url) && own.path() == url.path())
        };

        match Url::websocket(claimed_url).is_some_and(is_own) {
            true => Ok(()),
            false if self.is_empty() => Err(PrefixedReason::error(UNKNOWN)),
            false => Err(PrefixedReason::invalid(format!(
                "the `relay` tag is `{claimed_url}`, which is not this relay"
            ))),
        }
    }

    /// Checks that the `u` tag of a signed HTTP request means this `path` of the relay (NIP-98).
    ///
    /// `local_host` is the request's `Host` header if the client is on the relay's machine. A loopback URL must
    /// then have that header's port, because a program on another port could have asked for the signature.
    pub(crate) fn check_page(
        &self,
        claimed_url: &str,
        path: &str,
        local_host: Option<&str>,
    ) -> Result<(), String> {
        let wrong = || {
            Err(format!(
                "the `u` tag is `{claimed_url}`, which is not the URL of this request"
            ))
        };
        let Some(url) = Url::parse(claimed_url) else {
            return wrong();
        };

        let is_local = |host: Url| host.is_loopback() && url.is_loopback() && host.0.port() == url.0.port();
        let is_own = local_host.and_then(Url::of_host).is_some_and(is_local)
            || self.all().any(|own| own.has_server_of(&url));
        // A relay without a configured URL blames its configuration, unless a local client has named a loopback
        // URL, which needs no configuration.
        match is_own {
            true if url.has_path(path.trim_end_matches('/')) => Ok(()),
            false if self.is_empty() && !(url.is_loopback() && local_host.is_some()) => Err(UNKNOWN.into()),
            _ => wrong(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::OwnUrls;

    #[test]
    fn relay_09_the_endpoint_is_the_path_of_the_relays_url() {
        for (url, path) in [
            ("", ""),
            ("wss://relay.example", ""),
            ("wss://relay.example:7447/", ""),
            ("wss://relay.example?key=a/b", ""),
            ("wss://relay.example/nostr", "/nostr"),
            ("wss://bücher.example/nostr/", "/nostr"),
            ("ws://[::1]:7447/a/b/?x#/y", "/a/b"),
        ] {
            assert_eq!(OwnUrls::new(url, &[]).endpoint(), path, "{url:?}");
        }
    }

    #[test]
    fn relay_09_no_other_path_leads_to_the_relay() {
        let [root, nostr] = ["", "wss://relay.example/nostr"].map(|url| OwnUrls::new(url, &[]));
        assert!(root.is_endpoint("/") && nostr.is_endpoint("/nostr") && nostr.is_endpoint("/nostr/"));
        for other in ["//", "/x", "/nostr", "/healthz"] {
            assert!(!root.is_endpoint(other), "{other}");
        }
        for other in ["/", "/nostr//", "/nostr/x", "/Nostr", "/nostrx", "//nostr"] {
            assert!(!nostr.is_endpoint(other), "{other}");
        }
    }

    #[test]
    fn relay_09_the_paths_of_the_other_urls_are_served_too() {
        for main in ["", "wss://relay.example"] {
            let urls = OwnUrls::new(main, &["wss://relay.example/inbox".into()]);
            assert!(urls.is_endpoint("/") && urls.is_endpoint("/inbox") && urls.is_endpoint("/inbox/"));
            assert_eq!(urls.subpath("/inbox/changes"), Some("/changes"));
            assert!(!urls.is_endpoint("/chat") && !urls.is_endpoint("/inbox/x"));
        }
    }

    #[test]
    fn relay_09_a_client_may_escape_the_path_or_not() {
        let urls = OwnUrls::new("wss://relay.example/{x}", &[]);
        for path in ["/{x}", "/{x}/", "/%7Bx%7D"] {
            assert!(urls.is_endpoint(path), "{path}");
            assert_eq!(urls.check_page("https://relay.example/{x}", path, None), Ok(()));
        }
        assert_eq!(urls.subpath("/{x}/changes"), Some("/changes"));
        assert!(!urls.is_endpoint("/{y}") && !urls.is_endpoint("/{x}//"));
    }

    #[test]
    fn relay_40_a_signed_request_names_its_page() {
        let urls = OwnUrls::new("wss://relay.example/nostr", &[]);
        let local = Some("localhost:7447");
        for own in [
            "https://relay.example/admin",
            "http://RELAY.example/admin/",
            "https://relay.example:443/admin",
            "wss://relay.example/admin",
            "http://127.0.0.1:7447/admin",
            "ws://[::1]:7447/admin",
        ] {
            assert_eq!(urls.check_page(own, "/admin", local), Ok(()), "{own}");
        }
        for (other, host) in [
            ("", local),
            ("/admin", local),
            ("https://relay.example", local),
            ("https://relay.example/nostr", local),
            ("https://other.example:7447/admin", local),
            ("http://localhost:3000/admin", local),
            ("http://localhost:7447/admin", Some("relay.example:7447")),
            ("http://localhost:7447/admin", None),
        ] {
            let error = urls.check_page(other, "/admin", host).unwrap_err();
            assert!(error.contains("`u`"), "{other}: {error}");
        }
    }

    #[test]
    fn relay_08_a_url_means_this_relay_in_each_of_its_forms() {
        let urls = OwnUrls::new("wss://Relay.example/nostr", &["ws://abc.onion:80".into()]);
        for own in [
            "wss://relay.example/nostr",
            "wss://relay.example:443/nostr/",
            "ws://RELAY.example/nostr",
            "ws://abc.onion/",
        ] {
            assert_eq!(urls.check_relay(own, false), Ok(()), "{own}");
        }
        for local in ["ws://localhost:7447", "ws://127.0.0.1:7447/", "ws://[::1]:7447"] {
            assert_eq!(urls.check_relay(local, true), Ok(()), "{local}");
            assert!(urls.check_relay(local, false).is_err(), "{local}");
        }
        for other in [
            "",
            "relay.example/nostr",
            "https://relay.example/nostr",
            "wss://relay.example",
            "wss://relay.example:7447/nostr",
            "wss://relay.example.org/nostr",
            "wss://localhost.example",
            "wss://10.0.0.1",
            "wss://other.example@relay.example/nostr",
            "wss://relay.example\\nostr",
            "wss://localhost\\@other.example",
        ] {
            let error = urls.check_relay(other, true).unwrap_err().to_string();
            assert!(error.starts_with("invalid: "), "{other}: {error}");
        }
        let error = OwnUrls::default()
            .check_relay("wss://relay.example", true)
            .unwrap_err();
        assert!(error.message().contains("relay.url"), "{error}");
    }
}
