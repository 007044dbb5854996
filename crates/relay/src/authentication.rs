//! Authentication (NIP-42): a client signs the challenge of its connection, and so proves that it holds a key (RELAY-08).

use std::net::IpAddr;

use esker_events_api::vanish::normalise;
use esker_nostr::{Event, EventFields, PublicKey, kind};
use hyper::Uri;

use crate::{Info, hosts};

/// The seconds by which the event's time may differ from the relay's.
const TOLERANCE: u64 = 600;

/// The public URLs of a relay in their normal form, without the scheme: a proxy may add the encryption.
#[derive(Debug, Default)]
pub(crate) struct OwnUrls(Vec<String>);

/// Host, port and path of the URL of a relay.
fn address(url: &str) -> Option<String> {
    let url = normalise(url);
    let (scheme, address) = url.split_once("://")?;
    matches!(scheme, "ws" | "wss").then(|| address.to_owned())
}

/// True if only programs on the relay's own machine can mean the relay by this URL.
fn is_local(url: &str) -> bool {
    let uri: Option<Uri> = url.parse().ok();
    let host = uri.as_ref().and_then(Uri::host).unwrap_or_default();
    let host = host.trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

impl OwnUrls {
    pub(crate) fn of(info: &Info) -> Self {
        Self::new(info.other_urls.iter().chain([&info.url]).map(|url| &**url))
    }

    fn new<'a>(urls: impl IntoIterator<Item = &'a str>) -> Self {
        Self(urls.into_iter().filter_map(address).collect())
    }

    /// The names of their hosts.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = String> {
        let hosts = self.0.iter().filter_map(|url| url.split('/').next());
        hosts.filter_map(hosts::name)
    }

    /// Checks that a client means this relay. Another relay could otherwise pass on the challenge of this one, and use the answer
    /// of its own clients.
    fn check(&self, named: &str) -> Result<(), String> {
        if address(named).is_some_and(|address| is_local(named) || self.0.contains(&address)) {
            return Ok(());
        }
        Err(if self.0.is_empty() {
            "error: this relay does not know its own URL; its operator must set `relay.url`".into()
        } else {
            format!("invalid: the `relay` tag is `{named}`, which is not this relay")
        })
    }

    /// Checks that a signed request means this page of the relay (NIP-98). Its URL begins with `https:` or `http:`.
    pub(crate) fn check_page(&self, named: &str, path: &str, asked_host: &str) -> Result<(), String> {
        let host = |address: &str| address.split('/').next().map(str::to_owned);
        let uri: Option<Uri> = named.parse().ok();
        let named_path = uri.as_ref().map(|uri| uri.path().trim_end_matches('/'));
        let address = named
            .strip_prefix("http")
            .and_then(|rest| address(&format!("ws{rest}")));
        let is_own = |address: String| self.0.iter().any(|own| host(own) == host(&address));
        if named_path == Some(path.trim_end_matches('/'))
            && (is_local(named) && is_local(&format!("http://{asked_host}")) || address.is_some_and(is_own))
        {
            return Ok(());
        }
        Err(if self.0.is_empty() && !is_local(named) {
            "this relay does not know its own URL; its operator must set `relay.url`".into()
        } else {
            format!("the `u` tag is `{named}`, which is not the URL of this request")
        })
    }

    /// Checks a client's answer to a challenge, and gives the key that signed it. The error is the text for the client.
    pub(crate) fn authenticate(&self, event: &Event, challenge: &str, now: i64) -> Result<PublicKey, String> {
        let value = |name| {
            let mut tags = event.tags();
            tags.find(|tag| tag.name() == name).and_then(|tag| tag.value())
        };
        if event.kind() != kind::AUTH {
            return Err(format!(
                "invalid: an AUTH message must contain an event of kind {}",
                kind::AUTH
            ));
        }
        if event.created_at().abs_diff(now) > TOLERANCE {
            return Err(
                "invalid: `created_at` is more than ten minutes off the relay's time; check your clock"
                    .into(),
            );
        }
        if value("challenge") != Some(challenge) {
            return Err("invalid: the `challenge` tag does not match this connection's challenge".into());
        }
        self.check(value("relay").unwrap_or_default())?;
        event.verify().map_err(|error| format!("invalid: {error}"))?;
        Ok(event.pubkey())
    }
}

#[cfg(test)]
mod tests {
    use super::OwnUrls;

    #[test]
    fn relay_10_a_signed_request_names_its_page() {
        let urls = OwnUrls::new(["wss://relay.example/nostr"]);
        for own in [
            "https://relay.example/admin",
            "http://RELAY.example/admin/",
            "https://relay.example:443/admin",
            "http://127.0.0.1:7447/admin",
        ] {
            assert_eq!(urls.check_page(own, "/admin", "localhost:7447"), Ok(()), "{own}");
        }
        for other in [
            "",
            "/admin",
            "https://relay.example",
            "https://relay.example/nostr",
            "https://other.example/admin",
            "wss://relay.example/admin",
        ] {
            assert!(urls.check_page(other, "/admin", "localhost").is_err(), "{other}");
        }
        // Another program on the operator's machine could have asked for the signature.
        assert!(
            urls.check_page("http://localhost/admin", "/admin", "relay.example")
                .is_err()
        );
    }

    #[test]
    fn relay_08_a_url_means_this_relay_in_each_of_its_forms() {
        let urls = OwnUrls::new(["wss://Relay.example/nostr", "ws://abc.onion:80"]);
        for own in [
            "wss://relay.example/nostr",
            "wss://relay.example:443/nostr/",
            "ws://RELAY.example/nostr",
            "ws://abc.onion/",
            "ws://localhost:7447",
            "ws://127.0.0.1:7447/",
            "ws://[::1]:7447",
        ] {
            assert_eq!(urls.check(own), Ok(()), "{own}");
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
        ] {
            let error = urls.check(other).unwrap_err();
            assert!(error.starts_with("invalid: "), "{other}: {error}");
        }
        let error = OwnUrls::default().check("wss://relay.example").unwrap_err();
        assert!(error.contains("relay.url"), "{error}");
    }
}
