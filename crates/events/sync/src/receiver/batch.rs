//! Verifies, screens and inserts one batch of downloaded events.
//!
//! Batches are verified in parallel. Each then waits until its predecessor *releases* it, so events reach the store in
//! the order of their arrival.

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{Error as StoreError, EventStore, Outcome};
use esker_nostr::{Event, EventFields as _, EventId};
use futures_util::FutureExt as _;
use tokio::{sync::oneshot, task::spawn_blocking};

use super::task_failure;
use crate::{Screen, holding::BatchProtector};

pub(super) struct Batch {
    pub(super) events: Vec<Event>,
    pub(super) screen: Option<Screen>,
    pub(super) protector: BatchProtector,
    /// Resolves when the previous batch drops its `release_next`. `None` for the first batch.
    pub(super) released: Option<oneshot::Receiver<()>>,
    pub(super) release_next: oneshot::Sender<()>,
}

/// The result of a batch.
#[derive(Default)]
pub(crate) struct BatchResult {
    /// The number of events with an invalid signature.
    pub(super) invalid: u64,
    /// The reason for each declined event.
    pub(crate) declined: Vec<String>,
    /// The number of deletion requests that were applied without being stored.
    pub(crate) unsealed_deletions: u64,
    pub(crate) removed_meanwhile: u64,
    /// The key's own events that the relay hides from strangers, and that anybody can read here.
    pub(crate) published: HashSet<EventId>,
    /// The store's outcome for each event that it was given.
    pub(super) outcomes: Vec<Outcome>,
}

impl Batch {
    pub(super) async fn store(self, store: Arc<dyn EventStore>) -> Result<BatchResult, StoreError> {
        let mut result = BatchResult::default();
        let valid = verify_new(&*store, self.events, &mut result).await;
        // A batch that has failed waits too, because its end releases the next one.
        if let Some(released) = self.released {
            // The signal is the drop of the sender, so the error is expected.
            let _ = released.await;
        }

        let valid = valid?;
        let mut accepted = Vec::with_capacity(valid.len());
        for event in valid {
            match &self.screen {
                Some(screen) if let Err(reason) = screen(Arc::clone(&event)).await => {
                    result.declined.push(reason);
                }
                _ => accepted.push(event),
            }
        }

        // A protector that applies deletion requests looks for their targets in the store. The next batch then waits
        // until this one is committed, and not only until it is submitted.
        let next_waits_for_commit = self.protector.applies_deletions();
        let accepted = Box::pin(self.protector.protect(&*store, accepted, &mut result)).await?;
        let ids: Vec<_> = accepted.iter().map(|event| event.id()).collect();
        if !accepted.is_empty() {
            // Inserts take effect in the order in which they are first polled, so one poll submits this batch.
            let mut insert = store.insert_batch(accepted);
            let outcomes = (&mut insert).now_or_never();
            if !next_waits_for_commit {
                drop(self.release_next);
            }
            result.outcomes = match outcomes {
                Some(outcomes) => outcomes,
                None => insert.await,
            };
        }

        let outcomes = ids.into_iter().zip(&result.outcomes);
        result.published = outcomes
            .filter(|(id, outcome)| **outcome == Outcome::Stored && result.published.contains(id))
            .map(|(id, _)| id)
            .collect();
        Ok(result)
    }
}

/// Returns the valid events that the store lacks, and counts the invalid ones in `result`.
async fn verify_new(
    store: &dyn EventStore,
    mut events: Vec<Event>,
    result: &mut BatchResult,
) -> Result<Vec<Arc<Event>>, StoreError> {
    // Duplicates are dropped first, because verifying a signature costs more than this lookup.
    let mut is_stored = store
        .contains(events.iter().map(Event::id).collect())
        .await?
        .into_iter();
    events.retain(|_| is_stored.next() != Some(true));

    let all = events.len();
    let verify = || {
        events
            .into_iter()
            .filter(|event| event.verify().is_ok())
            .map(Arc::new)
            .collect::<Vec<_>>()
    };
    let valid = spawn_blocking(verify).await.map_err(task_failure)?;
    result.invalid = (all - valid.len()) as u64;
    Ok(valid)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn relay_46_a_failed_batch_lets_no_later_batch_overtake_an_earlier_one() {
        let store = Arc::new(MemoryStore::open(Options::default()));
        store.close().await;
        let (earlier, released) = oneshot::channel();
        let (release_next, mut later) = oneshot::channel();
        let batch = Batch {
            events: Vec::new(),
            screen: None,
            protector: BatchProtector::default(),
            released: Some(released),
            release_next,
        };
        let storing = tokio::spawn(batch.store(store));
        assert!(timeout(Duration::from_mins(1), &mut later).await.is_err());

        drop(earlier);
        assert!(storing.await.unwrap().is_err());
        assert!(later.await.is_err());
    }
}
