//! Internal to Esker. Stores the events of files in any usual form, in constant memory (STORE-K08).
//!
//! One thread unpacks the sources (`source`) and finds their entries (`splitter`). A thread per core verifies them
//! (`check`), and `batch` commits them in the order of the input.
//!
//! A *source* is a file or standard input, and an *entry* is a piece of its text that should be an event. Entries
//! travel between the threads in *blocks*. The import receives a future for each block in input order, and awaits its
//! verdicts.
#![doc(hidden)]

mod batch;
mod check;
mod database;
mod deadline;
mod error;
mod read;
mod source;
mod splitter;

use std::{io, sync::Arc};

use esker_events_api::{EventStore, Outcome};
use esker_nostr::Event;
use futures_util::future::LocalBoxFuture;
use indicatif::ProgressBar;
use serde_json::Value;
use tokio::sync::mpsc::error::TryRecvError;
use tokio_util::sync::CancellationToken;

use crate::{batch::BatchWriter, deadline::BatchDeadline};
pub use crate::{
    check::{LIMITS_MEMBER, Verdict},
    error::{ImportError, SourceError},
    source::ImportSource,
};

/// Receives what happens to each entry. An error ends the import.
pub trait ImportObserver {
    /// An entry was read and verified.
    fn checked(&mut self, source: &Arc<str>, line: u64, verdict: &Verdict) -> io::Result<()>;

    /// Returns the form in which a valid event goes to the store, or `None` to leave it out. `limits` is the member
    /// [`LIMITS_MEMBER`] of its entry.
    fn prepare(
        &mut self,
        source: &Arc<str>,
        line: u64,
        event: Arc<Event>,
        limits: Option<Value>,
    ) -> io::Result<Option<Arc<Event>>>;

    /// The store has decided about a valid event.
    fn inserted(&mut self, source: &str, line: u64, outcome: &Outcome) -> io::Result<()>;

    /// All outcomes of a batch were reported.
    fn committed(&self);
}

/// Imports the sources, and counts their bytes in `bar`. After `stop`, it still commits what it has read.
///
/// The future is boxed, so that its loop is compiled and optimised in this crate.
pub fn import<'a>(
    store: &'a Arc<dyn EventStore>,
    sources: Vec<ImportSource>,
    verify_signatures: bool,
    bar: ProgressBar,
    stop: CancellationToken,
    observer: &'a mut dyn ImportObserver,
) -> LocalBoxFuture<'a, Result<(), ImportError>> {
    Box::pin(async move {
        let mut blocks = read::start(sources, check::start(store, verify_signatures)?, bar)?;
        let mut batch = BatchWriter::new(store.as_ref(), observer);
        let mut deadline = BatchDeadline::new();

        let result = loop {
            // Closing the channel stops the reading thread. The blocks that are already queued still arrive.
            if stop.is_cancelled() {
                blocks.close();
            }

            let next = match deadline.receive(&mut blocks).await {
                Err(TryRecvError::Empty) => {
                    // No block has arrived before the batch's deadline. Commit the events so far, and then wait for
                    // input without a deadline.
                    batch.commit().await?;
                    deadline = BatchDeadline::new();
                    tokio::select! {
                        next = blocks.recv() => next,
                        () = stop.cancelled() => continue,
                    }
                }
                next => next.ok(),
            };

            let block = match next {
                None => break Ok(()),
                Some(Err(error)) => break Err(error),
                Some(Ok(block)) => block.await.map_err(|_| ImportError::VerifierExited)?,
            };

            for (line, verdict) in block.verdicts {
                batch.observer.checked(&block.source, line, &verdict)?;
                if let Verdict::Valid(event, limits) = verdict
                    && let Some(event) =
                        batch
                            .observer
                            .prepare(&block.source, line, event, limits.map(|limits| *limits))?
                {
                    batch.push(&block.source, line, event);
                }
            }
            if batch.is_full() {
                batch.send().await?;
                deadline = BatchDeadline::new();
            }
        };

        // The events before an unreadable part of the input are kept.
        batch.commit().await?;
        result
    })
}
