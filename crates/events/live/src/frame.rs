//! The frames that are sent on a connection. All receivers of an event share its body.

use std::sync::Arc;

use bytes::Bytes;
use esker_nostr::message::event_head;

/// One frame to send. The close frame is separate: [`crate::Closing`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// `["EVENT",<id>,<event>]`, as the subscription's short head and the event's canonical JSON, which all
    /// receivers share (LIVE-11).
    Event {
        /// The beginning of the message, made once per subscription by [`Frame::head`].
        head: Arc<str>,
        /// The event's canonical JSON.
        body: Bytes,
        /// Set for a newly arrived event, as opposed to a query's result. Its body is counted in the memory budget
        /// already ([`crate::memory`]).
        live: bool,
    },
    /// Any other text message.
    Text(String),
    /// A ping with this payload.
    Ping(Bytes),
    /// A pong with this payload.
    Pong(Bytes),
}

impl Frame {
    /// The head that all events of a subscription share.
    pub fn head(subscription: &str) -> Arc<str> {
        event_head(subscription).into()
    }

    /// The payload in parts, without a copy: head, body and tail of an event; other frames have one part.
    pub fn parts(&self) -> [&[u8]; 3] {
        match self {
            Self::Event { head, body, .. } => [head.as_bytes(), body, b"]"],
            Self::Text(text) => [text.as_bytes(), b"", b""],
            Self::Ping(payload) | Self::Pong(payload) => [payload, b"", b""],
        }
    }

    /// The number of bytes that other connections may keep as well: the length of a live event's body.
    pub(crate) fn shared_bytes(&self) -> usize {
        match self {
            Self::Event { body, live: true, .. } => body.len(),
            _ => 0,
        }
    }

    /// The length of the payload in bytes.
    pub fn len(&self) -> usize {
        self.parts().iter().map(|part| part.len()).sum()
    }

    /// `true` if the payload is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
