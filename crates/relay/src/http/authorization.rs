//! Requests that a key has signed (NIP-98, RELAY-40).
//!
//! The client sends a signed Nostr event in the `Authorization` header. Its tags name the request's URL (`u`), its
//! `method` and the hash of its body (`payload`).

use base64::{Engine as _, engine::general_purpose::STANDARD};
use esker_coord_runtime::Error;
use esker_nostr::{Event, EventFields, PublicKey, hex};
use hyper::{
    header::{AUTHORIZATION, HOST},
    http::request::Parts,
};
use sha2::{Digest, Sha256};

use super::site::Peer;
use crate::node::Node;

/// The kind of the events that sign requests.
pub(super) const HTTP_AUTH: u16 = 27235;

/// The seconds by which the event's time may differ from the relay's.
const TOLERANCE: u64 = 60;

/// The reason for refusing a request that was made before.
pub(super) const REPLAYED: &str = "this signed request was already used; sign a new one";

/// A request whose signature is valid.
pub(super) struct SignedRequest {
    pub(super) key: PublicKey,
    event: Event,
}

impl SignedRequest {
    /// Checks the signature of a request. The error is a text for the client.
    pub(super) fn check(node: &Node, request: &Parts, body: &[u8]) -> Result<Self, String> {
        let header = |name| request.headers.get(name).and_then(|value| value.to_str().ok());
        let encoded = header(AUTHORIZATION)
            .ok_or("the request needs an `Authorization: Nostr …` header (NIP-98)")?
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
        if event.created_at().abs_diff(node.clock.now()) > TOLERANCE {
            return Err("`created_at` is more than a minute off the relay's time; check your clock".into());
        }
        if !value("method").eq_ignore_ascii_case(request.method.as_str()) {
            return Err(format!("the `method` tag must be {}", request.method));
        }

        // The `u` tag must name this path at one of the relay's URLs.
        let is_local = request
            .extensions
            .get::<Peer>()
            .is_some_and(|peer| peer.client.is_local);
        let local_host = header(HOST).filter(|_| is_local);
        node.settings()
            .fixed
            .urls
            .check_page(value("u"), request.uri.path(), local_host)?;

        // Without the hash, the signature would hold for any body.
        if !body.is_empty() && value("payload") != hex::encode(&Sha256::digest(body)) {
            return Err("the `payload` tag does not match the SHA-256 of the request body".into());
        }

        event.verify().map_err(|error| error.to_string())?;
        Ok(Self {
            key: event.pubkey(),
            event,
        })
    }

    /// Marks the signature as used, on all nodes. Returns `false` if it was used before.
    pub(super) async fn mark_used(&self, node: &Node) -> Result<bool, Error> {
        // The hash covers the whole event with its signature. The id would not do, because two honest requests in one
        // second have the same id. Only the key's holder can make another signature.
        node.use_token(hex::encode(&Sha256::digest(self.event.json())))
            .await
    }
}
