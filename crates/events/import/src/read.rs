//! Reads the input on a thread of its own, and passes blocks of entries to the checking threads.
//!
//! The checking threads parse and verify blocks in any order. The receiver for each block's result goes into the
//! import's queue, which keeps the input order.

use std::{io, mem, sync::Arc, thread};

use indicatif::ProgressBar;
use tokio::sync::{mpsc, oneshot};

use crate::{
    ImportError,
    check::{self, Block, BlockEntry, CheckQueue, CheckedBlock},
    source::{EntrySink, ImportSource},
};

/// A block that is being checked, or the reason why the input ends early.
pub(super) type PendingBlock = Result<oneshot::Receiver<CheckedBlock>, ImportError>;

/// The largest number of lines in a block.
const BLOCK_LINES: usize = 500;
/// The size in bytes at which a block is full.
const BLOCK_BYTES: usize = 1 << 19;
/// The number of blocks that are checked ahead while the import writes a batch of events to the store. This is more
/// than the next batch needs.
const BLOCKS_AHEAD: usize = 16;

/// Starts reading the files, one after the other. Closing the receiver ends the thread at its next block.
pub(super) fn start(
    sources: Vec<ImportSource>,
    checkers: CheckQueue,
    bar: ProgressBar,
) -> io::Result<mpsc::Receiver<PendingBlock>> {
    let (sender, receiver) = mpsc::channel(BLOCKS_AHEAD + check::threads());
    thread::Builder::new().name("read".into()).spawn(move || {
        let mut blocks = BlockBuilder {
            checkers,
            items: sender,
            block: Block::default(),
        };

        let read = sources
            .iter()
            .try_for_each(|source| source.read(&bar, &mut blocks));
        // `flush` fails only if the import was stopped, and then nobody waits for the error.
        if let (Ok(()), Err(error)) = (blocks.flush(), read) {
            let _ = blocks.items.blocking_send(Err(error));
        }
    })?;
    Ok(receiver)
}

/// Gathers entries into blocks.
struct BlockBuilder {
    checkers: CheckQueue,
    /// The import's queue, which keeps the blocks in input order.
    items: mpsc::Sender<PendingBlock>,
    block: Block,
}

impl EntrySink for BlockBuilder {
    fn begin(&mut self, source: &str) -> io::Result<()> {
        self.flush()?;
        self.block.source = source.into();
        Ok(())
    }

    fn add(&mut self, line: u64, entry: Result<&[u8], String>) -> io::Result<()> {
        let Block { text, entries, .. } = &mut self.block;
        let end = entry.map(|entry| {
            text.extend_from_slice(entry);
            text.len()
        });
        entries.push(BlockEntry { line, end });

        if entries.len() >= BLOCK_LINES || text.len() >= BLOCK_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Sends the block to the checking threads and to the import.
    fn flush(&mut self) -> io::Result<()> {
        let block = mem::take(&mut self.block);
        self.block.source = Arc::clone(&block.source);

        let (verdicts_sender, checked) = oneshot::channel();
        // An empty block is not sent. A closed queue or a failed send means that the import was stopped.
        let is_running = !self.items.is_closed()
            && (block.entries.is_empty()
                || self.checkers.send((block, verdicts_sender)).is_ok()
                    && self.items.blocking_send(Ok(checked)).is_ok());
        is_running
            .then_some(())
            .ok_or_else(|| io::Error::other("the import was stopped"))
    }
}
