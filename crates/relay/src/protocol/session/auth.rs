//! Handles a client's `AUTH`, with which it proves that it holds a key (NIP-42, RELAY-08).

use esker_nostr::{Event, EventFields, RelayMessage, event};

use super::Session;
use crate::{client::KEYS_MAX, protocol::authentication::authenticate, reason::PrefixedReason};

impl Session {
    pub(super) async fn handle_auth(&self, raw: &[u8]) {
        // A client that hears `auth-required:` after this `OK` would wait for a sign-in that is over (RELAY-21).
        self.all_answered().await;
        self.add_proven_key(raw);
        if self.client.has_key() {
            self.add_private_parts().await;
        }
    }

    /// Checks the event of an `AUTH`, adds its key to the client's, and answers it.
    fn add_proven_key(&self, raw: &[u8]) {
        let event = match Event::parse(raw) {
            Ok(event) => event,
            Err(error) => {
                let reason = PrefixedReason::invalid(error);
                return match event::peek_id(raw) {
                    Some(id) => self.refuse_event(id, &reason),
                    None => self.notice(&reason),
                };
            }
        };

        let node = &self.relay.node;
        let authenticated = authenticate(
            &event,
            &self.client,
            &node.settings().fixed.urls,
            node.clock.now(),
        );
        match authenticated.map(|key| self.client.add_key(key)) {
            Ok(true) => self.send(&RelayMessage::Ok {
                id: event.id(),
                accepted: true,
                message: "",
            }),
            Ok(false) => {
                let detail = format!("a connection can authenticate at most {KEYS_MAX} keys");
                self.refuse_event(event.id(), &PrefixedReason::rate_limited(detail));
            }
            Err(reason) => self.refuse_event(event.id(), &reason),
        }
    }
}
