//! Writes an upload to its [`Sink`]. On the way, it computes the hash and keeps the first bytes.

use std::io;

use bytes::BytesMut;
use esker_nostr::hex;
use sha2::{Digest as _, Sha256};
use tokio::{sync::Semaphore, task::spawn_blocking};

use super::{
    storage::{CHUNK, Sink},
    types::HEAD,
};

/// The uploads of a process hash one at a time, so that they leave the other cores to its clients.
static HASHING: Semaphore = Semaphore::const_new(1);

/// A buffered writer that hashes what it writes.
pub(super) struct SpoolWriter {
    sink: Sink,
    hasher: Sha256,
    /// The first `HEAD` bytes, which tell the file's type.
    head: Vec<u8>,
    /// At most one `CHUNK` of bytes that are neither written nor hashed yet.
    buffer: BytesMut,
}

/// A complete file that is not stored yet.
pub(super) struct SpooledFile {
    pub(super) sink: Sink,
    /// Its SHA-256, in hexadecimal.
    pub(super) hash: String,
    /// Its first bytes, which tell its type.
    pub(super) head: Vec<u8>,
}

impl SpoolWriter {
    pub(super) fn new(sink: Sink) -> Self {
        Self {
            sink,
            hasher: Sha256::new(),
            head: Vec::new(),
            buffer: BytesMut::new(),
        }
    }

    /// The bytes written so far.
    pub(super) fn size(&self) -> u64 {
        self.sink.size() + self.buffer.len() as u64
    }

    pub(super) fn head(&self) -> &[u8] {
        &self.head
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let missing = HEAD - self.head.len();
        self.head.extend_from_slice(&bytes[..bytes.len().min(missing)]);
        for part in bytes.chunks(CHUNK) {
            if self.buffer.len() + part.len() > CHUNK {
                self.flush().await?;
                self.buffer.reserve(CHUNK);
            }
            self.buffer.extend_from_slice(part);
        }
        Ok(())
    }

    pub(super) async fn finish(mut self) -> io::Result<SpooledFile> {
        self.flush().await?;
        Ok(SpooledFile {
            sink: self.sink,
            hash: hex::encode(&self.hasher.finalize()),
            head: self.head,
        })
    }

    /// Writes the buffer to the sink, and then hashes it on a blocking thread.
    async fn flush(&mut self) -> io::Result<()> {
        let chunk = self.buffer.split().freeze();
        self.sink.write(chunk.clone()).await?;

        let hasher = self.hasher.clone();
        let _permit = HASHING.acquire().await;
        self.hasher = spawn_blocking(move || hasher.chain_update(chunk)).await?;
        Ok(())
    }
}
