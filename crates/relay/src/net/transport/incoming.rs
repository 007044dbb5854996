//! What a transport receives.

use bytes::Bytes;

/// A message or control frame from the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Incoming {
    /// A text message, valid UTF-8, within the size limit.
    Text(Bytes),
    /// A binary message. Its payload is dropped.
    Binary,
    /// A ping. The answer carries the same payload.
    Ping(Bytes),
    /// The answer to a ping of the relay.
    Pong,
    /// A close frame, with its code.
    Close(Option<u16>),
}
