//! Counts the refusals of a client's messages, and sends them as `CLOSED`, `OK` or `NOTICE`.

use esker_nostr::{EventId, MessageError, RelayMessage, message::Subject};

use super::Session;
use crate::reason::PrefixedReason;

impl Session {
    /// Refuses a message that cannot be parsed. The refusal tells the client that its id is closed, so it also ends
    /// whatever is open under that id (RELAY-03, RELAY-11).
    pub(super) fn refuse_malformed(&self, text: &[u8], error: &MessageError) {
        let reason = PrefixedReason::parse(&*error.reason);
        match &error.subject {
            Subject::None => self.notice(&reason),
            Subject::Event(id) => self.refuse_event(*id, &reason),
            Subject::Subscription(id) => {
                // The id of a COUNT never names a subscription.
                if message_type(text).as_deref() == Some("REQ") {
                    self.close(id);
                }
                self.refuse(id, &reason);
            }
            Subject::Changes(id) => {
                self.close(id);
                self.refuse_changes(id, &reason);
            }
            Subject::Negentropy(id) => {
                self.neg_close(id);
                self.refuse_reconciliation(id, &reason);
            }
        }
    }

    pub(super) fn refuse(&self, id: &str, reason: &PrefixedReason) {
        self.note_refusal(reason);
        self.send(&RelayMessage::Closed(id, reason.message()));
    }

    /// Counts a refusal. If it asks for a key, the challenge comes first.
    pub(super) fn note_refusal(&self, reason: &PrefixedReason) {
        self.relay.node.counters.messages_refused.increment();
        self.client.challenge_if_required(reason, &self.outbound);
    }

    pub(super) fn refuse_event(&self, id: EventId, reason: &PrefixedReason) {
        self.relay.node.counters.messages_refused.increment();
        self.send(&RelayMessage::Ok {
            id,
            accepted: false,
            message: reason.message(),
        });
    }

    pub(super) fn notice(&self, reason: &PrefixedReason) {
        self.relay.node.counters.messages_refused.increment();
        self.send(&RelayMessage::Notice(reason.message()));
    }
}

/// Reads the type of a message, such as `REQ`, even if the rest is not valid JSON.
fn message_type(text: &[u8]) -> Option<String> {
    let members = text.trim_ascii_start().strip_prefix(b"[")?;
    serde_json::Deserializer::from_slice(members)
        .into_iter()
        .next()?
        .ok()
}
