//! The WebSocket decoder keeps its size limit, and its result does not depend on how the bytes are split. What is deflated inflates again.
#![no_main]
#![expect(dead_code, reason = "the included files also write frames")]

#[path = "../../crates/relay/src/net/transport/websocket/deflate.rs"]
mod deflate;
#[path = "../../crates/relay/src/net/transport/websocket/deflaters.rs"]
mod deflaters;
#[path = "../../crates/relay/src/net/transport/websocket/frame.rs"]
mod frame;
#[path = "../../crates/relay/src/net/transport/websocket/inflaters.rs"]
mod inflaters;
#[path = "../../crates/relay/src/net/transport/websocket/message.rs"]
mod message;
#[path = "../../crates/relay/src/net/transport/websocket/shared_bodies.rs"]
mod shared_bodies;
#[path = "../../crates/relay/src/net/transport/incoming.rs"]
pub(crate) mod transport;
#[path = "../../crates/relay/src/net/transport/websocket/violation.rs"]
mod violation;

/// The path under which the included files know each other.
mod net {
    pub(crate) use crate::transport;
}

use std::sync::{Arc, LazyLock};

use bytes::BytesMut;

use crate::{deflate::DeflatePool, message::Decoder, transport::Incoming, violation::Violation};

const MAX: usize = 1000;

/// Shared by all inputs, as by all connections: no input may affect a later one.
static POOL: LazyLock<Arc<DeflatePool>> = LazyLock::new(Arc::default);

fn decode(bytes: &[u8], step: usize, deflates: bool) -> (Vec<Incoming>, Option<Violation>) {
    let mut decoder = Decoder::new(MAX, deflates.then(|| Arc::clone(&POOL)));
    let (mut input, mut found) = (BytesMut::new(), Vec::new());
    for piece in bytes.chunks(step) {
        input.extend_from_slice(piece);
        loop {
            match decoder.decode(&mut input) {
                Ok(Some(incoming)) => found.push(incoming),
                Ok(None) => break,
                Err(violation) => return (found, Some(violation)),
            }
        }
        assert!(decoder.memory() <= MAX && input.len() < frame::CONTROL_MAX);
    }
    (found, None)
}

libfuzzer_sys::fuzz_target!(|input: (u8, bool, &[u8])| {
    let (step, deflates, bytes) = input;
    let back = POOL.deflate(bytes, |deflated| POOL.inflate(deflated, bytes.len()));
    assert_eq!(back.as_deref(), Ok(bytes));
    let whole = decode(bytes, usize::MAX, deflates);
    assert_eq!(decode(bytes, usize::from(step) + 1, deflates), whole);
    for incoming in whole.0 {
        if let Incoming::Text(text) = incoming {
            assert!(text.len() <= MAX && str::from_utf8(&text).is_ok());
        }
    }
});
