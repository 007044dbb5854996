//! The signed event with which a client authorizes a request about files (BUD-11, RELAY-141).
//!
//! The token arrives in base64 in the `Authorization` header. Its `t` tag holds a *verb*, the action that it allows,
//! such as `upload`. Its `x` tags name files by their SHA-256, and its `server` tags name the servers that may accept
//! it.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use esker_nostr::{Event, EventFields as _, PublicKey};
use hyper::{header::AUTHORIZATION, http::request::Parts};

use super::{FileRefusal, RefusalReason};
use crate::{http::Peer, node::Node, url::Url};

const KIND: u16 = 24242;

/// The seconds by which a client's clock may be ahead.
const AHEAD: i64 = 300;

/// The seconds by which a client's clock may be behind.
const BEHIND: i64 = 60;

/// A valid token. It may be used any number of times.
pub(super) struct Token {
    pub(super) key: PublicKey,
    /// The hashes of the files that it names.
    pub(super) hashes: Vec<String>,
    /// True if it names this server.
    names_server: bool,
}

/// Creates the refusal for a missing or unacceptable token.
pub(super) fn invalid(reason: impl Into<String>) -> FileRefusal {
    FileRefusal::new(RefusalReason::Token, reason.into())
}

impl Token {
    /// Checks the token of a request, which must have one of these verbs.
    pub(super) fn of(node: &Node, request: &Parts, verbs: &[&str]) -> Result<Self, FileRefusal> {
        let urls = &node.settings().fixed.urls;
        let is_local = request
            .extensions
            .get::<Peer>()
            .is_some_and(|peer| peer.client.is_local);
        // The `Host` header is trusted only from a local client, or if the relay has no URL.
        let asked = Url::of_request(&request.headers).filter(|_| is_local || urls.is_empty());
        let hosts: Vec<_> = urls.all().chain(&asked).map(Url::host).collect();

        let header = request
            .headers
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok());
        Self::parse(header.unwrap_or_default(), verbs, &hosts, node.clock.now())
    }

    /// Checks the value of an `Authorization` header. `hosts` are the host names of this relay.
    fn parse(header: &str, verbs: &[&str], hosts: &[String], now: i64) -> Result<Self, FileRefusal> {
        let (_, encoded) = header
            .split_once(' ')
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("nostr"))
            .ok_or_else(|| invalid("the request needs an `Authorization: Nostr` header (BUD-11)"))?;
        // Clients use both base64 alphabets (standard and URL-safe), with or without padding.
        let encoded = encoded
            .trim()
            .trim_end_matches('=')
            .replace('+', "-")
            .replace('/', "_");
        let json = URL_SAFE_NO_PAD
            .decode(encoded)
            .map_err(|_| invalid("the token is not valid base64"))?;
        let event = Event::parse(&json).map_err(|error| invalid(format!("the token is invalid: {error}")))?;

        let values = |name| {
            let tags = event.tags().filter(move |tag| tag.name() == name);
            tags.filter_map(|tag| tag.value())
        };
        if event.kind() != KIND || !values("t").any(|own| verbs.contains(&own)) {
            return Err(invalid(format!(
                "the token must be of kind {KIND}, with `{}` in its `t` tag",
                verbs.join("` or `")
            )));
        }

        let expires = event
            .expiration()
            .ok_or_else(|| invalid("the token needs an `expiration` tag"))?;
        if expires < now - BEHIND || event.created_at() > now + AHEAD {
            return Err(invalid(
                "the token has expired, or is from the future; check your clock",
            ));
        }

        // Some clients name the server in a `u` tag instead. These clients sign a token for any server that asks, and
        // that server could use the token on this relay, so the `u` tag must be checked too. A token that names no
        // server is valid on all servers.
        let is_own = |named: &str| {
            Url::parse(named)
                .or_else(|| Url::of_host(named))
                .is_some_and(|url| hosts.contains(&url.host()))
        };
        let servers: Vec<_> = values("server").chain(values("u")).map(is_own).collect();
        if !servers.is_empty() && !servers.contains(&true) {
            return Err(invalid("the token is for another server"));
        }

        event
            .verify()
            .map_err(|error| invalid(format!("the token is invalid: {error}")))?;
        Ok(Self {
            key: event.pubkey(),
            hashes: values("x").map(str::to_ascii_lowercase).collect(),
            names_server: !servers.is_empty(),
        })
    }

    /// Checks that the token names a file.
    pub(super) fn check_names(&self, hash: &str) -> Result<(), FileRefusal> {
        let is_named = self.hashes.iter().any(|own| own == hash);
        is_named
            .then_some(())
            .ok_or_else(|| invalid("the token's `x` tag must be the SHA-256 of the file"))
    }

    /// Checks that the token may read a file. A token that names no file may read any. So may a token that names this
    /// server, because some clients reuse their first token.
    pub(super) fn check_reads(&self, hash: &str) -> Result<(), FileRefusal> {
        if self.names_server || self.hashes.is_empty() {
            return Ok(());
        }
        self.check_names(hash)
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE};
    use esker_nostr::Keys;

    use super::*;

    const NOW: i64 = 1_000_000;

    fn json(kind: u16, created_at: i64, expires: i64, more: &[[&str; 2]]) -> Vec<u8> {
        let expires = expires.to_string();
        let tags = [&[["t", "get"], ["expiration", &expires]], more].concat();
        let tags: Vec<_> = tags.iter().map(|tag| tag.to_vec()).collect();
        Keys::from_seed(1)
            .sign(kind, created_at, &tags, "???>>>~~~?")
            .json()
            .to_vec()
    }

    fn parse(encoded: &str, verb: &str) -> Result<Token, FileRefusal> {
        Token::parse(
            &format!("Nostr {encoded}"),
            &[verb],
            &["relay.example".into()],
            NOW,
        )
    }

    #[test]
    fn relay_141_a_token_counts_in_either_alphabet_within_its_time() {
        let valid = json(KIND, NOW, NOW, &[]);
        for engine in [STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD] {
            assert_eq!(
                parse(&engine.encode(&valid), "get").unwrap().key,
                Keys::from_seed(1).public()
            );
        }
        assert!(parse(&STANDARD.encode(&valid), "delete").is_err());
        let mut forged: serde_json::Value = serde_json::from_slice(&valid).unwrap();
        forged["sig"] = "1".repeat(128).into();
        assert!(parse(&STANDARD.encode(forged.to_string()), "get").is_err());
        for (kind, created_at, expires, counts) in [
            (27235, NOW, NOW, false),
            (KIND, 0, NOW - 60, true),
            (KIND, 0, NOW - 61, false),
            (KIND, NOW + 300, NOW + 999, true),
            (KIND, NOW + 301, NOW + 999, false),
        ] {
            assert_eq!(
                parse(&STANDARD.encode(json(kind, created_at, expires, &[])), "get").is_ok(),
                counts
            );
        }
    }

    #[test]
    fn relay_141_a_token_reads_only_on_its_server_or_else_only_its_files() {
        for (tags, reads) in [
            (&[][..], true),
            (&[["x", "a"]], true),
            (&[["x", "b"]], false),
            (&[["x", "b"], ["server", "Relay.example"]], true),
            (
                &[
                    ["server", "other.example"],
                    ["server", "https://relay.example:8443/"],
                ],
                true,
            ),
            (&[["x", "a"], ["server", "other.example"]], false),
            (&[["u", "https://other.example"]], false),
        ] {
            let token = parse(&STANDARD.encode(json(KIND, NOW, NOW, tags)), "get");
            assert_eq!(
                token.and_then(|token| token.check_reads("a")).is_ok(),
                reads,
                "{tags:?}"
            );
        }
    }
}
