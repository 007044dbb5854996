//! Reads the input on a thread of its own, and passes blocks of entries to the checking threads.

use std::{
    io, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use indicatif::ProgressBar;
use tokio::sync::{mpsc, oneshot};

use super::{
    check::{self, Block, Checked, Checkers},
    source::{Sink, Source},
};

/// An item from the reading thread, in the order of the input.
pub(super) enum Item {
    /// A block that is being checked.
    Block(oneshot::Receiver<Checked>),
    /// The input could not be read to its end.
    Failed(anyhow::Error),
}

/// The reading thread.
pub(super) struct Reading(Arc<AtomicBool>);

impl Reading {
    /// Ends the thread at its next block. A thread that waits for a pipe ends with the process.
    pub(super) fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The largest number of lines in a block.
const BLOCK_LINES: usize = 500;
/// The size in bytes at which a block is full.
const BLOCK_BYTES: usize = 1 << 19;
/// The blocks that are checked while a batch is written. They are more than the next batch needs.
const BLOCKS_AHEAD: usize = 16;

/// Starts reading the files, one after the other.
pub(super) fn start(
    sources: Vec<Source>,
    checkers: Checkers,
    bar: ProgressBar,
) -> io::Result<(mpsc::Receiver<Item>, Reading)> {
    let (sender, receiver) = mpsc::channel(BLOCKS_AHEAD + check::threads());
    let stopped = Arc::new(AtomicBool::new(false));
    let reading = Reading(Arc::clone(&stopped));
    thread::Builder::new().name("read".into()).spawn(move || {
        let mut blocks = Blocks {
            checkers,
            items: sender,
            stopped,
            block: empty("".into()),
        };
        let read = sources
            .iter()
            .try_for_each(|source| source.read(&bar, &mut blocks));
        // A failure to hand over says that the import was stopped, and then nobody waits for the error.
        if let (Ok(()), Err(error)) = (blocks.flush(), read) {
            let _ = blocks.items.blocking_send(Item::Failed(error));
        }
    })?;
    Ok((receiver, reading))
}

/// Gathers entries into blocks.
struct Blocks {
    checkers: Checkers,
    items: mpsc::Sender<Item>,
    stopped: Arc<AtomicBool>,
    block: Block,
}

fn empty(source: Arc<str>) -> Block {
    Block {
        source,
        text: Vec::new(),
        lines: Vec::new(),
    }
}

impl Sink for Blocks {
    fn begin(&mut self, source: &str) -> io::Result<()> {
        self.flush()?;
        self.block.source = source.into();
        Ok(())
    }

    fn add(&mut self, line: u64, entry: Result<&[u8], String>) -> io::Result<()> {
        let Block { text, lines, .. } = &mut self.block;
        let end = entry.map(|entry| {
            text.extend_from_slice(entry);
            text.len()
        });
        lines.push((line, end));
        if lines.len() >= BLOCK_LINES || text.len() >= BLOCK_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Sends the block to the checking threads and to the import.
    fn flush(&mut self) -> io::Result<()> {
        let next = empty(Arc::clone(&self.block.source));
        let (block, (answer, checked)) = (mem::replace(&mut self.block, next), oneshot::channel());
        let goes_on = !self.stopped.load(Ordering::Relaxed)
            && (block.lines.is_empty()
                || self.checkers.send((block, answer)).is_ok()
                    && self.items.blocking_send(Item::Block(checked)).is_ok());
        goes_on
            .then_some(())
            .ok_or_else(|| io::Error::other("the import was stopped"))
    }
}
