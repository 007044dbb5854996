//! Answers the other relay's challenge (NIP-42), and explains the refusals that concern the key.

use esker_events_api::Clock;
use esker_nostr::{EventFields as _, kind};
use tokio::time::{Instant, timeout_at};

use super::{Peer, SHORT_TIMEOUT};
use crate::{
    Failure,
    refusal::{RefusalCause, RelayRefusal},
    relay_message::RelayMessage,
};

impl Peer {
    /// Returns `true` if the relay has sent a challenge, and there are no keys to answer it.
    pub(crate) fn lacks_keys(&self) -> bool {
        self.keys.is_none()
            && self
                .session
                .as_ref()
                .is_some_and(|session| session.challenge.is_some())
    }

    /// Returns `true` if this connection has answered a challenge, and the relay has not refused the key.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.has_authenticated && session.key_refusal.is_none())
    }

    /// Answers the relay's challenge (NIP-42). Returns `false` if there are no keys or no challenge, and otherwise
    /// `true`, even if the relay refuses the key.
    pub(crate) async fn authenticate(&mut self, clock: &Clock) -> Result<bool, Failure> {
        let Some(keys) = self.keys.clone() else {
            return Ok(false);
        };

        let deadline = Instant::now() + SHORT_TIMEOUT;
        // Some relays refuse a request first, and send the challenge afterwards, so wait a moment for it.
        while !self.session()?.has_authenticated
            && self.session()?.challenge.is_none()
            && Instant::now() < deadline
        {
            let received = timeout_at(deadline, self.receive()).await;
            if let Ok(Err(failure @ (Failure::Lost(_) | Failure::Interrupted))) = received {
                return Err(failure);
            }
        }

        let session = self.session()?;
        session.has_authenticated |= session.challenge.is_some();
        let Some(challenge) = session.challenge.take() else {
            return Ok(false);
        };

        self.has_used_keys = true;
        let event = keys.sign(
            kind::AUTH,
            clock.now(),
            &[vec!["relay", &self.url], vec!["challenge", &challenge]],
            "",
        );
        self.send(vec![format!(
            r#"["AUTH",{}]"#,
            String::from_utf8_lossy(event.json())
        )])
        .await?;

        let answer = self.await_answer(
            Some(SHORT_TIMEOUT),
            |answer| matches!(answer, RelayMessage::Ok(id, ..) if *id == Some(event.id())),
        );
        let refusal = match answer.await {
            Ok(RelayMessage::Ok(_, false, reason)) => Some(reason.text),
            // Old relays send no `OK` for an `AUTH`.
            Ok(_) | Err(Failure::Refused(_)) => None,
            Err(failure) => return Err(failure),
        };

        if let Some(reason) = &refusal {
            tracing::warn!(reason, "the relay did not accept the authentication");
        }
        self.session()?.key_refusal = refusal;
        Ok(true)
    }

    /// Returns a refusal's text. If the refusal is about authentication or says `restricted`, adds which key was used,
    /// or why authentication failed.
    pub(crate) fn explain(&self, refusal: &RelayRefusal) -> String {
        let text = &refusal.text;
        let key_refusal = self
            .session
            .as_ref()
            .and_then(|session| session.key_refusal.as_ref());
        match (&self.keys, key_refusal) {
            _ if refusal.cause != RefusalCause::Auth && !refusal.mentions(&["restricted"]) => text.clone(),
            (Some(_), Some(reason)) => format!("{text} (authentication failed: {reason})"),
            (Some(keys), None) => format!("{text} (the key is {})", esker_nostr::nip19::npub(keys.public())),
            (None, _) if refusal.cause == RefusalCause::Auth => {
                format!("{text} (no key was given to authenticate with)")
            }
            (None, _) => text.clone(),
        }
    }
}
