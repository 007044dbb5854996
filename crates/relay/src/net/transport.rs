//! The transport between a peer and its session: a source of messages from the peer, and a sink for frames to
//! it.
//!
//! Connections use these two traits and know nothing of sockets. [`websocket`] is the usual implementation;
//! [`event_stream`] answers one question over HTTP.

pub(crate) mod event_stream;
mod incoming;
pub(crate) mod websocket;

use std::{future::Future, io};

use esker_live::Frame;

pub(crate) use self::incoming::Incoming;

/// The reason for which the peer's messages ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    /// The peer left without a close frame.
    #[error("the peer is gone")]
    Gone,
    /// The peer broke a rule of the transport.
    #[error("{reason}")]
    Violation {
        /// The close code that names the violation.
        code: u16,
        /// The reason, for the close frame.
        reason: &'static str,
    },
}

/// The receiving direction.
pub(crate) trait Source: Send {
    /// The next message or control frame. Dropping the future loses nothing.
    fn next(&mut self) -> impl Future<Output = Result<Incoming, SourceError>> + Send;

    /// Reads and drops the rest, until the peer closes. A socket that is closed with unread bytes resets the
    /// connection, and the peer may lose the relay's last messages.
    fn discard_rest(&mut self) -> impl Future<Output = ()> + Send;
}

/// The sending direction. A call fails if the peer reads nothing for the stall timeout.
pub(crate) trait Sink: Send {
    /// Sends these frames in order, in as few writes as possible, and empties the list. `is_private` says
    /// that some of them may be secret. Compression must then not let their sizes reveal their content (RELAY-121).
    fn send(
        &mut self,
        frames: &mut Vec<Frame>,
        is_private: bool,
    ) -> impl Future<Output = io::Result<()>> + Send;
    /// Sends a close frame and ends the sending direction.
    fn close(&mut self, code: u16, reason: &str) -> impl Future<Output = io::Result<()>> + Send;
}
