//! Verifies and stores the events that a synchronisation downloads from another relay, while further ones arrive.
//!
//! Each batch has its own task. Batches are verified in parallel, but each waits for its predecessor before its
//! remaining steps, so events reach the store in the order of their arrival. Those steps are the caller's [`Screen`],
//! the [`ReplyMarker`], which hides or declines events that would gain readers, and the insert.

use std::{
    collections::{HashSet, VecDeque},
    future::pending,
    mem,
    sync::Arc,
};

use esker_events_api::{Error as StoreError, EventStore, Outcome, ReasonPrefix};
use esker_nostr::{Event, EventFields as _, EventId, kind};
use futures_util::FutureExt as _;
use tokio::{
    sync::oneshot,
    task::{JoinError, JoinHandle, spawn_blocking},
};

use crate::{
    Error, Screen, Synchronisation,
    holding::{DECLINED_AS_PRIVATE, PRIVATE_REMEDY, ReplyMarker},
    mode::Mode,
    status,
    withdrawals::{WITHDRAWALS, concerns},
};

/// A batch is full at this many events, or this many bytes of JSON. It is verified on one thread and stored together.
const BATCH_EVENTS: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;
/// The batches that are under way at once.
const MAX_BATCHES_IN_FLIGHT: usize = 8;
/// The key in `Figures::not_stored` of the private deletion requests that cannot be sealed, such as those dated before 1970.
const UNSEALED_DELETIONS: &str = "private deletion requests, applied but not stored";
/// The key in `Figures::not_stored` of the events that the relay had removed before their readers were checked.
const REMOVED_MEANWHILE: &str = "removed at the relay meanwhile";

/// The downloaded events that are not stored yet.
#[derive(Default)]
pub(crate) struct Receiver {
    /// The batch that is being filled.
    batch: Vec<Event>,
    batch_bytes: usize,
    /// The tasks of the batches in flight, oldest first.
    storing: VecDeque<JoinHandle<Result<BatchResult, StoreError>>>,
    /// Resolves when the store has been given the last batch, so that batches keep their order.
    last_batch_submitted: Option<oneshot::Receiver<()>>,
}

/// The result of a batch.
#[derive(Default)]
pub(crate) struct BatchResult {
    /// The number of events with an invalid signature.
    invalid: u64,
    /// The reason for each declined event.
    pub(crate) declined: Vec<String>,
    /// The number of deletion requests that were applied without being stored.
    pub(crate) unsealed_deletions: u64,
    pub(crate) removed_meanwhile: u64,
    /// The key's own events that the relay hides from strangers, and that anybody can read here.
    pub(crate) published: HashSet<EventId>,
    /// The store's outcome for each event that it was given.
    outcomes: Vec<Outcome>,
}

impl Receiver {
    /// Waits for the oldest batch in flight, and never returns if there is none. This is cancel safe.
    pub(crate) async fn next_stored(&mut self) -> Result<BatchResult, StoreError> {
        let Some(oldest) = self.storing.front_mut() else {
            return pending().await;
        };
        let stored = oldest.await;
        self.storing.pop_front();
        stored.map_err(failed)?
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.storing.is_empty() && self.batch.is_empty()
    }
}

impl Synchronisation<'_> {
    /// Adds an event of the relay to the current batch. Its signature is checked with that batch.
    pub(crate) async fn receive(&mut self, event: Event) -> Result<(), Error> {
        // The store cannot recognise a repeated ephemeral event, so its id is remembered here. It is verified
        // first, so that a forgery cannot suppress the real event.
        if kind::is_ephemeral(event.kind())
            && (event.verify().is_err() || !self.options.ephemeral.add(event.id()))
        {
            return Ok(());
        }
        // The checks for private events need to know whether the relay has any event of a room.
        if self.options.hold_rule.is_some() {
            self.state.holding.sighting.note(&event);
        }
        if self.is_unrelated_withdrawal(&event).await? {
            return Ok(());
        }

        // A mirror remembers the id, so that it does not upload the event back to the relay.
        if let Some(following) = self.mode.following() {
            following.from_relay.add(event.id());
        }
        self.state.receiver.batch_bytes += event.json().len();
        self.state.receiver.batch.push(event);
        if self.state.receiver.batch.len() >= BATCH_EVENTS || self.state.receiver.batch_bytes >= BATCH_BYTES {
            self.begin_storing().await?;
        }
        Ok(())
    }

    /// Returns `true` for a withdrawal that matches none of the download filters, and removes no stored event. The
    /// subscription may be for everybody's.
    async fn is_unrelated_withdrawal(&mut self, event: &Event) -> Result<bool, Error> {
        if !WITHDRAWALS.contains(&event.kind())
            || self.state.filters.iter().any(|filter| filter.matches(event))
        {
            return Ok(false);
        }

        let whole_store = self
            .options
            .hold_rule
            .as_ref()
            .and_then(|rule| rule().whole_store);
        let store = whole_store.unwrap_or_else(|| Arc::clone(&self.store));
        let mut is_related = concerns(&*store, event).await?;
        if !is_related && !self.state.receiver.is_idle() {
            // The target may be among the events that have just arrived.
            self.store_arrived().await?;
            is_related = concerns(&*store, event).await?;
        }
        if let Mode::Client(client) = &self.mode
            && !is_related
        {
            client.note_discarded(event);
        }
        Ok(!is_related)
    }

    /// Counts the batches that are done, and starts the task for the current batch. If too many batches are in flight,
    /// it first waits for the oldest.
    pub(crate) async fn begin_storing(&mut self) -> Result<(), Error> {
        while self.state.receiver.storing.len() >= MAX_BATCHES_IN_FLIGHT
            || self
                .state
                .receiver
                .storing
                .front()
                .is_some_and(JoinHandle::is_finished)
        {
            let stored = self.state.receiver.next_stored().await?;
            self.count_stored(stored)?;
        }

        if !self.state.receiver.batch.is_empty() {
            let (done, submitted) = oneshot::channel();
            let screen = self.options.download_screen.clone();
            let marker = self.state.holding.marker(&self.options, &self.state.peer);
            let events = mem::take(&mut self.state.receiver.batch);
            let before = self.state.receiver.last_batch_submitted.replace(submitted);
            self.state.receiver.batch_bytes = 0;

            self.state.receiver.storing.push_back(tokio::spawn(store_batch(
                Arc::clone(&self.store),
                events,
                screen,
                marker,
                before,
                done,
            )));
        }
        Ok(())
    }

    /// Waits until every event that has arrived is stored.
    pub(crate) async fn store_arrived(&mut self) -> Result<(), Error> {
        self.begin_storing().await?;
        while !self.state.receiver.is_idle() {
            let stored = self.state.receiver.next_stored().await?;
            self.count_stored(stored)?;
        }
        Ok(())
    }

    /// Adds a finished batch to the status, and reports progress. Fails if the store could not write an event.
    pub(crate) fn count_stored(&mut self, stored: BatchResult) -> Result<(), Error> {
        let figures = &mut self.state.status.figures;
        figures.invalid += stored.invalid;
        figures.received += stored.invalid + stored.declined.len() as u64;
        for (reason, events) in [
            (UNSEALED_DELETIONS, stored.unsealed_deletions),
            (REMOVED_MEANWHILE, stored.removed_meanwhile),
        ] {
            if events > 0 {
                figures.received += events;
                *figures.not_stored.entry(reason.to_owned()).or_default() += events;
            }
        }

        for outcome in stored.outcomes {
            figures.received += u64::from(outcome != Outcome::Duplicate);
            match outcome {
                Outcome::Stored => figures.stored += 1,
                Outcome::Ephemeral | Outcome::Duplicate => {}
                Outcome::Failed(reason) => return Err(StoreError::Engine(reason.into()).into()),
                // Any other outcome is counted under the text of the `OK` message that a relay would send for it.
                other => *figures.not_stored.entry(other.reply().1).or_default() += 1,
            }
        }

        if !stored.published.is_empty() && self.state.status.published == 0 && self.mode.is_continuous() {
            tracing::warn!(
                "anyone can read the key's own events here, although the other relay hides them from strangers; \
                 to keep them private, set `policy.readers = \"allowed\"`"
            );
        }
        self.state.status.published += stored.published.len() as u64;

        for reason in stored.declined {
            let has_warned = self.state.status.declined.contains_key(DECLINED_AS_PRIVATE);
            let key = status::count(&mut self.state.status.declined, &reason);
            // A mirror runs unattended, so it logs the first such event.
            if key == DECLINED_AS_PRIVATE && !has_warned && self.mode.is_continuous() {
                tracing::warn!("private events are left out; {PRIVATE_REMEDY}");
            }
            // The prefix `error:` means that the check itself failed, so the user is told that events may be missing.
            match ReasonPrefix::of(&reason) {
                Some(ReasonPrefix::Error) => self.note_possible_gap(&format!(
                    "some events could not be checked here, and are fetched again later ({reason})"
                )),
                Some(ReasonPrefix::RateLimited) => {
                    self.note_possible_gap("some events exceeded a limit here, and are fetched again later");
                }
                _ => {}
            }
        }

        self.report_figures()
    }
}

/// Verifies, screens and inserts one batch. It waits for the previous batch through `before`, and releases
/// the next one by dropping `done`.
async fn store_batch(
    store: Arc<dyn EventStore>,
    mut events: Vec<Event>,
    screen: Option<Screen>,
    marker: ReplyMarker,
    before: Option<oneshot::Receiver<()>>,
    done: oneshot::Sender<()>,
) -> Result<BatchResult, StoreError> {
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
    let valid = spawn_blocking(verify).await.map_err(failed)?;
    let mut stored = BatchResult {
        invalid: (all - valid.len()) as u64,
        ..BatchResult::default()
    };

    if let Some(before) = before {
        // The previous batch signals by dropping its sender, so the error is expected.
        let _ = before.await;
    }

    let mut accepted = Vec::with_capacity(valid.len());
    for event in valid {
        match &screen {
            Some(screen) if let Err(reason) = screen(Arc::clone(&event)).await => {
                stored.declined.push(reason);
            }
            _ => accepted.push(event),
        }
    }

    // A marker that applies deletion requests looks for their targets in the store. The next batch then waits until
    // this one is committed, and not only until it is submitted.
    let next_waits_for_commit = marker.applies_deletions();
    let accepted = Box::pin(marker.mark(&*store, accepted, &mut stored)).await?;
    let ids: Vec<_> = accepted.iter().map(|event| event.id()).collect();
    if !accepted.is_empty() {
        // Inserts take effect in the order in which they are first polled. So one poll submits this batch, and the next
        // batch can then be released.
        let mut insert = store.insert_batch(accepted);
        let outcomes = (&mut insert).now_or_never();
        if !next_waits_for_commit {
            drop(done);
        }
        stored.outcomes = match outcomes {
            Some(outcomes) => outcomes,
            None => insert.await,
        };
    }

    let outcomes = ids.into_iter().zip(&stored.outcomes);
    stored.published = outcomes
        .filter(|(id, outcome)| **outcome == Outcome::Stored && stored.published.contains(id))
        .map(|(id, _)| id)
        .collect();
    Ok(stored)
}

/// The error for a task that has panicked or was cancelled.
fn failed(error: JoinError) -> StoreError {
    StoreError::Engine(Box::new(error))
}
