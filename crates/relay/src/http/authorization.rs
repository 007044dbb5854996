//! Requests that a key has signed (NIP-98).

use base64::{Engine as _, engine::general_purpose::STANDARD};
use esker_nostr::{Event, EventFields, PublicKey, hex};
use hyper::{
    HeaderMap, Method,
    header::{AUTHORIZATION, HOST},
};
use sha2::{Digest, Sha256};

use crate::relay::Relay;

/// The kind of the events that sign requests.
pub(super) const HTTP_AUTH: u16 = 27235;

/// The seconds by which the event's time may differ from the relay's.
const TOLERANCE: u64 = 60;

/// The key that has signed a request for this path. The error is a text for the client.
pub(super) fn signer(
    relay: &Relay,
    (method, path): (&Method, &str),
    headers: &HeaderMap,
    body: &[u8],
) -> Result<PublicKey, String> {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let header = header.ok_or("the request needs an `Authorization: Nostr …` header (NIP-98)")?;
    let encoded = header
        .strip_prefix("Nostr ")
        .ok_or("the `Authorization` header must start with `Nostr ` (NIP-98)")?;
    let json = STANDARD
        .decode(encoded.trim())
        .map_err(|_| "the event in the `Authorization` header is not valid base64")?;
    let event = Event::parse(&json)
        .map_err(|error| format!("the event in the `Authorization` header is invalid: {error}"))?;
    let value = |name| {
        let mut tags = event.tags();
        tags.find(|tag| tag.name() == name)
            .and_then(|tag| tag.value())
            .unwrap_or_default()
    };
    if event.kind() != HTTP_AUTH {
        return Err(format!(
            "the authorization event must be of kind {HTTP_AUTH}, not {}",
            event.kind()
        ));
    }
    if event.created_at().abs_diff(relay.clock.now()) > TOLERANCE {
        return Err("`created_at` is more than a minute off the relay's time; check your clock".into());
    }
    if !value("method").eq_ignore_ascii_case(method.as_str()) {
        return Err(format!("the `method` tag must be {method}"));
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    relay
        .urls
        .check_page(value("u"), path, host.unwrap_or_default())?;
    // Without the hash, the signature would hold for any body.
    if !body.is_empty() && value("payload") != hex::encode(&Sha256::digest(body)) {
        return Err("the `payload` tag does not match the SHA-256 of the request body".into());
    }
    event.verify().map_err(|error| error.to_string())?;
    Ok(event.pubkey())
}
