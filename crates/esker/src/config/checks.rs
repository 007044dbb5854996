//! Checks of the text values that a configuration key accepts. An error says why a value is refused.

use std::net::ToSocketAddrs as _;

use esker_nostr::PublicKey;
use esker_relay::Proxies;
use tracing_subscriber::filter::{LevelFilter, Targets};

use crate::{filters, location};

#[expect(clippy::unnecessary_wraps, reason = "all checks have one signature")]
pub(super) fn any(_value: &str) -> Result<(), String> {
    Ok(())
}

pub(super) fn store(value: &str) -> Result<(), String> {
    location::parse(value).map(|_| ())
}

pub(super) fn address(value: &str) -> Result<(), String> {
    value
        .to_socket_addrs()
        .map(|_| ())
        .map_err(|_| "expected an address and port, such as `127.0.0.1:7447`".into())
}

pub(super) fn websocket_url(value: &str) -> Result<(), String> {
    let host = value
        .strip_prefix("wss://")
        .or_else(|| value.strip_prefix("ws://"));
    match host {
        _ if value.is_empty() => Ok(()),
        Some(host) if !host.is_empty() && !host.contains(char::is_whitespace) => Ok(()),
        _ => Err("expected a URL that starts with `wss://` or `ws://`".into()),
    }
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

pub(crate) fn parse_kinds(value: &str) -> Result<Vec<u16>, String> {
    let parse = |kind: &str| {
        let wrong = |_| format!("`{kind}` is not a valid kind: expected a number from 0 to 65535");
        kind.parse().map_err(wrong)
    };
    entries(value).map(parse).collect()
}

pub(super) fn authors(value: &str) -> Result<(), String> {
    parse_authors(value).map(drop)
}

pub(crate) fn parse_authors(value: &str) -> Result<Vec<PublicKey>, String> {
    entries(value).map(filters::public_key).collect()
}

pub(super) fn proxies(value: &str) -> Result<(), String> {
    Proxies::new(entries(value), "x").map(drop)
}

pub(super) fn header(value: &str) -> Result<(), String> {
    Proxies::new([], value).map(drop)
}

pub(super) fn some(value: &str) -> Result<(), String> {
    if value.trim().is_empty() {
        return Err("a value is required".into());
    }
    Ok(())
}

pub(super) fn some_websocket_url(value: &str) -> Result<(), String> {
    some(value).and_then(|()| websocket_url(value))
}

pub(super) fn filter(value: &str) -> Result<(), String> {
    filters::parse(&[value])
        .map(drop)
        .map_err(|error| error.to_string())
}

pub(super) fn color(value: &str) -> Result<(), String> {
    let digits = value.strip_prefix('#').unwrap_or_default();
    let is_color = digits.len() == 6 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if value.is_empty() || is_color {
        Ok(())
    } else {
        Err("expected a hexadecimal colour, such as `#0b6e5f`".into())
    }
}

pub(super) fn public_key(value: &str) -> Result<(), String> {
    match parse_authors(value)?.len() {
        ..=1 => Ok(()),
        _ => Err("expected one public key, but found several".into()),
    }
}

/// Accepts a level, or levels per module. [`Targets`] alone would take an unknown level for a module's name.
pub(super) fn log_level(value: &str) -> Result<(), String> {
    for word in value.split(',').map(str::trim) {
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
    fn a_list_of_kinds_may_be_empty() {
        assert_eq!(parse_kinds("4, 1059"), Ok(vec![4, 1059]));
        assert_eq!(parse_kinds(""), Ok(Vec::new()));
        assert!(parse_kinds("4;1059").is_err() && parse_kinds("70000").is_err());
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
