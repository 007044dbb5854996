//! Inflates the messages of clients. Each message stands alone, so all connections share a few inflaters.

use flate2::{Decompress, FlushDecompress, Status};
use parking_lot::Mutex;

use super::{
    Violation,
    deflate::{IDLE_MAX, TAIL},
};

#[derive(Default)]
pub(super) struct Inflaters {
    pub(super) idle: Mutex<Vec<Decompress>>,
}

impl Inflaters {
    /// Inflates a message of at most `max` bytes. Memory grows with the inflated bytes, up to `max` and one byte,
    /// so a deflate bomb ends there.
    pub(super) fn inflate(&self, message: &[u8], max: usize) -> Result<Vec<u8>, Violation> {
        let pooled = self.idle.lock().pop();

        // `false` selects raw deflate data, without a zlib header.
        let mut inflater = pooled.unwrap_or_else(|| Decompress::new(false));
        let mut out = Vec::new();
        for part in [message, &TAIL] {
            inflate_part(&mut inflater, part, &mut out, max)?;
        }

        // After an error, the inflater's state is undefined, so it is dropped above instead of being reused.
        inflater.reset(false);
        self.put_back(inflater);
        Ok(out)
    }

    fn put_back(&self, inflater: Decompress) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push(inflater);
        }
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
