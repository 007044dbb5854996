//! The decoder from bytes to messages: it joins fragments, inflates, and checks UTF-8, without I/O.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::{
    Violation,
    deflate::DeflatePool,
    frame::{CONTROL_MAX, Header, Opcode, unmask},
};
use crate::net::transport::Incoming;

/// Decodes a client's bytes.
///
/// A message may have at most `max` bytes, on the wire and inflated. A header that announces more, alone or
/// together with earlier fragments, is refused at once.
pub(super) struct Decoder {
    max: usize,
    /// Set when permessage-deflate was agreed on.
    deflate: Option<Arc<DeflatePool>>,
    /// The header of a frame whose payload is incomplete. Its length and mask are adjusted to the missing bytes.
    frame: Option<Header>,
    /// The beginning of a message that is incomplete.
    message: Option<PartialMessage>,
}

struct PartialMessage {
    opcode: Opcode,
    compressed: bool,
    payload: Vec<u8>,
}

/// The smallest step, in bytes, by which an incomplete message's buffer grows, unless fewer bytes are missing.
const GROWTH_MIN: usize = 4 << 10;

impl Decoder {
    pub(super) fn new(max: usize, deflate: Option<Arc<DeflatePool>>) -> Self {
        Self {
            max,
            deflate,
            frame: None,
            message: None,
        }
    }

    /// Removes the next message or control frame from the front of `input`. Returns `None` if more bytes are
    /// needed, in which case `input` holds at most an incomplete header or control frame.
    pub(super) fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Incoming>, Violation> {
        while let Some(header) = self.next_header(input)? {
            let len = usize::try_from(header.len).unwrap_or(usize::MAX);
            let has_arrived = input.len() >= len;

            if header.opcode.is_control() {
                if !has_arrived {
                    self.frame = Some(header);
                    return Ok(None);
                }
                let mut payload = input.split_to(len);
                unmask(&mut payload, header.mask);
                return parse_control(header.opcode, &payload).map(Some);
            }

            if has_arrived && header.fin && self.message.is_none() {
                // The message is a slice of the input, without a copy.
                let mut payload = input.split_to(len);
                unmask(&mut payload, header.mask);
                return self
                    .complete(header.opcode, header.compressed, payload.freeze())
                    .map(Some);
            }

            if let Some(message) = self.append(header, input) {
                return self
                    .complete(message.opcode, message.compressed, message.payload.into())
                    .map(Some);
            }
            if input.is_empty() {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// Returns `true` unless the decoder is in the middle of a frame or a message.
    pub(super) fn is_idle(&self) -> bool {
        self.frame.is_none() && self.message.is_none()
    }

    /// The memory that an incomplete message takes, in bytes.
    pub(super) fn memory(&self) -> usize {
        self.message
            .as_ref()
            .map_or(0, |message| message.payload.capacity())
    }

    /// The header of the next frame, or of the one whose payload is incomplete. `None` if it has not arrived.
    fn next_header(&mut self, input: &mut BytesMut) -> Result<Option<Header>, Violation> {
        if let Some(header) = self.frame.take() {
            return Ok(Some(header));
        }

        let Some((header, header_len)) = Header::parse(input)? else {
            return Ok(None);
        };
        self.check_header(&header)?;
        let _ = input.split_to(header_len);
        Ok(Some(header))
    }

    /// Checks the limit, and the rules that depend on earlier frames.
    fn check_header(&self, header: &Header) -> Result<(), Violation> {
        if header.opcode.is_control() {
            return Ok(());
        }

        let received_bytes = match (&self.message, header.opcode) {
            (None, Opcode::Continuation) => return Err(Violation::Protocol("unexpected continuation frame")),
            (None, _) => 0,
            (Some(message), Opcode::Continuation) => message.payload.len(),
            (Some(_), _) => {
                return Err(Violation::Protocol(
                    "a new message started before the previous one ended",
                ));
            }
        };

        if header.compressed && (header.opcode == Opcode::Continuation || self.deflate.is_none()) {
            return Err(Violation::Protocol("a reserved bit is set"));
        }
        if header.len > (self.max - received_bytes) as u64 {
            return Err(Violation::TooBig);
        }
        Ok(())
    }

    /// Adds the payload that has arrived to the message, and returns the message if it is complete.
    fn append(&mut self, mut header: Header, input: &mut BytesMut) -> Option<PartialMessage> {
        let message = self.message.get_or_insert_with(|| PartialMessage {
            opcode: header.opcode,
            compressed: header.compressed,
            payload: Vec::new(),
        });

        let missing = usize::try_from(header.len).unwrap_or(usize::MAX);
        let mut piece = input.split_to(missing.min(input.len()));
        unmask(&mut piece, header.mask);

        // Only the last fragment tells how long the message is. Before it, only the limit bounds the rest.
        let remaining_max = if header.fin {
            missing
        } else {
            self.max - message.payload.len()
        };
        message.append(&piece, remaining_max);

        if piece.len() < missing {
            header.len -= piece.len() as u64;

            // The mask repeats every four bytes, so align it with the next byte to arrive.
            header.mask.rotate_left(piece.len() % 4);
            self.frame = Some(header);
            None
        } else if header.fin {
            self.message.take()
        } else {
            None
        }
    }

    /// Turns a whole message's payload into an `Incoming`. Text is inflated and checked, and binary data is dropped.
    fn complete(&self, opcode: Opcode, compressed: bool, payload: Bytes) -> Result<Incoming, Violation> {
        if opcode == Opcode::Binary {
            return Ok(Incoming::Binary);
        }

        let text = match &self.deflate {
            Some(pool) if compressed => pool.inflate(&payload, self.max)?.into(),
            _ => payload,
        };
        if std::str::from_utf8(&text).is_err() {
            return Err(Violation::Payload("a text message is not UTF-8"));
        }
        Ok(Incoming::Text(text))
    }
}

impl PartialMessage {
    /// Appends a piece of the payload. At most `remaining_max` bytes are still to come, including this piece.
    ///
    /// The buffer grows with the data that has arrived, so a client cannot take memory by announcing a length.
    fn append(&mut self, piece: &[u8], remaining_max: usize) {
        if self.payload.capacity() - self.payload.len() < piece.len() {
            let growth = self.payload.len().max(piece.len()).max(GROWTH_MIN);
            self.payload.reserve_exact(growth.min(remaining_max));
        }
        self.payload.extend_from_slice(piece);
    }
}

fn parse_control(opcode: Opcode, payload: &[u8]) -> Result<Incoming, Violation> {
    match opcode {
        Opcode::Ping => Ok(Incoming::Ping(Bytes::copy_from_slice(payload))),
        Opcode::Pong => Ok(Incoming::Pong),
        _ => parse_close(payload),
    }
}

/// Reads the payload of a Close frame.
fn parse_close(payload: &[u8]) -> Result<Incoming, Violation> {
    debug_assert!(payload.len() <= CONTROL_MAX, "the header was checked");
    let Some((code, reason)) = payload.split_first_chunk() else {
        return if payload.is_empty() {
            Ok(Incoming::Close(None))
        } else {
            Err(Violation::Protocol("the close code is truncated"))
        };
    };

    let code = u16::from_be_bytes(*code);

    // The other codes are reserved, or must never be sent in a frame (RFC 6455, 7.4).
    if !matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999) {
        return Err(Violation::Protocol("the close code is not allowed"));
    }
    if std::str::from_utf8(reason).is_err() {
        return Err(Violation::Payload("a close reason is not UTF-8"));
    }
    Ok(Incoming::Close(Some(code)))
}

#[cfg(test)]
mod tests;
