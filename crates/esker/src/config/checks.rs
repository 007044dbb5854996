//! Checks of the text values that a configuration key accepts. An error says why a value is refused.
//!
//! The declaration of each text key in `keys/` names one of these functions as its check. An empty text stands for an
//! unset key, so the check of an optional key accepts it.

use std::net::ToSocketAddrs as _;

use esker_external::Connector;
use esker_nostr::{PublicKey, text::has_secret_key};
use esker_relay::{Proxies, internal::Url};
use tracing_subscriber::filter::{LevelFilter, Targets};

use crate::{filters, location};

fn require(is_valid: bool, reason: &str) -> Result<(), String> {
    if is_valid { Ok(()) } else { Err(reason.into()) }
}

#[expect(clippy::unnecessary_wraps, reason = "all checks have one signature")]
pub(super) fn any(_value: &str) -> Result<(), String> {
    Ok(())
}

/// Accepts a text that the relay publishes.
pub(super) fn public(value: &str) -> Result<(), String> {
    let is_safe = !has_secret_key(value);
    require(is_safe, "it contains a secret key, which the relay would publish")
}

/// Accepts the location of a store: a path, or a `sqlite:`, `postgres://` or `memory:` URL.
pub(super) fn store(value: &str) -> Result<(), String> {
    location::parse(value).map(drop).map_err(|error| error.0)
}

/// Accepts a list of PostgreSQL URLs. The error names an entry by its number, because a URL may have a password.
pub(super) fn postgres_urls(value: &str) -> Result<(), String> {
    let is_url = |entry| matches!(location::parse(entry), Ok(esker_coord::Location::Postgres(_)));
    match entries(value).position(|entry| !is_url(entry)) {
        None => Ok(()),
        Some(index) => Err(format!(
            "entry {} is not a URL such as `postgres://user@standby/database`; commas and spaces separate entries, so give each \
             URL one host, and write a comma in a password as %2C",
            index + 1
        )),
    }
}

/// Accepts a proxy's URL, `none`, or an empty text.
pub(super) fn outbound_proxy(value: &str) -> Result<(), String> {
    if !matches!(value, "" | "none") {
        let exceptions = "";
        Connector::with_proxy(value, exceptions)?;
    }
    Ok(())
}

/// Accepts a list of domains, IP addresses and networks.
pub(super) fn hosts(value: &str) -> Result<(), String> {
    let is_domain = |entry: &str| {
        entry
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    };
    match entries(value).find(|entry| !is_domain(entry) && proxies(entry).is_err()) {
        Some(entry) => Err(format!(
            "`{entry}` is not a domain, an IP address or a network; leave out any scheme, port or `*`"
        )),
        None => Ok(()),
    }
}

pub(super) fn address(value: &str) -> Result<(), String> {
    let is_valid = value.to_socket_addrs().is_ok();
    require(is_valid, "expected an address and port, such as `127.0.0.1:7447`")
}

pub(super) fn optional_address(value: &str) -> Result<(), String> {
    if value.is_empty() { Ok(()) } else { address(value) }
}

/// Like `optional_address`, but also accepts the word `none`, which turns a port off.
pub(super) fn address_or_none(value: &str) -> Result<(), String> {
    if value == "none" {
        Ok(())
    } else {
        optional_address(value)
    }
}

pub(super) fn https_url(value: &str) -> Result<(), String> {
    let url = value.parse::<hyper::Uri>().ok();
    let is_valid = url.is_some_and(|url| url.scheme_str() == Some("https"));
    require(is_valid, "expected a URL that starts with `https://`")
}

pub(super) fn email(value: &str) -> Result<(), String> {
    let is_valid = value.is_empty() || value.contains('@') && !value.contains([':', ' ', ',']);
    require(is_valid, "expected one address, such as `admin@example.com`")
}

pub(super) fn websocket_url(value: &str) -> Result<(), String> {
    let is_url = value.is_empty() || Url::websocket(value).is_some();
    require(is_url, "expected a URL that starts with `wss://` or `ws://`")
}

/// Accepts the relay's own public URL, or none.
pub(super) fn own_url(value: &str) -> Result<(), String> {
    if Url::websocket(value).is_some_and(|url| url.is_console()) {
        return Err("`/admin` is the path of the relay's console; choose another path".into());
    }
    websocket_url(value)
}

pub(super) fn websocket_urls(value: &str) -> Result<(), String> {
    entries(value).try_for_each(websocket_url)
}

pub(super) fn kinds(value: &str) -> Result<(), String> {
    parse_kinds(value).map(drop)
}

/// The entries of a list, between spaces, lines or commas.
pub(crate) fn entries(value: &str) -> impl Iterator<Item = &str> {
    let entries = value.split(|character: char| character == ',' || character.is_whitespace());
    entries.filter(|entry| !entry.is_empty())
}

/// Parses kinds, and ranges of them such as `10000-19999`.
pub(crate) fn parse_kinds(value: &str) -> Result<Vec<u16>, String> {
    let mut kinds = Vec::new();
    for entry in entries(value) {
        let (first, last) = entry.split_once(['-', '–']).unwrap_or((entry, entry));
        match (first.parse::<u16>(), last.parse()) {
            (Ok(first), Ok(last)) if first <= last => kinds.extend(first..=last),
            _ => {
                return Err(format!(
                    "`{entry}` is not a valid kind: expected a number from 0 to 65535, or a range such as `10000-19999`"
                ));
            }
        }
    }
    Ok(kinds)
}

pub(super) fn tag_names(value: &str) -> Result<(), String> {
    match entries(value).find(|name| !esker_events_api::Indexes::is_tag_name(name)) {
        Some(name) => Err(format!(
            "`{name}` is not a tag name of up to 64 letters, digits or `_-.:`; write it without `#`"
        )),
        None => Ok(()),
    }
}

pub(super) fn authors(value: &str) -> Result<(), String> {
    parse_authors(value).map(drop)
}

pub(crate) fn parse_authors(value: &str) -> Result<Vec<PublicKey>, String> {
    entries(value).map(filters::public_key).collect()
}

/// Accepts a list of IP addresses and networks. The header's name is a placeholder.
pub(super) fn proxies(value: &str) -> Result<(), String> {
    Proxies::new(entries(value), "x").map(drop)
}

/// Accepts the name of the HTTP header in which a proxy passes its client's address.
pub(super) fn header(value: &str) -> Result<(), String> {
    Proxies::new([], value).map(drop)
}

/// Accepts a text that is not blank.
pub(super) fn some(value: &str) -> Result<(), String> {
    require(!value.trim().is_empty(), "a value is required")
}

/// Like `websocket_url`, but requires a value.
pub(super) fn some_websocket_url(value: &str) -> Result<(), String> {
    some(value).and_then(|()| websocket_url(value))
}

pub(super) fn filter(value: &str) -> Result<(), String> {
    filters::parse(&[value]).map(drop).map_err(|error| error.0)
}

/// Accepts the `fees` of NIP-11 as JSON, or none.
pub(super) fn fees(value: &str) -> Result<(), String> {
    let is_fee = |fee: &serde_json::Value| fee["amount"].is_u64() && fee["unit"].is_string();
    let is_list = |(name, list): (&String, &serde_json::Value)| {
        ["admission", "subscription", "publication"].contains(&name.as_str())
            && list.as_array().is_some_and(|list| list.iter().all(is_fee))
    };
    let fees = serde_json::from_str::<serde_json::Map<_, _>>(value);
    if value.is_empty() || fees.is_ok_and(|fees| fees.iter().all(is_list)) {
        return Ok(());
    }
    Err("expected the lists `admission`, `subscription` or `publication`, whose entries have an `amount` and a `unit`".into())
}

pub(super) fn color(value: &str) -> Result<(), String> {
    let digits = value.strip_prefix('#').unwrap_or_default();
    let is_color = digits.len() == 6 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let is_valid = value.is_empty() || is_color;
    require(is_valid, "expected a hexadecimal colour, such as `#0b6e5f`")
}

pub(super) fn public_key(value: &str) -> Result<(), String> {
    let keys = parse_authors(value)?;
    require(keys.len() <= 1, "expected one public key, but found several")
}

/// Accepts a level, or levels per module. [`Targets`] alone would take an unknown level for a module's name.
pub(super) fn log_level(value: &str) -> Result<(), String> {
    for word in value.split(',').map(str::trim) {
        // A word that names no module must be a level.
        let bare = !word.contains(['=', ':']);
        if bare && (word.is_empty() || word.parse::<LevelFilter>().is_err()) {
            return Err(format!(
                "`{word}` is not a log level; use `error`, `warn`, `info`, `debug` or `trace`, or \
                 per-module levels such as `warn,esker_relay=debug`"
            ));
        }
    }
    value
        .parse::<Targets>()
        .map(drop)
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::{log_level, parse_kinds};

    #[test]
    fn a_list_of_kinds_has_numbers_and_ranges_and_may_be_empty() {
        assert_eq!(parse_kinds("4, 1059"), Ok(vec![4, 1059]));
        assert_eq!(parse_kinds(""), Ok(Vec::new()));
        assert_eq!(
            parse_kinds("0,65533-65535 7-7"),
            Ok(vec![0, 65533, 65534, 65535, 7])
        );
        for wrong in ["4;1059", "70000", "5-4", "-1", "1-", "1 - 5", "1-2-3"] {
            assert!(parse_kinds(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_log_level_is_a_known_word_or_a_list_of_directives() {
        for level in [
            "error",
            "warn",
            "info",
            "debug",
            "trace",
            "warn,esker_relay=debug",
            "esker=trace",
        ] {
            assert_eq!(log_level(level), Ok(()), "{level}");
        }
        for wrong in ["loud", "", "info,loud", "esker=loud", ",,=", "esker_relay"] {
            assert!(log_level(wrong).is_err(), "{wrong}");
        }
    }
}
