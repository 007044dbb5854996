//! Keeps a store and a relay equal: first by a comparison, then with each new event.

use std::{
    collections::{HashSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use esker_events_api::{
    BoxFuture, Change, Clock, Error as StoreError, EventStore, LogPage, LogPosition, Observing, Outcome,
    PageLimits,
};
use esker_nostr::{Event, EventFields as _, EventId, Filter, SortedList, kind};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};

use crate::{
    Direction, Error, Failure, Synchronisation, answer::Answer, connection::Connection, transfer::Oversized,
};

/// The pause before the first new connection after one was lost, and the longest one.
const PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);

/// The seconds before the last contact from which a relay that cannot compare its events is asked for them. At the start of the
/// program, the last contact counts as a day ago.
const OVERLAP: i64 = 600;
const DAY: i64 = 86_400;

/// The latest events that are remembered, so that they are not sent back.
const REMEMBERED: usize = 10_000;

/// The comparisons until new events are awaited. The last one should have little to do.
const COMPARISONS: u32 = 4;

/// The events that one REQ asks for.
const ASKED: u64 = 500;

/// Decides whether an event is transferred.
pub type Gate = Arc<dyn Fn(Arc<Event>) -> BoxFuture<'static, bool> + Send + Sync>;

/// A relay that has the same events as the store.
#[derive(Clone)]
pub struct Mirror {
    /// The relay's URL.
    pub url: String,
    /// The ways that events take.
    pub direction: Direction,
    /// The events.
    pub filter: Filter,
    /// Kinds whose events are sent only if the filter names them.
    pub private_kinds: SortedList<u16>,
    /// Decides about events from the relay.
    pub down: Gate,
    /// Decides about events for the relay.
    pub up: Gate,
    /// The ephemeral events of the store, which all its mirrors share.
    pub ephemeral: Arc<Seen>,
    /// Receives the mirror's state whenever it changes.
    pub state: watch::Sender<MirrorState>,
}

/// The state of a mirror, for its operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum MirrorState {
    /// It connects, and transfers the events that only one side has.
    #[default]
    Comparing,
    /// It has compared all events, and transfers each new one.
    UpToDate,
    /// It transfers each new event, but the relay has refused the comparison for this reason.
    OnlyNew(String),
    /// It has failed with this error, and connects again.
    Interrupted(String),
}

/// The state of a mirror that outlives its connections.
struct Memory {
    /// Tells that the store has new events.
    news: Notify,
    seen: Seen,
    oversized: Oversized,
    /// The time of the last contact, in unix seconds.
    contact: AtomicI64,
}

impl Mirror {
    /// Transfers events without end. A lost connection is made again.
    pub async fn run(&self, store: &Arc<dyn EventStore>) {
        let memory = Arc::new(Memory {
            news: Notify::new(),
            seen: Seen::default(),
            oversized: Oversized::default(),
            contact: AtomicI64::new(Clock::system().now() - DAY),
        });
        let observer = Arc::clone(&memory);
        let _observing = Observing::new(store, move |_| observer.news.notify_one());
        let mut pause = PAUSE;
        loop {
            let began = Instant::now();
            if let Err(error) = self.connect(store, &memory).await {
                let error = match error {
                    // It does not give up.
                    Error::Lost { reason } => reason,
                    other => other.to_string(),
                };
                tracing::warn!(relay = self.url, error, "a mirror was interrupted; reconnecting");
                self.state.send_replace(MirrorState::Interrupted(error));
            }
            // A connection that held for a while is worth another at once.
            pause = if began.elapsed() > LONGEST_PAUSE {
                PAUSE
            } else {
                (2 * pause).min(LONGEST_PAUSE)
            };
            sleep(pause).await;
        }
    }

    async fn connect(&self, store: &Arc<dyn EventStore>, memory: &Arc<Memory>) -> Result<(), Error> {
        let (gets, sends) = (self.direction != Direction::Up, self.direction != Direction::Down);
        let mut live = Connection::open(&self.url).await?;
        if gets {
            // It listens before the comparison begins, so nothing falls between that and the new events.
            let subscribe = Filter {
                limit: Some(0),
                ..self.filter.clone()
            };
            live.send(format!("[\"REQ\",\"mirror\",{subscribe}]"))
                .await
                .map_err(lost)?;
        }
        self.state.send_replace(MirrorState::Comparing);
        let mut state = MirrorState::UpToDate;
        let mut position = store.log().end().await?;
        for _ in 0..COMPARISONS {
            match self.compare(store, memory).await {
                // Only so few are surely remembered, and not sent back.
                Ok(stored) if stored < REMEMBERED as u64 / 2 => break,
                Ok(_) => position = store.log().end().await?,
                Err(Error::Refused(reason)) => {
                    tracing::warn!(relay = self.url, reason, "older events are not mirrored");
                    state = MirrorState::OnlyNew(reason);
                    let saved = store.log().position_of(self.consumer()).await?;
                    position = saved.unwrap_or(position);
                    if gets {
                        self.get_missed(store, memory).await?;
                    }
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        memory.contact.store(Clock::system().now(), Ordering::Relaxed);
        self.state.send_replace(state);
        tokio::select! {
            result = self.get(store, &mut live, memory), if gets => result,
            result = self.put(store, position, memory), if sends => result,
        }
    }

    /// Transfers what only one side has, and gives the number of events that were stored here.
    async fn compare(&self, store: &Arc<dyn EventStore>, memory: &Arc<Memory>) -> Result<u64, Error> {
        let (remembering, gate) = (Arc::clone(memory), Arc::clone(&self.down));
        let down: Gate = Arc::new(move |event: Arc<Event>| {
            remembering.seen.add(event.id());
            gate(event)
        });
        let connection = Connection::open(&self.url).await?;
        let mut comparison = Synchronisation::new(connection, Arc::clone(store), self.direction)
            .without(self.left_out())
            .through(down, Arc::clone(&self.up))
            .skipping(memory.oversized.clone());
        comparison.run(vec![self.filter.clone()]).await?;
        comparison.finish().await?;
        let figures = comparison.figures();
        tracing::info!(
            relay = self.url,
            stored = figures.stored,
            sent = figures.sent,
            "a mirror is up to date"
        );
        Ok(figures.stored)
    }

    /// The name under which the store keeps the place up to which events were sent.
    fn consumer(&self) -> String {
        format!("mirror to {}", self.url)
    }

    /// The private kinds that the filter does not name.
    fn left_out(&self) -> SortedList<u16> {
        let is_named = |kind: &u16| {
            self.filter
                .kinds
                .as_ref()
                .is_some_and(|kinds| kinds.contains(kind))
        };
        let left_out = self.private_kinds.iter().copied();
        left_out.filter(|kind| !is_named(kind)).collect()
    }

    /// Gets the events since the last contact from a relay that cannot compare them, page by page.
    async fn get_missed(&self, store: &Arc<dyn EventStore>, memory: &Memory) -> Result<(), Error> {
        let mut relay = Connection::open(&self.url).await?;
        let since = memory.contact.load(Ordering::Relaxed) - OVERLAP;
        let mut filter = Filter {
            since: self.filter.since.max(Some(since)),
            limit: Some(ASKED),
            ..self.filter.clone()
        };
        loop {
            relay
                .send(format!("[\"REQ\",\"missed\",{filter}]"))
                .await
                .map_err(lost)?;
            let mut oldest = None;
            loop {
                match relay.next().await.map_err(lost)? {
                    Answer::Event(json) => {
                        let time = self.take(store, memory, &json).await?;
                        oldest = [oldest, time].into_iter().flatten().min();
                    }
                    Answer::Eose => break,
                    Answer::Closed(reason) => return Err(Error::Refused(reason)),
                    _ => {}
                }
            }
            // The next page begins with the last second of this one.
            if oldest.is_none() || oldest == filter.until {
                return Ok(());
            }
            filter.until = oldest;
        }
    }

    /// Stores the new events of the relay, until the connection is lost.
    async fn get(
        &self,
        store: &Arc<dyn EventStore>,
        live: &mut Connection,
        memory: &Memory,
    ) -> Result<(), Error> {
        loop {
            match live.next_live().await.map_err(lost)? {
                Answer::Event(json) => drop(self.take(store, memory, &json).await?),
                Answer::Closed(reason) => return Err(Error::Refused(reason)),
                _ => {}
            }
            memory.contact.store(Clock::system().now(), Ordering::Relaxed);
        }
    }

    /// Stores an event of the relay, and gives its time if it is one of the filter.
    async fn take(
        &self,
        store: &Arc<dyn EventStore>,
        memory: &Memory,
        json: &[u8],
    ) -> Result<Option<i64>, Error> {
        let Ok(event) = Event::parse(json) else {
            return Ok(None);
        };
        if !self.filter.matches(&event) || event.verify().is_err() {
            return Ok(None);
        }
        let time = event.created_at();
        memory.seen.add(event.id());
        let event = Arc::new(event);
        if (!kind::is_ephemeral(event.kind()) || !self.ephemeral.has(event.id()))
            && (self.down)(Arc::clone(&event)).await
            && let Outcome::Failed(reason) = store.insert(event).await
        {
            return Err(StoreError::Engine(reason.into()).into());
        }
        Ok(Some(time))
    }

    /// Sends the new events of the store to the relay, until the connection is lost.
    async fn put(
        &self,
        store: &Arc<dyn EventStore>,
        from: LogPosition,
        memory: &Memory,
    ) -> Result<(), Error> {
        let mut relay = Connection::open(&self.url).await?;
        let (left_out, mut position) = (self.left_out(), from);
        loop {
            let page = store.log().changes(Some(position), PageLimits::default()).await?;
            let LogPage::Changes {
                changes,
                next,
                is_end,
            } = page
            else {
                // The next comparison finds everything.
                return Ok(());
            };
            let mut events = Vec::new();
            for change in changes {
                let Change::Accepted(accepted) = change else {
                    continue;
                };
                let event = accepted.event;
                let is_meant = self.filter.matches(&*event) && !left_out.contains(&event.kind());
                if is_meant && !memory.seen.has(event.id()) && (self.up)(Arc::clone(&event)).await {
                    events.push(event.json().clone());
                }
            }
            self.send(&mut relay, events, memory).await?;
            if position != next {
                store.log().save(self.consumer(), next).await?;
            }
            position = next;
            if is_end {
                relay.wait_for(memory.news.notified()).await.map_err(lost)?;
            }
        }
    }

    /// Sends events until the relay has taken or refused each.
    async fn send(
        &self,
        relay: &mut Connection,
        mut events: Vec<Bytes>,
        memory: &Memory,
    ) -> Result<(), Error> {
        let mut pause = PAUSE;
        loop {
            let answers = relay.publish(&events, &memory.oversized).await.map_err(lost)?;
            let mut later = Vec::new();
            for (event, (is_taken, reason)) in events.into_iter().zip(answers) {
                if !is_taken && (reason.starts_with("rate-limited:") || reason.starts_with("error:")) {
                    later.push(event);
                } else if !is_taken {
                    tracing::debug!(relay = self.url, reason, "the relay refused an event");
                }
            }
            if later.is_empty() {
                return Ok(());
            }
            events = later;
            relay.wait_for(sleep(pause)).await.map_err(lost)?;
            pause = (2 * pause).min(LONGEST_PAUSE);
        }
    }
}

fn lost(failure: Failure) -> Error {
    match failure {
        Failure::Lost(reason) | Failure::TooMany(reason) => Error::Lost { reason },
        Failure::Final(error) => error,
    }
}

/// The latest events of some kind.
#[derive(Debug, Default)]
pub struct Seen(Mutex<(HashSet<EventId>, VecDeque<EventId>)>);

impl Seen {
    fn lock(&self) -> MutexGuard<'_, (HashSet<EventId>, VecDeque<EventId>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers the ephemeral events among some changes. Two relays that mirror each other would otherwise send them to and fro without
    /// end. Call it before subscribers get them.
    pub fn add_ephemeral(&self, changes: &[Change]) {
        for change in changes {
            if let Change::Accepted(accepted) = change
                && accepted.offset.is_none()
            {
                self.add(accepted.event.id());
            }
        }
    }

    fn add(&self, id: EventId) {
        let (known, order) = &mut *self.lock();
        if !known.insert(id) {
            return;
        }
        order.push_back(id);
        if order.len() > REMEMBERED
            && let Some(oldest) = order.pop_front()
        {
            known.remove(&oldest);
        }
    }

    fn has(&self, id: EventId) -> bool {
        self.lock().0.contains(&id)
    }
}
