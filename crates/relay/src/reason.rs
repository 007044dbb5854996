//! The reason that a client is given for a refusal.

use std::{borrow::Cow, fmt::Display};

use esker_events_api::internal::ReasonPrefix;
use esker_nostr::PublicKey;

use crate::text::shorten;

/// The text of an `OK`, `CLOSED` or `NOTICE`, with the meaning of its prefix (NIP-01).
///
/// The relay's own code passes this type. It becomes text at the public interfaces, such as a policy's verdict, and on the wire.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Reason {
    /// `None` for a prefix on which nothing acts.
    pub(crate) prefix: Option<ReasonPrefix>,
    text: String,
}

impl Reason {
    /// Takes a finished text unchanged, such as that of a policy, a handler or the store.
    pub(crate) fn parse(text: impl Into<String>) -> Self {
        let text: String = text.into();
        Self::new(ReasonPrefix::of(&text), text)
    }

    pub(crate) fn invalid(detail: impl Display) -> Self {
        Self::new(Some(ReasonPrefix::BadRequest), format!("invalid: {detail}"))
    }

    /// Reports a failure of the relay, after which another attempt may succeed.
    pub(crate) fn error(detail: impl Display) -> Self {
        Self::new(Some(ReasonPrefix::Error), format!("error: {detail}"))
    }

    pub(crate) fn rate_limited(detail: impl Display) -> Self {
        Self::new(Some(ReasonPrefix::RateLimited), format!("rate-limited: {detail}"))
    }

    pub(crate) fn blocked(detail: impl Display) -> Self {
        Self::new(None, format!("blocked: {detail}"))
    }

    pub(crate) fn restricted(detail: impl Display) -> Self {
        Self::new(None, format!("restricted: {detail}"))
    }

    pub(crate) fn auth_required(detail: impl Display) -> Self {
        let text = format!("auth-required: {detail}");
        Self::new(Some(ReasonPrefix::AuthRequired), text)
    }

    pub(crate) fn pow(detail: impl Display) -> Self {
        Self::new(None, format!("pow: {detail}"))
    }

    /// Allocates exactly once, unlike `format!`, because accepted events get this reason too.
    pub(crate) fn duplicate(detail: &str) -> Self {
        Self::new(None, ["duplicate: ", detail].concat())
    }

    /// Explains why an event is accepted.
    pub(crate) fn info(detail: &str) -> Self {
        Self::new(None, ["info: ", detail].concat())
    }

    pub(crate) fn denied_word(word: &str) -> Self {
        Self::blocked(format!("this relay does not accept events that contain `{word}`"))
    }

    /// Asks a client without keys to authenticate, and tells any other that its keys do not suffice (NIP-42).
    pub(crate) fn unauthorized(keys: &[PublicKey], detail: impl Display) -> Self {
        if !keys.is_empty() {
            return Self::restricted(detail);
        }
        Self::auth_required(detail)
    }

    /// Returns the text for the wire. It is cut, because it may quote the client.
    pub(crate) fn message(&self) -> &str {
        shorten(&self.text)
    }

    fn new(prefix: Option<ReasonPrefix>, text: String) -> Self {
        Self { prefix, text }
    }
}

impl From<Reason> for String {
    fn from(reason: Reason) -> Self {
        reason.text
    }
}

impl From<Reason> for Cow<'static, str> {
    fn from(reason: Reason) -> Self {
        Self::Owned(reason.text)
    }
}
