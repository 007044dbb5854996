//! Commits the events of an import in batches. The next batch is queued before the previous one is awaited, so the
//! store can write one batch while it syncs the other to disk.

use std::{future::ready, mem::take, sync::Arc};

use esker_events_api::{BoxFuture, EventStore, Outcome};
use esker_nostr::Event;
use futures_util::FutureExt as _;

use crate::{ImportError, ImportObserver};

/// The largest number of events in one commit.
const BATCH_EVENTS: usize = 2_000;
/// A batch is committed early once its JSON reaches this size.
const BATCH_BYTES: usize = 4 << 20;

/// The source and the line of each event.
type Origins = Vec<(Arc<str>, u64)>;

/// Collects events into batches. At most one batch is in the store's queue while the next one fills.
pub(crate) struct BatchWriter<'a> {
    store: &'a dyn EventStore,
    /// Receives the outcome of each event.
    pub(crate) observer: &'a mut dyn ImportObserver,
    /// The batch that is being filled. `origins` has an entry for each of its events.
    events: Vec<Arc<Event>>,
    origins: Origins,
    /// The previous batch, which is in the store's queue.
    in_flight: Option<(BoxFuture<'a, Vec<Outcome>>, Origins)>,
}

impl<'a> BatchWriter<'a> {
    pub(crate) fn new(store: &'a dyn EventStore, observer: &'a mut dyn ImportObserver) -> Self {
        Self {
            store,
            observer,
            events: Vec::new(),
            origins: Vec::new(),
            in_flight: None,
        }
    }

    pub(crate) fn push(&mut self, source: &Arc<str>, line: u64, event: Arc<Event>) {
        self.events.push(event);
        self.origins.push((Arc::clone(source), line));
    }

    pub(crate) fn is_full(&self) -> bool {
        let bytes: usize = self.events.iter().map(|event| event.json().len()).sum();
        self.events.len() >= BATCH_EVENTS || bytes >= BATCH_BYTES
    }

    /// Passes the collected events to the store, and waits for the previous batch.
    pub(crate) async fn send(&mut self) -> Result<(), ImportError> {
        let mut outcomes = self.store.insert_batch(take(&mut self.events));
        // A future does nothing until it is polled, so poll it once to put the batch into the store's queue. If it
        // completes at once, keep its result for `finish`.
        if let Some(done) = (&mut outcomes).now_or_never() {
            outcomes = Box::pin(ready(done));
        }

        let origins = take(&mut self.origins);
        let earlier = self.finish().await;
        self.in_flight = Some((outcomes, origins));
        if earlier.is_err() {
            // The observer must count this batch too, but the caller gets the earlier error.
            let _ = self.finish().await;
        }
        earlier
    }

    /// Commits all events so far.
    pub(crate) async fn commit(&mut self) -> Result<(), ImportError> {
        if !self.events.is_empty() {
            self.send().await?;
        }
        self.finish().await
    }

    /// Waits for the batch that was sent, and reports its outcomes.
    async fn finish(&mut self) -> Result<(), ImportError> {
        let Some((outcomes, origins)) = self.in_flight.take() else {
            return Ok(());
        };

        let mut failure = None;
        for ((source, line), outcome) in origins.into_iter().zip(outcomes.await) {
            self.observer.inserted(&source, line, &outcome)?;
            if let Outcome::Failed(reason) = outcome {
                failure.get_or_insert_with(|| ImportError::Store {
                    name: source.to_string(),
                    line,
                    reason,
                });
            }
        }

        self.observer.committed();
        failure.map_or(Ok(()), Err)
    }
}
