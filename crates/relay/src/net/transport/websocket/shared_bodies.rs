//! Lets all receivers of a live event share its deflated JSON.
//!
//! An event's message has three parts: the *head*, such as `["EVENT","sub",`, the *body*, which is the event's JSON,
//! and the closing bracket. The head depends on the subscription, so the text around the body goes into stored
//! (uncompressed) blocks.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

/// The most bytes of live events whose deflated form is cached. The newest event is cached whatever its size.
pub(super) const SHARED_BYTES: usize = 8 << 20;

/// The longest block that is not compressed.
pub(super) const STORED_MAX: usize = 65_535;

/// The deflated body of an event. The first connection that needs it fills it in. It keeps the
/// empty block at its end, so that it ends at a whole byte and another block can follow.
pub(super) type DeflatedBody = Arc<OnceLock<Box<[u8]>>>;

/// Identifies an event's body by its place in memory.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct BodyKey {
    address: usize,
    len: usize,
}

/// A cache of the latest live events, each with its deflated body.
#[derive(Default)]
pub(super) struct SharedBodies {
    /// Each entry keeps its body alive, so that the address cannot be reused.
    pub(super) bodies: HashMap<BodyKey, (Bytes, DeflatedBody)>,
    /// The keys of `bodies`, oldest first.
    order: VecDeque<BodyKey>,
    /// The total size of the cached bodies, before deflating.
    bytes: usize,
}

impl SharedBodies {
    /// Returns the entry for a body. If there is none, adds an empty one, and evicts the oldest.
    pub(super) fn entry(&mut self, body: &Bytes) -> DeflatedBody {
        let Self { bodies, order, bytes } = self;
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
}

/// Builds one receiver's message around a deflated body. `head` may have at most [`STORED_MAX`] bytes.
pub(super) fn message(head: &[u8], deflated_body: &[u8], closing: &[u8]) -> Vec<u8> {
    // The 16 extra bytes leave room for the headers of the stored blocks.
    let mut out = Vec::with_capacity(head.len() + deflated_body.len() + closing.len() + 16);
    write_stored_block(&mut out, head);
    out.extend_from_slice(deflated_body);
    write_stored_block(&mut out, closing);
    // A message ends with an empty stored block, without its last four bytes.
    out.push(0);
    out
}

/// Appends a block that is not compressed. It must begin at a whole byte.
fn write_stored_block(out: &mut Vec<u8>, bytes: &[u8]) {
    // The layout is a zero byte (not final, not compressed), the length, its complement, and the data (RFC 1951).
    let length = u16::try_from(bytes.len()).expect("the text beside an event's body is short");
    out.push(0);
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&(!length).to_le_bytes());
    out.extend_from_slice(bytes);
}
