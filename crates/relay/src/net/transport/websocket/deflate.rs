//! permessage-deflate (RFC 7692).
//!
//! A connection borrows a context from a pool for each message, and gets the same one again unless others have needed it since. So the
//! answers of a burst repeat each other, and an idle connection keeps nothing. Clients keep no context for what they send.
//!
//! The body of a live event is deflated once for all its receivers. What stands before and after it differs, and goes into blocks that
//! are not compressed.

use std::{
    collections::{HashMap, VecDeque},
    num::NonZeroU64,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use esker_deflate::{Context, Manner, WINDOW_MAX};
use esker_live::Frame;
use flate2::{Decompress, FlushDecompress, Status};
use parking_lot::Mutex;

use super::Violation;

/// The number of idle states that are kept for each direction. So many connections can be in a burst at once.
const KEPT: usize = 32;

/// The empty stored block at the end of each flush. RFC 7692 leaves it out of the message.
const TAIL: [u8; 4] = [0x00, 0x00, 0xFF, 0xFF];

/// The most bytes of live events that are kept together with their deflated form. The last one may have more.
const SHARED_BYTES: usize = 8 << 20;

/// The compression parameters negotiated in the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Agreement {
    /// The binary logarithm of the longest distance that it can look back, from 8 to 15.
    pub(crate) window_bits: u8,
    /// False if each message must stand alone.
    pub(crate) keeps_context: bool,
}

/// Deflate states that the connections of a relay share.
#[derive(Default)]
pub(crate) struct DeflatePool {
    /// The smallest message that is deflated, in bytes.
    from: usize,
    is_thorough: bool,
    deflaters: Mutex<Deflaters>,
    inflaters: Mutex<Vec<Decompress>>,
    shared: Mutex<Shared>,
}

/// The deflated body of an event, once somebody needs it.
type Deflated = Arc<OnceLock<Box<[u8]>>>;

/// The latest live events.
#[derive(Default)]
struct Shared {
    /// By the place of their bytes in memory, which stays theirs while they are kept here.
    bodies: HashMap<(usize, usize), (Bytes, Deflated)>,
    /// The same places, the oldest first.
    order: VecDeque<(usize, usize)>,
    bytes: usize,
}

/// The longest block that is not compressed.
const STORED_MAX: usize = 65_535;

/// Appends a block that is not compressed. It must begin at a whole byte.
fn store(out: &mut Vec<u8>, bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).expect("the text beside an event's body is short");
    out.push(0);
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&(!length).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// The idle deflaters, the one that is to be reused first in front.
#[derive(Default)]
struct Deflaters {
    idle: VecDeque<Deflater>,
    tickets: u64,
}

/// A context and the buffer that it fills.
struct Deflater {
    /// The number for which a connection gets it back as it has left it.
    ticket: Option<NonZeroU64>,
    context: Context,
    out: Vec<u8>,
}

/// The deflated messages to one client.
pub(crate) struct Deflating {
    pool: Arc<DeflatePool>,
    agreement: Agreement,
    /// Set while the client's window ends with what a context has.
    ticket: Option<NonZeroU64>,
}

impl Deflating {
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

    /// Passes a text frame to `send` if deflating makes it smaller. `is_private` says that the client may get what others must not read.
    pub(super) fn deflate(&mut self, frame: &Frame, is_private: bool, send: impl FnOnce(&[u8])) -> Sent {
        let (len, window) = (frame.len(), 1 << self.agreement.window_bits);
        if len < self.pool.from {
            return Sent::Nothing;
        }
        let ticket = self.ticket.take();
        if let Frame::Event {
            head,
            body,
            live: true,
        } = frame
            && body.len().min(WINDOW_MAX) <= window
            && let Some(deflated) = self.pool.deflate_shared(head.as_bytes(), body, frame.parts()[2])
            && deflated.len() < len
        {
            send(&deflated);
            return Sent::Shared;
        }
        let deflater = self.pool.deflate_after(ticket, frame.parts(), window, is_private);
        let is_smaller = deflater.out.len() < len;
        if is_smaller {
            send(&deflater.out);
        }
        self.ticket = self
            .pool
            .give_back(deflater, is_smaller && self.agreement.keeps_context);
        if is_smaller { Sent::Own } else { Sent::Nothing }
    }
}

/// What [`Deflating::deflate`] has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    Nothing,
    /// A message whose body was deflated for all receivers.
    Shared,
    Own,
}

impl DeflatePool {
    /// Messages from `from` bytes are deflated. A thorough pool takes more time for fewer bytes.
    pub(crate) fn new(from: usize, is_thorough: bool) -> Self {
        Self {
            from,
            is_thorough,
            ..Self::default()
        }
    }

    /// Deflates a message in the context of a ticket, or else in an empty one.
    fn deflate_after(
        &self,
        ticket: Option<NonZeroU64>,
        parts: [&[u8]; 3],
        window: usize,
        is_private: bool,
    ) -> Deflater {
        let pooled = {
            let idle = &mut self.deflaters.lock().idle;
            let own = ticket.and_then(|_| idle.iter().rposition(|deflater| deflater.ticket == ticket));
            let is_spare = idle.len() == KEPT || idle.front().is_some_and(|first| first.ticket.is_none());
            own.or(is_spare.then_some(0)).and_then(|index| idle.remove(index))
        };
        let mut deflater = pooled.unwrap_or_else(|| Deflater {
            ticket: None,
            context: Context::default(),
            out: Vec::new(),
        });
        if ticket.is_none() || deflater.ticket != ticket {
            deflater.context.clear();
        }
        let mut manner = Manner::new(window);
        manner.is_thorough = self.is_thorough;
        manner.is_private = is_private;
        deflater.context.deflate(parts, manner, &mut deflater.out);
        deflater
    }

    /// Returns a ticket if the context is wanted again.
    fn give_back(&self, mut deflater: Deflater, is_wanted: bool) -> Option<NonZeroU64> {
        deflater.out.clear();
        deflater.out.shrink_to(WINDOW_MAX);
        let Deflaters { idle, tickets } = &mut *self.deflaters.lock();
        *tickets += 1;
        let ticket = NonZeroU64::new(*tickets).filter(|_| is_wanted);
        deflater.ticket = ticket;
        if idle.len() == KEPT {
            idle.pop_front();
        }
        if is_wanted {
            idle.push_back(deflater);
        } else {
            idle.push_front(deflater);
        }
        ticket
    }

    /// Deflates a message that stands alone, and passes the result to `take`.
    pub(super) fn deflate<R>(&self, message: &[u8], take: impl FnOnce(&[u8]) -> R) -> R {
        let deflater = self.deflate_after(None, [b"", message, b""], WINDOW_MAX, false);
        let result = take(&deflater.out);
        self.give_back(deflater, false);
        result
    }

    /// Deflates the message of a live event, whose body other connections get too. `None` if the beginning is too long.
    fn deflate_shared(&self, head: &[u8], body: &Bytes, tail: &[u8]) -> Option<Vec<u8>> {
        if head.len() > STORED_MAX {
            return None;
        }
        let shared = self.shared(body);
        // Others that need it wait for the first one.
        let body = shared.get_or_init(|| self.deflate(body, |deflated| [deflated, &TAIL].concat().into()));
        let mut out = Vec::with_capacity(head.len() + body.len() + tail.len() + 16);
        store(&mut out, head);
        out.extend_from_slice(body);
        store(&mut out, tail);
        // The last block is empty. Of it, only the first byte is part of the message.
        out.push(0);
        Some(out)
    }

    /// The place of a deflated body. The same bytes in memory are the same body.
    fn shared(&self, body: &Bytes) -> Deflated {
        let Shared { bodies, order, bytes } = &mut *self.shared.lock();
        let key = (body.as_ptr() as usize, body.len());
        if let Some((_, deflated)) = bodies.get(&key) {
            return Arc::clone(deflated);
        }
        let deflated = Deflated::default();
        bodies.insert(key, (body.clone(), Arc::clone(&deflated)));
        order.push_back(key);
        *bytes += body.len();
        while *bytes > SHARED_BYTES && order.len() > 1 {
            let oldest = order.pop_front().and_then(|oldest| bodies.remove(&oldest));
            *bytes -= oldest.map_or(0, |(body, _)| body.len());
        }
        deflated
    }

    /// Inflates a message of at most `max` bytes. Memory grows with the inflated bytes, up to `max` and one byte,
    /// so a deflate bomb ends there.
    pub(super) fn inflate(&self, message: &[u8], max: usize) -> Result<Vec<u8>, Violation> {
        let pooled = self.inflaters.lock().pop();
        let mut state = pooled.unwrap_or_else(|| Decompress::new(false));
        let mut out = Vec::new();
        for part in [message, &TAIL] {
            inflate_part(&mut state, part, &mut out, max)?;
        }
        // A state that failed was dropped above: its condition is undefined.
        state.reset(false);
        put_back(&self.inflaters, state);
        Ok(out)
    }
}

fn inflate_part(
    state: &mut Decompress,
    mut input: &[u8],
    out: &mut Vec<u8>,
    max: usize,
) -> Result<(), Violation> {
    loop {
        if out.len() > max {
            return Err(Violation::TooBig);
        }
        if out.len() == out.capacity() {
            let growth = out.len().max((input.len() * 4).clamp(256, 1 << 16));
            out.reserve_exact(growth.min(max + 1 - out.len()));
        }
        let (taken, given) = (state.total_in(), out.len());
        let status = state
            .decompress_vec(input, out, FlushDecompress::Sync)
            .map_err(|_| Violation::Payload("the message is not valid deflate data"))?;
        let taken =
            usize::try_from(state.total_in() - taken).expect("no more was taken than the slice holds");
        input = &input[taken..];
        let stuck = taken == 0 && out.len() == given && out.len() < out.capacity();
        match status {
            // A final block ends the stream, but another stream may follow in the same message (RFC 7692).
            Status::StreamEnd => state.reset(false),
            _ if stuck && !input.is_empty() => {
                return Err(Violation::Payload("the message is not valid deflate data"));
            }
            _ => {}
        }
        if input.is_empty() && out.len() < out.capacity() {
            return if out.len() > max {
                Err(Violation::TooBig)
            } else {
                Ok(())
            };
        }
    }
}

fn put_back<T>(pool: &Mutex<Vec<T>>, state: T) {
    let mut pool = pool.lock();
    if pool.len() < KEPT {
        pool.push(state);
    }
}

#[cfg(test)]
mod tests;
