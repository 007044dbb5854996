//! The tokens in sign-in links and session cookies (RELAY-40).
//!
//! A *token* is a signed event in base64. It names an operator, an expiry and its purpose.
//!
//! # Invariants
//!
//! - Tokens are signed with a key that all nodes share, and that signs nothing else.
//! - A token is valid only for its purpose, so a link cannot serve as a cookie.
//! - A token grants no rights of its own. Each request checks the operator's present rights.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use esker_coord_runtime::Error;
use esker_nostr::{Event, EventFields as _, hex};

use crate::{
    http::{authorization::HTTP_AUTH, site::Site},
    identity::{SESSION_KEY, Signer, random},
    settings::{Action, Operator},
};

/// A token that has passed its checks.
pub(super) struct ValidToken {
    pub(super) operator: Operator,
    /// The id under which the token is marked as used.
    pub(super) id: String,
}

/// Returns the key that signs tokens. It is cached until an operator rotates it.
pub(super) async fn signer(
    Site {
        node, session_key, ..
    }: &Site,
) -> Result<Signer, Error> {
    // The operator may have signed out, lost a role or replaced the secret on another node a moment ago.
    node.read_changes().await?;

    let rotation = node.settings().stored.session_rotation;
    let mut known = session_key.lock().await;
    if let Some((_, signer)) = known.as_ref().filter(|(loaded, _)| *loaded == rotation) {
        return Ok(signer.clone());
    }

    let signer = Signer::load(&node.coordination, SESSION_KEY, node.clock.clone()).await?;
    Ok(known.insert((rotation, signer)).1.clone())
}

pub(super) fn new_token(signer: &Signer, operator: Operator, purpose: &str, until: i64) -> String {
    let tags = [
        vec!["p".to_owned(), operator.into()],
        vec!["expiration".to_owned(), until.to_string()],
        vec!["nonce".to_owned(), hex::encode(&random::<8>())],
    ];
    BASE64.encode(signer.sign(HTTP_AUTH, &tags, purpose).json())
}

/// Returns `None` if a token is invalid, expired or used, or if its operator may no longer open the console.
pub(super) async fn check_token(
    site: &Site,
    token: &str,
    purpose: &str,
) -> Result<Option<ValidToken>, Error> {
    let node = &site.node;
    let key = signer(site).await?.public_key();

    let event = BASE64
        .decode(token)
        .ok()
        .and_then(|json| Event::parse(&json).ok());
    let Some(event) = event.filter(|event| {
        (event.pubkey(), event.kind(), &*event.content()) == (key, HTTP_AUTH, purpose)
            && event.expiration().is_some_and(|until| until > node.clock.now())
            && event.verify().is_ok()
    }) else {
        return Ok(None);
    };

    let named = event
        .tags()
        .find(|tag| tag.name() == "p")
        .and_then(|tag| tag.value());
    let operator = named.map(|named| Operator::from(named.to_owned()));
    let id = event.id().to_string();
    let is_valid =
        |operator: &Operator| !node.has_used(&id) && node.settings().may(*operator, Action::Look).is_ok();
    Ok(operator
        .filter(is_valid)
        .map(|operator| ValidToken { operator, id }))
}
