//! Verifies and stores the events that a synchronisation downloads from another relay, while further ones arrive.
//!
//! The events are collected into batches, and each [`Batch`] is stored by a task of its own. The results are taken in
//! the order of the batches, and `counting.rs` adds them to the status.

mod batch;
mod counting;

use std::{collections::VecDeque, future::pending, mem, sync::Arc};

use esker_events_api::Error as StoreError;
use esker_nostr::{Event, EventFields as _, kind};
use tokio::{
    sync::oneshot,
    task::{JoinError, JoinHandle},
};

use self::batch::Batch;
pub(crate) use self::batch::BatchResult;
use crate::{Error, Synchronisation, mode::Mode};

/// A batch is full at this many events, or this many bytes of JSON. It is verified on one thread and stored together.
const BATCH_EVENTS: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;
/// The batches that are under way at once.
const MAX_BATCHES_IN_FLIGHT: usize = 8;

/// The downloaded events that are not stored yet.
#[derive(Default)]
pub(crate) struct Receiver {
    /// The batch that is being filled.
    filling: Vec<Event>,
    filling_bytes: usize,
    /// The tasks of the batches in flight, oldest first.
    storing: VecDeque<JoinHandle<Result<BatchResult, StoreError>>>,
    /// Resolves when the newest batch in flight releases the next one.
    last_release: Option<oneshot::Receiver<()>>,
}

impl Receiver {
    /// Waits for the oldest batch in flight, and never returns if there is none. This is cancel safe.
    pub(crate) async fn next_stored(&mut self) -> Result<BatchResult, StoreError> {
        let Some(oldest) = self.storing.front_mut() else {
            return pending().await;
        };
        let stored = oldest.await;
        self.storing.pop_front();
        stored.map_err(task_failure)?
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.storing.is_empty() && self.filling.is_empty()
    }

    fn add(&mut self, event: Event) {
        self.filling_bytes += event.json().len();
        self.filling.push(event);
    }

    fn has_full_batch(&self) -> bool {
        self.filling.len() >= BATCH_EVENTS || self.filling_bytes >= BATCH_BYTES
    }

    /// Returns `true` if the oldest batch is done, or must be done before another one starts.
    fn should_await_oldest(&self) -> bool {
        self.storing.len() >= MAX_BATCHES_IN_FLIGHT
            || self.storing.front().is_some_and(JoinHandle::is_finished)
    }
}

impl Synchronisation<'_> {
    /// Passes on the live events that have arrived, to be verified and stored, and notices if the relay has ended the
    /// subscription.
    pub(crate) async fn take_live_events(&mut self) -> Result<(), Error> {
        let arrived = self.state.peer.take_arrived();
        for json in &arrived {
            match Event::parse(json) {
                Ok(event) if self.wants(&event) => self.receive(event).await?,
                Ok(_) => {}
                Err(_) => self.state.peer.broken_events += 1,
            }
        }
        if !arrived.is_empty() {
            self.begin_storing().await?;
        }

        let broken = std::mem::take(&mut self.state.peer.broken_events);
        self.state.status.figures.received += broken;
        self.state.status.figures.invalid += broken;

        if let Some(refusal) = self.state.peer.take_ended() {
            self.state.lose_subscription(&refusal);
        }
        Ok(())
    }

    /// Returns `true` if a live event is not too old, and matches one of the mirror's filters or its filter for
    /// deletion requests.
    fn wants(&self, event: &Event) -> bool {
        let deletions = match &self.mode {
            Mode::Client(client) => client.deletions.filter.as_slice(),
            Mode::Mirror(mirror) => &mirror.withdrawals,
            Mode::OneShot => &[],
        };
        // A horizon of `None` compares below every time, and so excludes nothing.
        (self.options.horizon)() <= Some(event.created_at())
            && self
                .state
                .filters
                .iter()
                .chain(deletions)
                .any(|filter| filter.matches(event))
    }

    /// Adds an event of the relay to the current batch. Its signature is checked with that batch.
    pub(crate) async fn receive(&mut self, event: Event) -> Result<(), Error> {
        // The store cannot recognise a repeated ephemeral event, so its id is remembered here. It is verified
        // first, so that a forgery cannot suppress the real event.
        if kind::is_ephemeral(event.kind()) {
            if event.verify().is_err() {
                self.count_forged_ephemeral();
                return Ok(());
            }
            if !self.options.ephemeral.add(event.id()) {
                return Ok(());
            }
        }
        // The checks for private events need to know whether the relay has any event of a room.
        if self.options.hold_rule.is_some() {
            self.state.holding.sighting.note(&event);
        }
        if self.discard_if_unrelated_withdrawal(&event).await? {
            return Ok(());
        }

        // A mirror remembers the id, so that it does not upload the event back to the relay.
        if let Some(following) = self.mode.following() {
            following.from_relay.add(event.id());
        }
        self.state.receiver.add(event);
        if self.state.receiver.has_full_batch() {
            self.begin_storing().await?;
        }
        Ok(())
    }

    /// Counts the batches that are done, and starts the task for the current batch. If too many batches are in flight,
    /// it first waits for the oldest.
    pub(crate) async fn begin_storing(&mut self) -> Result<(), Error> {
        while self.state.receiver.should_await_oldest() {
            let stored = self.state.receiver.next_stored().await?;
            self.count_stored(stored)?;
        }

        let receiver = &mut self.state.receiver;
        if !receiver.filling.is_empty() {
            let (release_next, next_released) = oneshot::channel();
            let batch = Batch {
                screen: self.options.download_screen.clone(),
                protector: self
                    .state
                    .holding
                    .prepare_protector(&self.options, &self.state.peer),
                events: mem::take(&mut receiver.filling),
                released: receiver.last_release.replace(next_released),
                release_next,
            };
            receiver.filling_bytes = 0;
            receiver
                .storing
                .push_back(tokio::spawn(batch.store(Arc::clone(&self.store))));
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
}

/// The error for a task that has panicked or was cancelled.
fn task_failure(error: JoinError) -> StoreError {
    StoreError::Engine(Box::new(error))
}
