//! The public URL of a relay, in parts that are safe to put into a proxy's configuration or an HTTP request.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use url::{Host, ParseError, Url};

const BAD_SCHEME: &str = "it must start with `wss://` or `ws://`";
const BAD_HOST: &str = "its host must be an IP address, or a name of ASCII letters, digits, dots and hyphens";
const BAD_PORT: &str = "its port must be a number from 1 to 65535";

/// Top-level domains that are reserved, or customary in private networks.
const PRIVATE_DOMAINS: &[&str] = &[
    "alt",
    "arpa",
    "corp",
    "example",
    "home",
    "i2p",
    "internal",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "onion",
    "test",
];

/// A `wss://` or `ws://` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PublicUrl {
    pub(crate) is_encrypted: bool,
    /// In lower case. An IPv6 address has its brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Empty for `/`.
    pub(crate) path: String,
}

impl PublicUrl {
    /// Parses a URL. A bare host name, or one with `https://`, means `wss://`. The error does not quote the text.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.trim();
        let is_made_of = |text: &str, others: &str| {
            text.chars()
                .all(|letter| letter.is_ascii_alphanumeric() || others.contains(letter))
        };
        if !is_made_of(text, "/-._~%:[]") {
            return Err("its host and its path may have only ASCII letters, digits and `/-._~%`");
        }

        let scheme = if text.contains("://") { "" } else { "wss://" };
        let url = Url::parse(&format!("{scheme}{text}")).map_err(|error| match error {
            ParseError::InvalidPort => BAD_PORT,
            ParseError::RelativeUrlWithoutBase => BAD_SCHEME,
            _ => BAD_HOST,
        })?;
        let is_encrypted = match url.scheme() {
            "wss" | "https" => true,
            "ws" | "http" => false,
            _ => return Err(BAD_SCHEME),
        };

        let is_valid = |host: &Host<&str>| match host {
            Host::Domain(name) => name
                .split('.')
                .all(|label| !label.is_empty() && is_made_of(label, "-_")),
            Host::Ipv4(_) | Host::Ipv6(_) => true,
        };
        let port = url
            .port_or_known_default()
            .filter(|port| *port > 0 && !text.ends_with(':'));
        Ok(Self {
            is_encrypted,
            host: url.host().filter(is_valid).ok_or(BAD_HOST)?.to_string(),
            port: port.ok_or(BAD_PORT)?,
            path: url.path().trim_end_matches('/').to_owned(),
        })
    }

    /// The host, and the port unless it is the usual one.
    pub(crate) fn authority(&self) -> String {
        match (self.is_encrypted, self.port) {
            (true, 443) | (false, 80) => self.host.clone(),
            (_, port) => format!("{}:{port}", self.host),
        }
    }

    /// The host without brackets.
    pub(crate) fn name(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    /// True if only clients on the same machine can use it.
    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost"
            || self
                .name()
                .parse()
                .is_ok_and(|address: IpAddr| address.is_loopback())
    }

    /// True if the relay could get a certificate from a public authority: the URL is `wss://` on port 443, and its
    /// host is a name with a dot that is not an onion address.
    pub(crate) fn allows_public_acme(&self) -> bool {
        let is_public = self.host.contains('.') && self.host.rsplit('.').next() != Some("onion");
        self.allows_acme() && self.port == 443 && is_public
    }

    /// The last label of a host name that has several.
    pub(crate) fn top_level_domain(&self) -> Option<&str> {
        Some(self.host.trim_end_matches('.').rsplit_once('.')?.1)
    }

    /// True if the host name could be in the public DNS.
    pub(crate) fn has_public_name(&self) -> bool {
        self.top_level_domain()
            .is_some_and(|domain| !PRIVATE_DOMAINS.contains(&domain))
    }

    /// True if a certificate for the URL can be ordered (ACME) from some authority, even a private one: the URL is
    /// `wss://`, and its host is a name.
    pub(crate) fn allows_acme(&self) -> bool {
        self.is_encrypted && self.name().parse::<IpAddr>().is_err()
    }

    /// The address of a `ws://` URL on this machine, if a relay can listen there without privileges.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        let address = self.name().parse().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        (self.is_loopback() && !self.is_encrypted && self.port >= 1024)
            .then_some(SocketAddr::new(address, self.port))
    }

    /// True if clients connect straight to the listening port, without a proxy.
    pub(crate) fn is_direct(&self, listening_port: u16) -> bool {
        !self.is_encrypted && self.port == listening_port
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_encrypted { "wss" } else { "ws" };
        write!(f, "{scheme}://{}{}", self.authority(), self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::PublicUrl;

    #[test]
    fn relay_72_a_url_has_one_form_and_no_syntax_of_a_proxy() {
        for (text, url) in [
            ("Relay.example.com", "wss://relay.example.com"),
            (" https://relay.example.com:443/ ", "wss://relay.example.com"),
            (
                "wss://relay.example.com:8443/Nostr/",
                "wss://relay.example.com:8443/Nostr",
            ),
            ("http://[::1]", "ws://[::1]"),
            ("ws://[::1]:7447", "ws://[::1]:7447"),
        ] {
            assert_eq!(PublicUrl::parse(text).unwrap().to_string(), url);
        }
        for wrong in [
            "",
            "wss://",
            "ftp://a",
            "a;b",
            "a%3Bb",
            "a{b}",
            "a b",
            "a\nb",
            "$host",
            "*.a",
            "a..b",
            "me:word@a",
            "a:0",
            "a:70000",
            "a:",
            "a/b?c",
            "a/\"",
            "[a]",
            "bücher.example",
        ] {
            assert!(PublicUrl::parse(wrong).is_err(), "{wrong}");
        }
    }
}
