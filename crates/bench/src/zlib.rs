//! The client's side of permessage-deflate (RFC 7692).

use anyhow::ensure;
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};

/// The end of each flush, which messages leave out.
const TAIL: [u8; 4] = [0, 0, 0xFF, 0xFF];

/// Compresses the client's messages and decompresses the relay's. It keeps the context of the relay's messages but not
/// that of the client's, which is valid for any answer to the client's offer.
pub(crate) struct Zlib {
    deflater: Compress,
    inflater: Decompress,
}

impl Zlib {
    pub(crate) fn new() -> Self {
        Self {
            // The lowest level that writes the same kind of blocks as a browser.
            deflater: Compress::new(Compression::new(2), false),
            inflater: Decompress::new(false),
        }
    }

    pub(crate) fn deflate(&mut self, message: &[u8]) -> Vec<u8> {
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

    pub(crate) fn inflate(
        &mut self,
        deflated: &[u8],
        message: &mut Vec<u8>,
        max: usize,
    ) -> anyhow::Result<()> {
        message.clear();
        for mut rest in [deflated, &TAIL] {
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
