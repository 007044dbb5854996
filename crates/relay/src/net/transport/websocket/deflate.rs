//! permessage-deflate (RFC 7692) without context takeover.
//!
//! Each message borrows a state from a pool. So an idle connection has no deflate state, and memory grows only with
//! the messages that are handled at the same time.
//!
//! The body of a live event is deflated once for all its receivers. What stands before and after it differs, and goes into blocks that
//! are not compressed.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use parking_lot::{Mutex, MutexGuard};

use super::Violation;

/// The number of idle states that are kept for each direction, about as many as messages are handled at once.
const KEPT: usize = 16;

/// The empty stored block at the end of each flush. RFC 7692 leaves it out of the message.
const TAIL: [u8; 4] = [0x00, 0x00, 0xFF, 0xFF];

/// The most bytes of live events that are kept together with their deflated form. The last one may have more.
const SHARED_BYTES: usize = 8 << 20;

/// Deflate states that the connections of a relay share.
#[derive(Default)]
pub(crate) struct DeflatePool {
    deflaters: Mutex<Vec<Deflater>>,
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

/// A compressor and the buffer that it fills.
struct Deflater {
    state: Compress,
    out: Vec<u8>,
}

impl DeflatePool {
    /// Deflates a message in parts and passes the result to `take`.
    pub(super) fn deflate<R>(&self, parts: &[&[u8]], take: impl FnOnce(&[u8]) -> R) -> R {
        let pooled = lock(&self.deflaters).pop();
        let mut deflater = pooled.unwrap_or_else(|| Deflater {
            state: Compress::new(Compression::fast(), false),
            out: Vec::new(),
        });
        for part in parts {
            deflater.feed(part);
        }
        deflater.flush();
        let result = take(&deflater.out);
        deflater.state.reset();
        deflater.out.clear();
        deflater.out.shrink_to(1 << 16);
        put_back(&self.deflaters, deflater);
        result
    }

    /// Deflates the message of a live event, whose body other connections get too. `None` if the beginning is too long.
    pub(super) fn deflate_shared(&self, head: &[u8], body: &Bytes, tail: &[u8]) -> Option<Vec<u8>> {
        if head.len() > STORED_MAX {
            return None;
        }
        let shared = self.shared(body);
        // Others that need it wait for the first one.
        let body = shared.get_or_init(|| self.deflate(&[body], |deflated| [deflated, &TAIL].concat().into()));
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
        let Shared { bodies, order, bytes } = &mut *lock(&self.shared);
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
        let pooled = lock(&self.inflaters).pop();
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

impl Deflater {
    fn feed(&mut self, mut input: &[u8]) {
        while !input.is_empty() {
            self.out.reserve(input.len() / 2 + 64);
            input = &input[self.step(input, FlushCompress::None)..];
        }
    }

    fn flush(&mut self) {
        loop {
            self.out.reserve(64);
            self.step(&[], FlushCompress::Sync);
            // The flush is complete when it leaves room.
            if self.out.len() < self.out.capacity() {
                break;
            }
        }
        debug_assert!(self.out.ends_with(&TAIL));
        self.out.truncate(self.out.len() - TAIL.len());
    }

    /// Calls the compressor once, and returns the number of input bytes that it took.
    fn step(&mut self, input: &[u8], flush: FlushCompress) -> usize {
        let before = self.state.total_in();
        self.state
            .compress_vec(input, &mut self.out, flush)
            .expect("a compressor that is given room and not finished cannot fail");
        usize::try_from(self.state.total_in() - before).expect("no more was taken than the slice holds")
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
    let mut pool = lock(pool);
    if pool.len() < KEPT {
        pool.push(state);
    }
}

/// Locks a pool. Poison is harmless: no state is in the pool while it is used.
fn lock<T>(pool: &Mutex<T>) -> MutexGuard<'_, T> {
    pool.lock()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::{DeflatePool, KEPT, SHARED_BYTES, lock};
    use crate::net::transport::websocket::Violation;

    fn deflate(pool: &DeflatePool, parts: &[&[u8]]) -> Vec<u8> {
        pool.deflate(parts, <[u8]>::to_vec)
    }

    #[test]
    fn relay_12_a_message_in_parts_comes_back_whole() {
        let pool = DeflatePool::default();
        let body: Vec<u8> = (0_u32..40_000)
            .flat_map(|n| (n.wrapping_mul(2_654_435_761)).to_le_bytes())
            .collect();
        for parts in [&[&b""[..]][..], &[b"a"], &[b"[\"EVENT\",\"s\",", &body, b"]"]] {
            let wire = deflate(&pool, parts);
            assert_eq!(pool.inflate(&wire, 1 << 20).unwrap(), parts.concat());
        }
    }

    #[test]
    fn relay_12_the_body_of_a_live_event_is_deflated_once() {
        let pool = DeflatePool::default();
        let event = "{\"content\":\"the same words, the same words\"}".repeat(100);
        let body = Bytes::from(event.clone());
        for subscription in ["a", "another one"] {
            let head = format!("[\"EVENT\",\"{subscription}\",");
            let wire = pool.deflate_shared(head.as_bytes(), &body.clone(), b"]").unwrap();
            assert!(wire.len() < 200, "{}", wire.len());
            assert_eq!(
                pool.inflate(&wire, 1 << 20).unwrap(),
                format!("{head}{event}]").into_bytes()
            );
        }
        assert!(Arc::ptr_eq(&pool.shared(&body), &pool.shared(&body)));
        assert_eq!(lock(&pool.shared).bodies.len(), 1);
        for _ in 0..200 {
            pool.shared(&Bytes::from(vec![b'x'; 100_000]));
        }
        assert_eq!(lock(&pool.shared).bodies.len(), SHARED_BYTES / 100_000);
    }

    #[test]
    fn relay_12_nothing_carries_over_between_messages() {
        let pool = DeflatePool::default();
        let first = deflate(&pool, &[b"the same words, the same words"]);
        assert_eq!(deflate(&pool, &[b"the same words, the same words"]), first);
        assert_eq!(lock(&pool.deflaters).len(), 1);
    }

    #[test]
    fn relay_12_a_bomb_ends_at_the_limit() {
        let pool = DeflatePool::default();
        let bomb = deflate(&pool, &[&vec![b'a'; 50_000_000]]);
        assert!(bomb.len() < 1_000_000);
        assert!(matches!(pool.inflate(&bomb, 1 << 16), Err(Violation::TooBig)));
        // Exactly the limit is allowed.
        let fits = deflate(&pool, &[&vec![b'a'; 1 << 16]]);
        assert_eq!(pool.inflate(&fits, 1 << 16).unwrap().len(), 1 << 16);
        assert!(matches!(
            pool.inflate(&fits, (1 << 16) - 1),
            Err(Violation::TooBig)
        ));
    }

    #[test]
    fn relay_12_memory_stays_at_the_limit_while_a_message_is_inflated() {
        let pool = DeflatePool::default();
        let wire = deflate(&pool, &[&vec![b'a'; 100_000]]);
        assert!(pool.inflate(&wire, 1 << 20).unwrap().capacity() <= 1 << 18);
        assert!(pool.inflate(&wire, 100_000).unwrap().capacity() <= 100_001);
    }

    #[test]
    fn relay_12_garbage_is_refused_and_its_state_not_kept() {
        let pool = DeflatePool::default();
        for garbage in [
            &b"\xFF\xFF\xFF\xFF"[..],
            b"\x07",
            b"hello, this is no deflate stream at all",
        ] {
            assert!(pool.inflate(garbage, 1 << 16).is_err(), "{garbage:x?}");
        }
        assert_eq!(lock(&pool.inflaters).len(), 0);
    }

    #[test]
    fn relay_12_a_final_block_may_end_a_message() {
        let pool = DeflatePool::default();
        // RFC 7692 section 7.2.3.4: "Hello" in a block with BFINAL set, then an empty block.
        let wire = [0xf3, 0x48, 0xcd, 0xc9, 0xc9, 0x07, 0x00, 0x00];
        assert_eq!(pool.inflate(&wire, 100).unwrap(), b"Hello");
    }

    #[test]
    fn relay_12_the_pool_keeps_a_bounded_number_of_states() {
        let pool = DeflatePool::default();
        std::thread::scope(|scope| {
            for _ in 0..KEPT * 2 {
                scope.spawn(|| deflate(&pool, &[b"x"]));
            }
        });
        assert!(lock(&pool.deflaters).len() <= KEPT);
    }
}
