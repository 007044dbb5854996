//! The client's side of permessage-deflate (RFC 7692).

use anyhow::ensure;
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};

/// The end of each flush, which messages leave out.
const TAIL: [u8; 4] = [0, 0, 0xFF, 0xFF];

/// Compresses the client's messages and decompresses the relay's.
///
/// A relay's message may refer to its earlier ones, so the inflater keeps its history. The client's messages never do
/// (`FlushCompress::Full`), which is valid whatever parameters the relay has chosen in the handshake.
pub(crate) struct Zlib {
    deflater: Compress,
    inflater: Decompress,
}

impl Zlib {
    pub(crate) fn new() -> Self {
        let zlib_header = false;
        Self {
            // Level 2 is the lowest that writes the same kind of blocks as a browser.
            deflater: Compress::new(Compression::new(2), zlib_header),
            inflater: Decompress::new(zlib_header),
        }
    }

    /// Compresses one message, and removes the `TAIL`.
    pub(crate) fn deflate(&mut self, message: &[u8]) -> Vec<u8> {
        // `compress_vec` does not grow the vector, so reserve enough for data that does not compress.
        let mut deflated = Vec::with_capacity(message.len() * 9 / 8 + 64);
        let done = self
            .deflater
            .compress_vec(message, &mut deflated, FlushCompress::Full);
        assert!(
            done.is_ok() && deflated.ends_with(&TAIL),
            "there is space for any message"
        );
        deflated.truncate(deflated.len() - TAIL.len());
        deflated
    }

    /// Decompresses one message into `message`, replacing its contents. Fails if it exceeds `max` bytes.
    pub(crate) fn inflate(
        &mut self,
        deflated: &[u8],
        message: &mut Vec<u8>,
        max: usize,
    ) -> anyhow::Result<()> {
        message.clear();
        for mut rest in [deflated, &TAIL] {
            // A full buffer means that the inflater may have more output, even if all input is consumed.
            while !rest.is_empty() || message.len() == message.capacity() {
                message.reserve(4096);
                let read_before = self.inflater.total_in();
                let length_before = message.len();
                self.inflater
                    .decompress_vec(rest, message, FlushDecompress::Sync)?;

                let taken = usize::try_from(self.inflater.total_in() - read_before)?;
                ensure!(
                    taken > 0 || rest.is_empty() || message.len() > length_before,
                    "the relay has ended its deflate stream"
                );
                ensure!(message.len() <= max, "the relay sent a message that is too long");
                rest = &rest[taken..];
            }
        }
        Ok(())
    }
}
