//! The opening handshake (RFC 6455) and the negotiation of compression (RFC 7692), decided from the request's
//! headers.

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{
    HeaderMap, Method, Version,
    header::{
        CONNECTION, HeaderName, HeaderValue, SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_KEY,
        SEC_WEBSOCKET_VERSION, UPGRADE,
    },
};
use sha1::{Digest, Sha1};

use super::deflate::Agreement;

/// The text that every server appends to a client's key (RFC 6455, 1.3).
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A valid request for a WebSocket.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Handshake {
    /// The value of `Sec-WebSocket-Accept`.
    pub(crate) accept: String,
    /// The negotiated parameters and the value of `Sec-WebSocket-Extensions`, if the client made a valid offer
    /// of permessage-deflate.
    pub(crate) deflate: Option<(Agreement, HeaderValue)>,
}

/// The reason for which an upgrade is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandshakeError {
    /// The client uses an unsupported version of HTTP or WebSocket. The answer is 426.
    Version,
    /// The request is malformed. The answer is 400.
    Malformed(&'static str),
}

impl Handshake {
    /// Reads a request. `None` if it asks for no WebSocket; a server may ignore other upgrades.
    pub(crate) fn read(
        method: &Method,
        version: Version,
        headers: &HeaderMap,
    ) -> Option<Result<Self, HandshakeError>> {
        has_token(headers, UPGRADE, "websocket").then(|| {
            if version != Version::HTTP_11 {
                return Err(HandshakeError::Version);
            }
            if method != Method::GET {
                return Err(HandshakeError::Malformed("a WebSocket handshake must use GET"));
            }
            if !has_token(headers, CONNECTION, "upgrade") {
                return Err(HandshakeError::Malformed(
                    "the Connection header must include Upgrade",
                ));
            }
            if headers
                .get(SEC_WEBSOCKET_VERSION)
                .is_none_or(|version| version != "13")
            {
                return Err(HandshakeError::Version);
            }

            let key = headers
                .get(SEC_WEBSOCKET_KEY)
                .filter(|key| STANDARD.decode(key.as_bytes()).is_ok_and(|key| key.len() == 16))
                .ok_or(HandshakeError::Malformed(
                    "Sec-WebSocket-Key is not 16 bytes in base64",
                ))?;
            let accept = Sha1::new()
                .chain_update(key.as_bytes())
                .chain_update(GUID)
                .finalize();
            Ok(Self {
                accept: STANDARD.encode(accept),
                deflate: accept_deflate(headers),
            })
        })
    }
}

/// Looks for a token in a comma-separated header, ignoring case.
fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    header_items(headers, name).any(|item| item.eq_ignore_ascii_case(token))
}

/// Returns the comma-separated items of all headers with this name.
fn header_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
}

/// Accepts the first valid offer of permessage-deflate. Returns its parameters and the response header, which
/// repeats the restrictions that the client puts on the relay.
///
/// An offer with an unknown, repeated or invalid parameter is declined (RFC 7692, 7.1).
fn accept_deflate(headers: &HeaderMap) -> Option<(Agreement, HeaderValue)> {
    header_items(headers, SEC_WEBSOCKET_EXTENSIONS).find_map(|offer| {
        let mut parts = offer.split(';').map(str::trim);
        parts.next().filter(|name| *name == "permessage-deflate")?;

        let mut seen = Vec::new();
        let mut window_bits = None;
        for parameter in parts {
            let (name, value) = match parameter.split_once('=') {
                Some((name, value)) => (name.trim(), Some(unquoted(value.trim()))),
                None => (parameter, None),
            };
            let supported = match name {
                "client_max_window_bits" => value.is_none_or(is_valid_window_bits),
                "server_max_window_bits" => {
                    window_bits = value.and_then(|bits| bits.parse().ok());
                    value.is_some_and(is_valid_window_bits)
                }
                "server_no_context_takeover" | "client_no_context_takeover" => value.is_none(),
                _ => false,
            };
            if !supported || seen.contains(&name) {
                return None;
            }
            seen.push(name);
        }

        let agreement = Agreement {
            window_bits: window_bits.unwrap_or(15),
            keeps_context: !seen.contains(&"server_no_context_takeover"),
        };

        let takeover_parameter = if agreement.keeps_context {
            ""
        } else {
            "; server_no_context_takeover"
        };
        let window_parameter = window_bits.map_or_default(|bits| format!("; server_max_window_bits={bits}"));

        // The client must always do without a context, so that connections can share their inflaters.
        let answer =
            format!("permessage-deflate{takeover_parameter}; client_no_context_takeover{window_parameter}");
        Some((agreement, answer.try_into().ok()?))
    })
}

/// Removes the optional quotes around a parameter's value.
fn unquoted(value: &str) -> &str {
    value
        .strip_prefix('"')
        .and_then(|value| value.strip_suffix('"'))
        .unwrap_or(value)
}

/// Checks a window size: 8 to 15, without leading zeros (RFC 7692, 7.1.2).
fn is_valid_window_bits(bits: &str) -> bool {
    matches!(bits, "8" | "9" | "10" | "11" | "12" | "13" | "14" | "15")
}

#[cfg(test)]
mod tests {
    use hyper::{HeaderMap, Method, Version, header::HeaderName};

    use super::{Handshake, HandshakeError};

    const DEFLATE: &str = "permessage-deflate; client_no_context_takeover";
    const DEFLATE_ALONE: &str = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
    const DEFLATE_LIMITED: &str = "permessage-deflate; client_no_context_takeover; server_max_window_bits=15";
    const DEFLATE_SMALL: &str = "permessage-deflate; client_no_context_takeover; server_max_window_bits=10";

    fn headers(lines: &[(&str, &str)]) -> HeaderMap {
        lines
            .iter()
            .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
            .collect()
    }

    const GOOD: [(&str, &str); 4] = [
        ("upgrade", "WebSocket"),
        ("connection", "keep-alive, Upgrade"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];

    fn read(lines: &[(&str, &str)]) -> Option<Result<Handshake, HandshakeError>> {
        Handshake::read(&Method::GET, Version::HTTP_11, &headers(lines))
    }

    #[test]
    fn relay_12_the_example_of_the_rfc_is_accepted() {
        let handshake = read(&GOOD).unwrap().unwrap();
        assert_eq!(handshake.accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(handshake.deflate, None);
    }

    #[test]
    fn relay_12_a_malformed_handshake_is_refused() {
        assert_eq!(read(&GOOD[1..]), None);
        assert_eq!(read(&[("upgrade", "h2c"), ("connection", "upgrade")]), None);
        for (line, error) in [
            (("sec-websocket-version", "8"), HandshakeError::Version),
            (
                ("connection", "close"),
                HandshakeError::Malformed("the Connection header must include Upgrade"),
            ),
            (
                ("sec-websocket-key", "c2hvcnQ="),
                HandshakeError::Malformed("Sec-WebSocket-Key is not 16 bytes in base64"),
            ),
        ] {
            let lines: Vec<_> = GOOD
                .into_iter()
                .map(|good| if good.0 == line.0 { line } else { good })
                .collect();
            assert_eq!(read(&lines), Some(Err(error)), "{line:?}");
        }
        let post = Handshake::read(&Method::POST, Version::HTTP_11, &headers(&GOOD));
        assert!(matches!(post, Some(Err(HandshakeError::Malformed(_)))));
        let old = Handshake::read(&Method::GET, Version::HTTP_10, &headers(&GOOD));
        assert_eq!(old, Some(Err(HandshakeError::Version)));
    }

    #[test]
    fn relay_12_deflate_is_accepted_in_the_supported_forms() {
        for (offer, answer) in [
            ("permessage-deflate", Some(DEFLATE)),
            ("permessage-deflate; client_max_window_bits", Some(DEFLATE)),
            ("permessage-deflate; client_max_window_bits=8", Some(DEFLATE)),
            ("permessage-deflate; client_max_window_bits=\"15\"", Some(DEFLATE)),
            (
                "permessage-deflate; client_max_window_bits=10; server_no_context_takeover",
                Some(DEFLATE_ALONE),
            ),
            ("permessage-deflate; client_no_context_takeover", Some(DEFLATE)),
            ("x, permessage-deflate", Some(DEFLATE)),
            // The answer repeats the limit of the relay's window.
            (
                "permessage-deflate; server_max_window_bits=15",
                Some(DEFLATE_LIMITED),
            ),
            (
                "permessage-deflate ; server_max_window_bits = \"15\" ; client_max_window_bits",
                Some(DEFLATE_LIMITED),
            ),
            // The first offer that is supported decides about the answer.
            (
                "permessage-deflate; server_max_window_bits=7, permessage-deflate",
                Some(DEFLATE),
            ),
            (
                "permessage-deflate; server_max_window_bits=15, permessage-deflate",
                Some(DEFLATE_LIMITED),
            ),
            (
                "permessage-deflate, permessage-deflate; server_max_window_bits=15",
                Some(DEFLATE),
            ),
            (
                "permessage-deflate; client_max_window_bits=7, permessage-deflate",
                Some(DEFLATE),
            ),
            (
                "permessage-deflate; server_max_window_bits=10",
                Some(DEFLATE_SMALL),
            ),
            ("permessage-deflate; server_max_window_bits=16", None),
            ("permessage-deflate; server_max_window_bits", None),
            ("permessage-deflate; server_max_window_bits=\"15", None),
            ("permessage-deflate; server_no_context_takeover=1", None),
            ("permessage-deflate; client_max_window_bits=7", None),
            ("permessage-deflate; client_max_window_bits=16", None),
            ("permessage-deflate; client_max_window_bits=08", None),
            ("permessage-deflate; client_max_window_bits=", None),
            (
                "permessage-deflate; client_max_window_bits; client_max_window_bits=10",
                None,
            ),
            (
                "permessage-deflate; server_no_context_takeover; server_no_context_takeover",
                None,
            ),
            ("permessage-deflate; unheard_of", None),
            ("permessage-deflate;", None),
            ("x-webkit-deflate-frame", None),
        ] {
            let lines = [&GOOD[..], &[("sec-websocket-extensions", offer)]].concat();
            let deflate = read(&lines).unwrap().unwrap().deflate;
            assert_eq!(
                deflate.as_ref().map(|(_, value)| value.to_str().unwrap()),
                answer,
                "{offer}"
            );
            if let Some((agreement, _)) = deflate {
                assert_eq!(agreement.keeps_context, answer != Some(DEFLATE_ALONE));
                assert_eq!(
                    agreement.window_bits,
                    if answer == Some(DEFLATE_SMALL) { 10 } else { 15 }
                );
            }
        }
    }
}
