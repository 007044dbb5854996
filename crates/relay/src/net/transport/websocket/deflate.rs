//! permessage-deflate (RFC 7692).
//!
//! The client's *window* is the latest bytes that it has inflated, to which a message may refer back. A *context* is
//! the relay's copy of those bytes. A *ticket* is the number with which a connection finds its context in the pool.
//!
//! A connection borrows a compression context from a pool for each message. It gets the same context again
//! unless another connection has taken it meanwhile. The messages of a burst can therefore refer back to each
//! other, while an idle connection holds no context. Clients keep no context for what they send.
//!
//! An event's message has three parts: the *head*, such as `["EVENT","sub",`, the *body*, which is the event's JSON,
//! and the closing bracket. The body of a live event is deflated once and *shared* by all receivers. The head depends
//! on the subscription, so the text around the body goes into stored (uncompressed) blocks.

use std::{
    collections::{HashMap, VecDeque},
    num::NonZeroU64,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use esker_deflate::{CompressionOptions, Context, WINDOW_MAX};
use esker_live::Frame;
use flate2::{Decompress, FlushDecompress, Status};
use parking_lot::Mutex;

use super::Violation;

/// The most idle deflaters, and the most idle inflaters, that the pool keeps. This many connections can keep
/// their context at once.
const IDLE_MAX: usize = 32;

/// The last four bytes of the empty stored block that ends each message. RFC 7692 leaves them out on the wire.
const TAIL: [u8; 4] = [0x00, 0x00, 0xFF, 0xFF];

/// The most bytes of live events whose deflated form is cached. The newest event is cached whatever its size.
const SHARED_BYTES: usize = 8 << 20;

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
    inflaters: Mutex<Vec<Decompress>>,
    shared: Mutex<SharedBodies>,
}

/// The deflated body of an event. The first connection that needs it fills it in.
type DeflatedBody = Arc<OnceLock<Box<[u8]>>>;

/// Identifies an event's body by its place in memory.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct BodyKey {
    address: usize,
    len: usize,
}

/// A cache of the latest live events, each with its deflated body.
#[derive(Default)]
struct SharedBodies {
    /// Each entry keeps its body alive, so that the address cannot be reused.
    bodies: HashMap<BodyKey, (Bytes, DeflatedBody)>,
    /// The keys of `bodies`, oldest first.
    order: VecDeque<BodyKey>,
    /// The total size of the cached bodies, before deflating.
    bytes: usize,
}

/// The longest block that is not compressed.
const STORED_MAX: usize = 65_535;

/// Appends a block that is not compressed. It must begin at a whole byte.
fn write_stored_block(out: &mut Vec<u8>, bytes: &[u8]) {
    // The layout is a zero byte (not final, not compressed), the length, its complement, and the data (RFC 1951).
    let length = u16::try_from(bytes.len()).expect("the text beside an event's body is short");
    out.push(0);
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&(!length).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// The idle deflaters. Those without a ticket are at the front, followed by the least recently used.
#[derive(Default)]
struct Deflaters {
    idle: VecDeque<Deflater>,
    /// The last ticket that was handed out.
    last_ticket: u64,
}

impl Deflaters {
    /// Takes the deflater with this ticket. Otherwise takes the front one, if it has no owner or the pool is full.
    fn take(&mut self, ticket: Option<NonZeroU64>) -> Option<Deflater> {
        let idle = &mut self.idle;
        let own_index = ticket.and_then(|_| idle.iter().rposition(|deflater| deflater.ticket == ticket));
        let may_take_front =
            idle.len() == IDLE_MAX || idle.front().is_some_and(|first| first.ticket.is_none());
        own_index
            .or(may_take_front.then_some(0))
            .and_then(|index| idle.remove(index))
    }
}

/// A context and the buffer that it fills.
struct Deflater {
    /// Identifies the context to the connection that used it last. `None` if no connection wants it back.
    ticket: Option<NonZeroU64>,
    context: Context,
    out: Vec<u8>,
}

/// Deflates the messages to one client.
pub(crate) struct ClientCompressor {
    pool: Arc<DeflatePool>,
    agreement: Agreement,
    /// The ticket of the context whose history matches the end of the client's window, if there is one.
    ticket: Option<NonZeroU64>,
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

        let parts @ [.., closing_bracket] = frame.parts();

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
        ticket: Option<NonZeroU64>,
        parts: [&[u8]; 3],
        window: usize,
        is_private: bool,
    ) -> Deflater {
        let pooled = self.deflaters.lock().take(ticket);
        let mut deflater = pooled.unwrap_or_else(|| Deflater {
            ticket: None,
            context: Context::default(),
            out: Vec::new(),
        });
        // The history is valid only if this connection has got its own context back.
        if ticket.is_none() || deflater.ticket != ticket {
            deflater.context.clear();
        }

        let mut options = CompressionOptions::new(window);
        options.is_thorough = self.is_thorough;
        options.is_private = is_private;
        deflater.context.deflate(parts, options, &mut deflater.out);
        deflater
    }

    /// Puts a deflater back into the pool. With `keeps_context`, returns the ticket that reclaims its context.
    fn give_back(&self, mut deflater: Deflater, keeps_context: bool) -> Option<NonZeroU64> {
        deflater.out.clear();
        deflater.out.shrink_to(WINDOW_MAX);

        let Deflaters { idle, last_ticket } = &mut *self.deflaters.lock();
        *last_ticket += 1;
        let ticket = NonZeroU64::new(*last_ticket).filter(|_| keeps_context);
        deflater.ticket = ticket;

        if idle.len() == IDLE_MAX {
            idle.pop_front();
        }
        if keeps_context {
            idle.push_back(deflater);
        } else {
            idle.push_front(deflater);
        }
        ticket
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

        // The cached body keeps its `TAIL`, so that it ends at a whole byte and another block can follow.
        let shared = self.shared(body);
        // The first connection deflates the body, and the others wait for it.
        let body = shared.get_or_init(|| self.deflate(body, |deflated| [deflated, &TAIL].concat().into()));

        // The 16 extra bytes leave room for the headers of the stored blocks.
        let mut out = Vec::with_capacity(head.len() + body.len() + closing.len() + 16);
        write_stored_block(&mut out, head);
        out.extend_from_slice(body);
        write_stored_block(&mut out, closing);
        // A message ends with an empty stored block, without its `TAIL`.
        out.push(0);
        Some(out)
    }

    /// Returns the cache entry for a body, and adds an empty one if there is none.
    fn shared(&self, body: &Bytes) -> DeflatedBody {
        let SharedBodies { bodies, order, bytes } = &mut *self.shared.lock();
        let key = BodyKey {
            address: body.as_ptr() as usize,
            len: body.len(),
        };
        if let Some((_, deflated)) = bodies.get(&key) {
            return Arc::clone(deflated);
        }

        let deflated = DeflatedBody::default();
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

        // `false` selects raw deflate data, without a zlib header.
        let mut inflater = pooled.unwrap_or_else(|| Decompress::new(false));
        let mut out = Vec::new();
        for part in [message, &TAIL] {
            inflate_part(&mut inflater, part, &mut out, max)?;
        }

        // After an error, the inflater's state is undefined, so it is dropped above instead of being reused.
        inflater.reset(false);
        put_back(&self.inflaters, inflater);
        Ok(out)
    }
}

/// Inflates all of `input`, and appends the result to `out`. Fails as soon as `out` exceeds `max` bytes.
fn inflate_part(
    inflater: &mut Decompress,
    mut input: &[u8],
    out: &mut Vec<u8>,
    max: usize,
) -> Result<(), Violation> {
    loop {
        if out.len() > max {
            return Err(Violation::TooBig);
        }
        if out.len() == out.capacity() {
            // Start from a guess of four times the input, and then double. One byte beyond `max` is enough to detect an
            // excess.
            let growth = out.len().max((input.len() * 4).clamp(256, 1 << 16));
            out.reserve_exact(growth.min(max + 1 - out.len()));
        }

        let total_in_before = inflater.total_in();
        let len_before = out.len();
        let status = inflater
            .decompress_vec(input, out, FlushDecompress::Sync)
            .map_err(|_| Violation::Payload("the message is not valid deflate data"))?;
        let consumed = usize::try_from(inflater.total_in() - total_in_before)
            .expect("no more was taken than the slice holds");
        input = &input[consumed..];

        let is_stuck = consumed == 0 && out.len() == len_before && out.len() < out.capacity();
        match status {
            // A final block ends the stream, but another stream may follow in the same message (RFC 7692).
            Status::StreamEnd => inflater.reset(false),
            _ if is_stuck && !input.is_empty() => {
                return Err(Violation::Payload("the message is not valid deflate data"));
            }
            _ => {}
        }

        // If `out` is full, the inflater may have more output even though the input is used up.
        if input.is_empty() && out.len() < out.capacity() {
            return if out.len() > max {
                Err(Violation::TooBig)
            } else {
                Ok(())
            };
        }
    }
}

/// Returns a state to its pool, or drops it if the pool is full.
fn put_back<T>(pool: &Mutex<Vec<T>>, state: T) {
    let mut pool = pool.lock();
    if pool.len() < IDLE_MAX {
        pool.push(state);
    }
}

#[cfg(test)]
mod tests;
