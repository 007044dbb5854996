//! Proxies, which name the addresses of their clients in a header (RELAY-22).

use std::net::IpAddr;

use hyper::{HeaderMap, header::HeaderName};
use ipnet::IpNet;

/// The reverse proxies that are trusted to report the client's address in a header.
#[derive(Debug, Clone)]
pub struct Proxies {
    trusted: Vec<IpNet>,
    header: HeaderName,
}

impl Default for Proxies {
    fn default() -> Self {
        Self {
            trusted: Vec::new(),
            header: HeaderName::from_static("x-forwarded-for"),
        }
    }
}

impl Proxies {
    /// Trusts the proxies at these addresses and networks to set `header`. The error describes which input is
    /// invalid.
    pub fn new<'a>(trusted: impl IntoIterator<Item = &'a str>, header: &str) -> Result<Self, String> {
        let network = |text: &str| {
            let address = text.parse::<IpAddr>().map(IpNet::from);
            let network = address.or_else(|_| text.parse());
            network.map_err(|_| {
                format!("`{text}` is not a valid IP address or network; use a form such as `10.0.0.0/8`")
            })
        };
        Ok(Self {
            trusted: trusted.into_iter().map(network).collect::<Result<_, _>>()?,
            header: header
                .parse()
                .map_err(|_| format!("`{header}` is not a valid header name"))?,
        })
    }

    /// True for the address of a trusted proxy.
    pub(crate) fn has(&self, address: IpAddr) -> bool {
        self.trusted.iter().any(|network| network.contains(&address))
    }

    /// The address of the client behind this peer, if the peer is a trusted proxy. Each proxy appends the address of
    /// its own peer to the header, so the client is the last address that is not a trusted proxy. The client may have
    /// forged the addresses before it.
    pub(crate) fn client_behind(&self, peer: IpAddr, headers: &HeaderMap) -> Option<IpAddr> {
        if !self.has(peer) {
            return None;
        }
        self.named(headers).find(|address| !self.has(*address))
    }

    /// The addresses in the proxies' header, from the last one back to the first that is invalid.
    pub(crate) fn named(&self, headers: &HeaderMap) -> impl Iterator<Item = IpAddr> {
        let values: Vec<_> = headers
            .get_all(&self.header)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
            .collect();
        let addresses = values.into_iter().rev().map_while(parse);
        addresses.map(|address| address.to_canonical())
    }
}

/// True if a proxy has passed this request on for a client on another machine, whether or not the proxy is trusted.
/// An address that cannot be parsed counts as another machine. Forging a header gains a client nothing, because a
/// forwarded request only loses the rights of a local one.
pub(crate) fn is_forwarded(proxies: &Proxies, headers: &HeaderMap) -> bool {
    let names = [
        "forwarded",
        "x-forwarded-for",
        "x-real-ip",
        proxies.header.as_str(),
    ];
    let values = names.into_iter().flat_map(|name| headers.get_all(name));
    let mut addresses = values
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .map(parse);
    addresses.any(|address| address.is_none_or(|address| !address.to_canonical().is_loopback()))
}

/// An address, which may have a port. In `Forwarded` (RFC 7239), it is the parameter `for`.
fn parse(text: &str) -> Option<IpAddr> {
    let mut parameters = text.split(';').filter_map(|parameter| parameter.split_once('='));
    let client = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("for"));
    let text = client.map_or(text, |(_, value)| value).trim().trim_matches('"');
    // The port may be hidden, as in `[2001:db8::7]:_hidden`.
    let without_port = match text.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => text.split(':').next(),
    };
    text.parse().ok().or_else(|| without_port?.parse().ok())
}

#[cfg(test)]
mod tests {
    use hyper::{HeaderMap, header::HeaderValue};

    use super::Proxies;

    #[test]
    fn relay_22_the_last_address_that_is_no_proxy_is_the_clients() {
        let proxies = Proxies::new(["127.0.0.1", "10.0.0.0/8", "fd00::/8"], "X-Forwarded-For").unwrap();
        let behind = |peer: &str, values: &[&str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append("x-forwarded-for", HeaderValue::from_str(value).unwrap());
            }
            let client = proxies.client_behind(peer.parse().unwrap(), &headers);
            client.map(|address| address.to_string())
        };
        let found = |address: &str| Some(address.to_owned());
        assert_eq!(behind("127.0.0.1", &["203.0.113.7"]), found("203.0.113.7"));
        assert_eq!(
            behind("127.0.0.1", &["1.1.1.1, 203.0.113.7, 10.1.1.1"]),
            found("203.0.113.7")
        );
        assert_eq!(
            behind("10.2.3.4", &["1.1.1.1", "203.0.113.7:4711"]),
            found("203.0.113.7")
        );
        assert_eq!(behind("fd00::1", &["[2001:db8::7]:4711"]), found("2001:db8::7"));
        assert_eq!(behind("127.0.0.1", &["::ffff:203.0.113.7"]), found("203.0.113.7"));
        assert_eq!(behind("198.51.100.1", &["203.0.113.7"]), None, "no proxy");
        assert_eq!(behind("127.0.0.1", &[]), None);
        assert_eq!(
            behind("127.0.0.1", &["1.1.1.1, unknown"]),
            None,
            "what is before it may be invented"
        );
    }

    #[test]
    fn relay_22_the_standard_header_is_understood() {
        let proxies = Proxies::new(["127.0.0.1", "10.0.0.0/8"], "forwarded").unwrap();
        for (value, client) in [
            ("for=203.0.113.7", Some("203.0.113.7")),
            (
                r#"proto=https; For="[2001:db8::7]:4711";by=10.0.0.1"#,
                Some("2001:db8::7"),
            ),
            (r#"for="[2001:db8::7]""#, Some("2001:db8::7")),
            (
                r#"for="1.1.1.1, for="203.0.113.7:_port", for=10.1.1.1"#,
                Some("203.0.113.7"),
            ),
            ("for=1.1.1.1, for=unknown", None),
            ("for=1.1.1.1, by=203.0.113.7", None),
        ] {
            let headers = HeaderMap::from_iter([(hyper::header::FORWARDED, HeaderValue::from_static(value))]);
            let found = proxies.client_behind("127.0.0.1".parse().unwrap(), &headers);
            assert_eq!(found, client.map(|client| client.parse().unwrap()), "{value}");
        }
    }

    #[test]
    fn relay_22_a_wrong_network_or_header_is_named() {
        for (trusted, header, wrong) in [("10.0.0.0/33", "x", "10.0.0.0/33"), ("::1", "x y", "x y")] {
            let error = Proxies::new([trusted], header).unwrap_err();
            assert!(error.contains(wrong), "{error}");
        }
    }
}
