//! The transfer of events in both directions.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use esker_events_api::{Error as StoreError, EventStore, Outcome, PageLimits, Query};
use esker_nostr::{Event, EventFields as _, EventId, Filter};
use tokio::task::{JoinError, JoinHandle, spawn_blocking};

use crate::{
    Direction, Error, Failure, Figures, Gate, Progress, Synchronisation, answer::Answer,
    connection::Connection,
};

/// Large events at which a relay has closed the connection, and how often.
#[derive(Clone, Default)]
pub(crate) struct Oversized(Arc<Mutex<HashMap<EventId, u32>>>);

/// The times after which the event is the reason, and not the network.
const CLOSED: u32 = 2;

impl Oversized {
    fn lock(&self) -> MutexGuard<'_, HashMap<EventId, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True if the relay does not take this event.
    pub(crate) fn has(&self, id: EventId) -> bool {
        self.lock().get(&id).is_some_and(|closed| *closed >= CLOSED)
    }

    pub(crate) fn note(&self, id: EventId) {
        *self.lock().entry(id).or_default() += 1;
    }
}

/// The events that one REQ asks for. Most relays give up to 500.
const ASKED: usize = 400;
/// The events that are sent before their answers are awaited.
const SENT: PageLimits = PageLimits {
    events: 100,
    bytes: 1 << 20,
    time: std::time::Duration::MAX,
};

impl Synchronisation<'_> {
    /// Gets events from the relay and stores them.
    pub(crate) async fn get(&mut self, ids: &[EventId]) -> Result<(), Failure> {
        if self.only_compares {
            return Ok(self.list(Direction::Down, ids)?);
        }
        for ids in ids.chunks(ASKED) {
            let mut missing: HashSet<EventId> = ids.iter().copied().collect();
            while !missing.is_empty() {
                let events = ask(&mut self.connection, &mut missing).await?;
                if events.is_empty() {
                    // Somebody has removed them, or the relay hides them.
                    self.figures.unavailable += missing.len() as u64;
                    break;
                }
                self.figures.received += events.len() as u64;
                self.finish().await?;
                let gate = self.gates.as_ref().map(|(down, _)| Arc::clone(down));
                self.storing = Some(tokio::spawn(store_valid(Arc::clone(&self.store), events, gate)));
            }
        }
        Ok(())
    }

    /// Sends events to the relay.
    pub(crate) async fn put(&mut self, ids: &[EventId]) -> Result<(), Failure> {
        if self.only_compares {
            return Ok(self.list(Direction::Up, ids)?);
        }
        for ids in ids.chunks(ASKED) {
            let mut next = Some(Query::new([by_id(ids.iter().copied())]).with_limits(SENT));
            while let Some(query) = next {
                let page = self.store.page(query).await?;
                let mut events = page.events;
                if let Some((_, up)) = &self.gates {
                    let all = events
                        .into_iter()
                        .filter_map(|json| Event::from_canonical(json).ok());
                    let open = let_through(all.map(Arc::new).collect(), up).await;
                    events = open.iter().map(|event| event.json().clone()).collect();
                }
                for (is_taken, reason) in self.connection.publish(&events, &self.oversized).await? {
                    if is_taken {
                        self.figures.sent += 1;
                    } else {
                        self.figures.refused(reason);
                    }
                }
                (self.tell)(Progress::Transferred(&self.figures))?;
                next = page.next;
            }
        }
        Ok(())
    }

    fn list(&mut self, direction: Direction, ids: &[EventId]) -> io::Result<()> {
        ids.iter()
            .try_for_each(|id| (self.tell)(Progress::Missing(direction, *id)))
    }

    /// Waits until everything that has arrived is stored. Call it after [`run`](Self::run), also if that failed or was dropped.
    pub async fn finish(&mut self) -> Result<(), Error> {
        let Some(storing) = &mut self.storing else {
            return Ok(());
        };
        let done = storing.await;
        self.storing = None;
        self.figures.add(done.map_err(failed)??);
        (self.tell)(Progress::Transferred(&self.figures))?;
        Ok(())
    }
}

fn by_id(ids: impl Iterator<Item = EventId>) -> Filter {
    Filter {
        ids: Some(ids.collect()),
        ..Filter::default()
    }
}

/// Asks for events by id, and removes those that arrive from the missing ones. Others are ignored.
async fn ask(relay: &mut Connection, missing: &mut HashSet<EventId>) -> Result<Vec<Event>, Failure> {
    let filter = Filter {
        limit: Some(missing.len() as u64),
        ..by_id(missing.iter().copied())
    };
    relay.send(format!("[\"REQ\",\"get\",{filter}]")).await?;
    let mut events = Vec::new();
    loop {
        match relay.next().await? {
            Answer::Event(json) => {
                // The signature is checked later, on another thread.
                if let Ok(event) = Event::parse(&json)
                    && missing.remove(&event.id())
                {
                    events.push(event);
                }
            }
            Answer::Eose => break,
            Answer::Closed(reason) => {
                return Err(Failure::refused(format!(
                    "the relay refused to send events: {reason}"
                )));
            }
            _ => {}
        }
    }
    relay.send("[\"CLOSE\",\"get\"]".to_owned()).await?;
    Ok(events)
}

/// The events that are being checked and stored while the next ones arrive.
pub(crate) type Storing = Option<JoinHandle<Result<Figures, Error>>>;

/// The events that a gate lets through.
async fn let_through(events: Vec<Arc<Event>>, gate: &Gate) -> Vec<Arc<Event>> {
    let mut open = Vec::with_capacity(events.len());
    for event in events {
        if gate(Arc::clone(&event)).await {
            open.push(event);
        }
    }
    open
}

async fn store_valid(
    store: Arc<dyn EventStore>,
    events: Vec<Event>,
    gate: Option<Gate>,
) -> Result<Figures, Error> {
    let all = events.len();
    let check = || -> Vec<_> {
        let valid = events.into_iter().filter(|event| event.verify().is_ok());
        valid.map(Arc::new).collect()
    };
    let mut valid: Vec<Arc<Event>> = spawn_blocking(check).await.map_err(failed)?;
    let mut done = Figures {
        invalid: (all - valid.len()) as u64,
        ..Figures::default()
    };
    if let Some(gate) = gate {
        valid = let_through(valid, &gate).await;
    }
    for outcome in store.insert_batch(valid).await {
        match outcome {
            Outcome::Stored => done.stored += 1,
            Outcome::Failed(reason) => return Err(StoreError::Engine(reason.into()).into()),
            other => *done.not_stored.entry(other.reply().1.clone()).or_default() += 1,
        }
    }
    Ok(done)
}

/// The error of a task that was stopped.
fn failed(error: JoinError) -> Error {
    StoreError::Engine(Box::new(error)).into()
}
