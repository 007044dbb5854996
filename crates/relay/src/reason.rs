//! The reason that a client is given for a refusal.

use std::{borrow::Cow, error::Error, fmt::Display, iter::successors};

use esker_events::TurnError;
use esker_events_api::{Error as StoreError, Outcome, ReasonPrefix};
use esker_nostr::PublicKey;

use crate::text::shorten;

/// What a client learns when a database fails. The cause may name its hosts, ports and roles (RELAY-212).
pub(crate) const STORE_FAILED: &str = "the relay's store has failed; try again later";

/// The text of an `OK`, `CLOSED` or `NOTICE`, with the meaning of its prefix (NIP-01).
///
/// The relay's own code passes this type. It becomes text at the public interfaces, such as a policy's verdict, and on the wire.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(crate) struct PrefixedReason {
    /// The meaning of the text's prefix. `None` for a prefix that no code tests for, such as `blocked:`.
    pub(crate) prefix: Option<ReasonPrefix>,
    text: String,
}

impl PrefixedReason {
    /// Takes a finished text unchanged, such as that of a policy, a handler or the store.
    pub(crate) fn parse(text: impl Into<String>) -> Self {
        let text: String = text.into();
        Self::new(ReasonPrefix::of(&text), text)
    }

    pub(crate) fn invalid(detail: impl Display) -> Self {
        Self::new(Some(ReasonPrefix::BadRequest), format!("invalid: {detail}"))
    }

    /// Reports a failure of the relay, after which another attempt may succeed.
    pub(crate) fn error(detail: &str) -> Self {
        Self::new(Some(ReasonPrefix::Error), format!("error: {detail}"))
    }

    /// Reports an error by its text, unless it comes from a database.
    pub(crate) fn failure(error: &(dyn Error + 'static)) -> Self {
        let mut causes = successors(Some(error), |error: &&(dyn Error + 'static)| (*error).source());
        if causes.any(is_from_database) {
            return Self::error(STORE_FAILED);
        }
        Self::error(&esker_coord_runtime::with_sources(error))
    }

    /// Returns whether an event was accepted, and the text of its `OK`.
    pub(crate) fn of_outcome(outcome: &Outcome) -> (bool, Self) {
        if matches!(outcome, Outcome::Failed(cause) if !is_public(cause)) {
            return (false, Self::error(STORE_FAILED));
        }
        let (is_accepted, text) = outcome.reply();
        (is_accepted, Self::parse(text))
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

    /// Reports that an event has too little proof of work (NIP-13).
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

    /// Asks an anonymous client to authenticate, and tells any other that its keys do not suffice (NIP-42). `keys` are
    /// those with which the client has authenticated.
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

/// Returns `true` if the error's text may include that of a database driver.
fn is_from_database(error: &(dyn Error + 'static)) -> bool {
    let is_from_engine =
        |error: &StoreError| matches!(error, StoreError::Engine(cause) if !is_public(&cause.to_string()));
    // A `TurnError` comes from a transaction that spans the event store and the job queue, and may wrap an error of
    // either.
    if let Some(error) = error.downcast_ref::<TurnError>() {
        return match error {
            TurnError::Events(error) => is_from_engine(error),
            error => matches!(error, TurnError::Coordination(_)),
        };
    }
    error.downcast_ref().is_some_and(is_from_engine) || error.is::<esker_coord_runtime::Error>()
}

/// Returns `true` for the failures that clients may know: a store that is closed or full. The database engines word
/// a full disk differently, so only the start and the end of that text are compared.
fn is_public(cause: &str) -> bool {
    cause == StoreError::Closed.to_string() || cause.starts_with("the disk ") && cause.ends_with(" is full")
}

impl From<PrefixedReason> for String {
    fn from(reason: PrefixedReason) -> Self {
        reason.text
    }
}

impl From<PrefixedReason> for Cow<'static, str> {
    fn from(reason: PrefixedReason) -> Self {
        Self::Owned(reason.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::HandlerError;

    #[test]
    fn relay_212_only_errors_of_a_database_are_hidden() {
        #[derive(Debug, thiserror::Error)]
        #[error("no ticket: {0}")]
        struct Wrapped(#[source] TurnError);

        let engine = || StoreError::Engine("db1:5432 is down".into());
        let coordination = || {
            esker_coord_runtime::Error::database("db1:5432 is down", esker_coord_runtime::Outcome::Aborted)
        };
        let hidden: [HandlerError; 5] = [
            engine().into(),
            coordination().into(),
            TurnError::from(engine()).into(),
            TurnError::from(coordination()).into(),
            Wrapped(engine().into()).into(),
        ];
        for error in hidden {
            assert_eq!(
                PrefixedReason::failure(&*error),
                PrefixedReason::error(STORE_FAILED),
                "{error:?}"
            );
        }

        let shown: [HandlerError; 6] = [
            StoreError::Closed.into(),
            StoreError::Engine("the disk is full".into()).into(),
            TurnError::from(StoreError::DiskFull).into(),
            "out of paper".into(),
            StoreError::DiskFull.into(),
            TurnError::Broken.into(),
        ];
        for error in shown {
            assert_eq!(
                PrefixedReason::failure(&*error),
                PrefixedReason::error(&error.to_string())
            );
        }

        let reply = |cause: &str| PrefixedReason::of_outcome(&Outcome::Failed(cause.to_owned()));
        for cause in [
            "db1:5432 is down",
            "the disk of db1 has failed",
            "the pool of db1 is full",
            "db1: the store is closed",
        ] {
            assert_eq!(
                reply(cause),
                (false, PrefixedReason::error(STORE_FAILED)),
                "{cause}"
            );
        }
        for cause in ["the disk or the database file is full", "the store is closed"] {
            assert_eq!(reply(cause), (false, PrefixedReason::error(cause)));
        }
    }
}
