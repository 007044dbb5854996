//! WebSocket over TCP: the I/O around the frame and message code.
//!
//! [`split`] turns an upgraded socket into a source of messages and a sink for frames. Each direction charges its
//! buffers to the connection's account. It also counts its work, in bytes, against a [`YieldBudget`].

mod deflate;
mod deflaters;
mod frame;
pub(crate) mod handshake;
mod inflaters;
mod message;
mod shared_bodies;
mod stall_timer;
mod violation;

use std::{io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use esker_live::{Account, Charge, Frame};
use tokio::time::{Instant, timeout_at};

use self::{
    deflate::Sent,
    frame::{CONTROL_MAX, HEADER_MAX, Opcode, PayloadEncoding, write_header},
    message::Decoder,
    stall_timer::StallTimer,
    violation::Violation,
};
pub(crate) use self::{
    deflate::{ClientCompressor, DeflatePool},
    stall_timer::UNSENT_MAX,
};
use super::{Incoming, Sink, Source, SourceError};
use crate::net::{
    socket::{self, READ_CHUNK, Reader, Socket, Writer},
    yield_budget::YieldBudget,
};

/// The fixed cost of a message or a write, so that one yield budget covers at most 32 of them.
const STEP_WORK: usize = 2 << 10;

/// Copying this many bytes to a socket costs as much as parsing or deflating one.
const COPY_DISCOUNT: usize = 8;

/// The bytes that are gathered for one write. A larger frame is written alone.
const WRITE_CHUNK: usize = 64 << 10;

impl From<Violation> for SourceError {
    fn from(violation: Violation) -> Self {
        // The close codes are those of RFC 6455, 7.4.1.
        let (code, reason) = match violation {
            Violation::Protocol(reason) => (1002, reason),
            Violation::Payload(reason) => (1007, reason),
            Violation::TooBig => (1009, "the message is too big"),
        };
        Self::Violation { code, reason }
    }
}

/// The settings of one WebSocket.
pub(crate) struct WebSocketOptions {
    /// The longest message in bytes, on the wire and inflated.
    pub(crate) message_max: usize,
    /// Set if the client offered permessage-deflate.
    pub(crate) deflate: Option<ClientCompressor>,
    /// The time in which a peer must read 32 KiB while data waits for it.
    pub(crate) stall_timeout: Duration,
    /// The time in which a peer must complete a message that it has begun.
    pub(crate) message_timeout: Duration,
    /// The account for the memory of both directions.
    pub(crate) account: Arc<Account>,
}

/// Splits an upgraded connection into its two directions.
pub(crate) fn split(
    stream: Socket,
    read_with_upgrade: Bytes,
    options: WebSocketOptions,
) -> (WebSocketSource, WebSocketSink) {
    let (read, write) = socket::split(stream);
    let source = WebSocketSource {
        stream: read,
        input: BytesMut::from(read_with_upgrade),
        decoder: Decoder::new(
            options.message_max,
            options.deflate.as_ref().map(ClientCompressor::pool).cloned(),
        ),
        message_timeout: options.message_timeout,
        incomplete_since: None,
        memory: Charge::new(&options.account),
        budget: YieldBudget::default(),
    };

    let sink = WebSocketSink {
        stream: write,
        out: Vec::new(),
        flushed: 0,
        memory: Charge::new(&options.account),
        deflate: options.deflate,
        stall_timeout: options.stall_timeout,
        budget: YieldBudget::default(),
    };
    (source, sink)
}

/// The reading direction.
pub(crate) struct WebSocketSource {
    stream: Reader,
    /// The bytes that were read and not decoded yet.
    input: BytesMut,
    decoder: Decoder,
    message_timeout: Duration,
    /// The time at which the relay began to wait for the rest of a message.
    incomplete_since: Option<Instant>,
    /// The memory of the message that is incomplete, or that was returned last.
    memory: Charge,
    budget: YieldBudget,
}

impl Source for WebSocketSource {
    async fn next(&mut self) -> Result<Incoming, SourceError> {
        loop {
            self.budget.yield_if_spent().await;
            if !self.input.is_empty()
                && let Some(incoming) = self.decoder.decode(&mut self.input)?
            {
                self.charge_message(&incoming);
                return Ok(incoming);
            }

            // The buffer shrinks to the bytes that are left, so that an idle connection has none.
            self.input = BytesMut::from(&self.input[..]);
            self.memory.set(self.decoder.memory());
            self.read().await?;
        }
    }

    async fn discard_rest(&mut self) {
        self.input = BytesMut::new();
        self.decoder = Decoder::new(0, None);
        self.memory.set(0);
        while let Ok(read @ 1..) = self.stream.read(&mut self.input).await {
            self.input.clear();
            self.budget.spend(read);
            self.budget.yield_if_spent().await;
        }
    }
}

impl WebSocketSource {
    /// Waits for data, and appends it to the input. Only an incomplete message can time out.
    async fn read(&mut self) -> Result<(), SourceError> {
        let is_idle = self.input.is_empty() && self.decoder.is_idle();
        let read = self.stream.read(&mut self.input);
        let result = if is_idle {
            self.incomplete_since = None;
            read.await
        } else {
            let begun = *self.incomplete_since.get_or_insert_with(Instant::now);
            timeout_at(begun + self.message_timeout, read)
                .await
                .map_err(|_| SourceError::Violation {
                    // The close code for a policy violation.
                    code: 1008,
                    reason: "timed out waiting for the rest of a message",
                })?
        };

        let read = result.ok().filter(|read| *read > 0).ok_or(SourceError::Gone)?;
        self.budget.spend(read);
        Ok(())
    }

    /// Charges a complete message to the memory account and the yield budget, and stops its timeout.
    fn charge_message(&mut self, incoming: &Incoming) {
        self.budget.spend(STEP_WORK);
        if let Incoming::Text(text) = incoming {
            self.budget.spend(text.len());
            self.memory.set(text.len().max(READ_CHUNK));
        }
        if self.decoder.is_idle() {
            self.incomplete_since = None;
        }
    }
}

/// The writing direction.
pub(crate) struct WebSocketSink {
    stream: Writer,
    /// The write buffer, with encoded frames.
    out: Vec<u8>,
    /// The bytes of `out` that the socket has taken. A write that was cancelled continues there.
    flushed: usize,
    /// The memory of `out` while it waits for the socket.
    memory: Charge,
    deflate: Option<ClientCompressor>,
    stall_timeout: Duration,
    budget: YieldBudget,
}

impl Sink for WebSocketSink {
    async fn send(&mut self, frames: &mut Vec<Frame>, is_private: bool) -> io::Result<()> {
        let bytes: usize = frames.iter().map(|frame| frame.len() + HEADER_MAX).sum();
        self.out.reserve(bytes.min(WRITE_CHUNK));

        for frame in frames.drain(..) {
            self.budget.yield_if_spent().await;
            // Growing the buffer would copy it.
            if !self.out.is_empty() && self.out.len() + frame.len() + HEADER_MAX > WRITE_CHUNK {
                self.flush().await?;
            }
            self.append_frame(&frame, is_private);
        }
        self.flush().await?;

        // An idle connection has no write buffer.
        self.out = Vec::new();
        Ok(())
    }

    async fn close(&mut self, code: u16, reason: &str) -> io::Result<()> {
        // The close code takes two bytes of the payload.
        let reason = &reason[..reason.floor_char_boundary(CONTROL_MAX - 2)];
        self.append_control(Opcode::Close, &[&code.to_be_bytes(), reason.as_bytes()].concat());
        self.flush().await?;
        self.stream.shutdown().await
    }
}

impl WebSocketSink {
    /// Appends a control frame, which is never compressed, to the write buffer.
    fn append_control(&mut self, opcode: Opcode, payload: &[u8]) {
        write_header(&mut self.out, opcode, PayloadEncoding::Plain, payload.len());
        self.out.extend_from_slice(payload);
    }

    /// Appends a frame to the write buffer. A shared event body is copied only here on its way to a socket.
    ///
    /// `is_private` says that the frame may be secret, so its compressed size must not reveal its content.
    fn append_frame(&mut self, frame: &Frame, is_private: bool) {
        match frame {
            Frame::Ping(payload) => return self.append_control(Opcode::Ping, payload),
            Frame::Pong(payload) => return self.append_control(Opcode::Pong, payload),
            Frame::Event { .. } | Frame::Text(_) => {}
        }

        let out = &mut self.out;
        let len = frame.len();
        let append = |deflated: &[u8]| {
            write_header(out, Opcode::Text, PayloadEncoding::Deflated, deflated.len());
            out.extend_from_slice(deflated);
        };
        let sent = self.deflate.as_mut().map_or(Sent::Nothing, |deflate| {
            deflate.deflate(frame, is_private, append)
        });

        // Only a message that was deflated for this client alone costs its full length. Any other is just copied.
        self.budget.spend(match sent {
            Sent::Own => len,
            Sent::Shared | Sent::Nothing => len / COPY_DISCOUNT,
        });
        if sent == Sent::Nothing {
            self.append_uncompressed(frame);
        }
    }

    fn append_uncompressed(&mut self, frame: &Frame) {
        write_header(&mut self.out, Opcode::Text, PayloadEncoding::Plain, frame.len());
        for part in frame.parts() {
            self.out.extend_from_slice(part);
        }
    }

    /// Writes the whole buffer to the socket. Fails with `TimedOut` if the peer reads too slowly.
    async fn flush(&mut self) -> io::Result<()> {
        self.budget.spend(STEP_WORK);

        let mut timer = StallTimer::new(self.stall_timeout);
        while self.flushed < self.out.len() {
            match self.stream.try_write(&self.out[self.flushed..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.flushed += written;

                    // The kernel buffers little, so bytes that the socket takes count as read by the peer.
                    timer.note_read(written, Instant::now());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.wait_until_writable(&timer).await?;
                }
                Err(error) => return Err(error),
            }
        }

        // TLS may still hold bytes in its own buffer, and waiting for the socket sends them.
        if self.stream.buffer_max() > 0 {
            self.wait_until_writable(&timer).await?;
        }

        self.out.clear();
        self.flushed = 0;
        self.memory.set(0);
        Ok(())
    }

    /// Waits until the socket takes more data, or the peer has been too slow.
    async fn wait_until_writable(&mut self, timer: &StallTimer) -> io::Result<()> {
        self.memory.set(self.out.capacity() + self.stream.buffer_max());
        let waited = timeout_at(timer.deadline(), self.stream.writable()).await;
        waited.map_err(|_| io::ErrorKind::TimedOut)?
    }
}

#[cfg(test)]
mod tests;
