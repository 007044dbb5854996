//! permessage-deflate (RFC 7692): decides how each message to a client is compressed.
//!
//! The client's *window* is the latest bytes that it has inflated, to which a message may refer back. A message is
//! sent in one of three ways ([`Sent`]):
//!
//! - Uncompressed, if it is short or would not shrink.
//! - With a body that was deflated once for all receivers, if it is a live event (`shared_bodies.rs`).
//! - Deflated for this client, in a *context*: the relay's copy of the window, borrowed from `deflaters.rs`.
//!
//! Clients keep no context for what they send, so any of the pooled `inflaters.rs` can inflate their messages.

use std::sync::Arc;

use bytes::Bytes;
use esker_deflate::{CompressionOptions, WINDOW_MAX};
use esker_live::Frame;
use parking_lot::Mutex;

use super::{
    Violation,
    deflaters::{Deflater, Deflaters, Ticket},
    inflaters::Inflaters,
    shared_bodies::{self, STORED_MAX, SharedBodies},
};

/// The most idle deflaters, and the most idle inflaters, that the pool keeps. This many connections can keep
/// their context at once.
pub(super) const IDLE_MAX: usize = 32;

/// The last four bytes of the empty stored block that ends each message. RFC 7692 leaves them out on the wire.
pub(super) const TAIL: [u8; 4] = [0x00, 0x00, 0xFF, 0xFF];

/// The compression parameters negotiated in the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Agreement {
    /// The base-2 logarithm of the relay's window size, from 8 to 15.
    pub(crate) window_bits: u8,
    /// False if each message must stand alone.
    pub(crate) keeps_context: bool,
}

/// Deflate states that the connections of a relay share.
#[derive(Default)]
pub(crate) struct DeflatePool {
    /// The smallest message that is deflated, in bytes.
    min_bytes: usize,
    /// True to compress better, at the cost of more time.
    is_thorough: bool,
    deflaters: Mutex<Deflaters>,
    inflaters: Inflaters,
    shared: Mutex<SharedBodies>,
}

/// Deflates the messages to one client.
pub(crate) struct ClientCompressor {
    pool: Arc<DeflatePool>,
    agreement: Agreement,
    /// The ticket of the context whose history matches the end of the client's window, if there is one.
    ticket: Option<Ticket>,
}

impl ClientCompressor {
    pub(crate) fn new(pool: Arc<DeflatePool>, agreement: Agreement) -> Self {
        Self {
            pool,
            agreement,
            ticket: None,
        }
    }

    pub(super) fn pool(&self) -> &Arc<DeflatePool> {
        &self.pool
    }

    /// Deflates a text frame, and passes the result to `send` if it is smaller. `is_private` says that the client
    /// may get events that others must not read. Text is then not matched across events, because the compressed size
    /// could reveal their content.
    pub(super) fn deflate(&mut self, frame: &Frame, is_private: bool, send: impl FnOnce(&[u8])) -> Sent {
        let len = frame.len();
        let window = 1 << self.agreement.window_bits;
        if len < self.pool.min_bytes {
            return Sent::Nothing;
        }

        // A shared body enters the client's window but not our context, so sending one gives up the ticket.
        let ticket = self.ticket.take();

        let parts = frame.parts();
        let [.., closing_bracket] = parts;

        // A shared body is deflated with the largest window. It suits a client with a smaller window only if no
        // reference in it can reach further back than that.
        if let Frame::Event {
            head,
            body,
            live: true,
        } = frame
            && body.len().min(WINDOW_MAX) <= window
            && let Some(deflated) = self.pool.deflate_shared(head.as_bytes(), body, closing_bracket)
            && deflated.len() < len
        {
            send(&deflated);
            return Sent::Shared;
        }

        let deflater = self.pool.deflate_in_context(ticket, parts, window, is_private);
        let is_smaller = deflater.out.len() < len;
        if is_smaller {
            send(&deflater.out);
        }

        // A message that is sent uncompressed never enters the client's window, so its context is useless.
        self.ticket = self
            .pool
            .give_back(deflater, is_smaller && self.agreement.keeps_context);
        if is_smaller { Sent::Own } else { Sent::Nothing }
    }
}

/// What [`ClientCompressor::deflate`] has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// The caller has to send the frame uncompressed.
    Nothing,
    /// A message whose body was deflated for all receivers.
    Shared,
    /// A message that was deflated for this client alone.
    Own,
}

impl DeflatePool {
    /// Creates a pool that deflates messages of at least `min_bytes`. A thorough pool is slower, and compresses better.
    pub(crate) fn new(min_bytes: usize, is_thorough: bool) -> Self {
        Self {
            min_bytes,
            is_thorough,
            ..Self::default()
        }
    }

    /// Deflates a message in the ticket's context if the pool still has it, and otherwise in an empty context.
    fn deflate_in_context(
        &self,
        ticket: Option<Ticket>,
        parts: [&[u8]; 3],
        window: usize,
        is_private: bool,
    ) -> Deflater {
        let pooled = self.deflaters.lock().take(ticket);
        let mut deflater = pooled.unwrap_or_default();
        deflater.clear_context_unless_held_by(ticket);

        let mut options = CompressionOptions::new(window);
        options.is_thorough = self.is_thorough;
        options.is_private = is_private;
        deflater.context.deflate(parts, options, &mut deflater.out);
        deflater
    }

    /// Puts a deflater back into the pool. With `keeps_context`, returns the ticket that reclaims its context.
    fn give_back(&self, mut deflater: Deflater, keeps_context: bool) -> Option<Ticket> {
        deflater.out.clear();
        deflater.out.shrink_to(WINDOW_MAX);
        self.deflaters.lock().put_back(deflater, keeps_context)
    }

    /// Deflates a message that stands alone, and passes the result to `take`.
    pub(super) fn deflate<R>(&self, message: &[u8], take: impl FnOnce(&[u8]) -> R) -> R {
        let deflater = self.deflate_in_context(None, [b"", message, b""], WINDOW_MAX, false);
        let result = take(&deflater.out);
        self.give_back(deflater, false);
        result
    }

    /// Deflates the message of a live event, whose body other connections get too. Returns `None` if `head` does
    /// not fit into one stored block.
    fn deflate_shared(&self, head: &[u8], body: &Bytes, closing: &[u8]) -> Option<Vec<u8>> {
        if head.len() > STORED_MAX {
            return None;
        }

        let shared = self.shared.lock().entry(body);
        // The first connection deflates the body, and the others wait for it.
        let body = shared.get_or_init(|| self.deflate(body, |deflated| [deflated, &TAIL].concat().into()));
        Some(shared_bodies::message(head, body, closing))
    }

    /// Inflates a message of at most `max` bytes.
    pub(super) fn inflate(&self, message: &[u8], max: usize) -> Result<Vec<u8>, Violation> {
        self.inflaters.inflate(message, max)
    }
}

#[cfg(test)]
mod tests;
