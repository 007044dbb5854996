//! A store and a scripted relay, and the synchronisations between them.

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use esker_events_api::{Clock, EventStore, Options};
use esker_events_memory::MemoryStore;
use esker_events_sync::{Connection, Direction, Error, Status, Synchronisation};
use esker_nostr::{Canonical, Event, EventFields as _, Filter, Keys};
use esker_testing::relay::{Script, ScriptedRelay};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{interval, timeout},
};

pub(crate) const NOW: i64 = 1_700_000_000;
const URL: &str = "ws://scripted.test";
pub(crate) const MINUTE: Duration = Duration::from_mins(1);

pub(crate) fn event(author: u64, kind: u16, created_at: i64, content: &str) -> Event {
    Keys::from_seed(author).sign(kind, created_at, &[] as &[Vec<&str>], content)
}

/// Notes of one author, an hour apart and all in the past. Each has its number as its content.
pub(crate) fn notes(numbers: Range<i64>) -> Vec<Event> {
    numbers
        .map(|n| event(1, 1, NOW - 3_600 * (n + 1), &n.to_string()))
        .collect()
}

pub(crate) fn script(edit: impl FnOnce(&mut Script)) -> Script {
    let mut script = Script::default();
    edit(&mut script);
    script
}

pub(crate) struct Pair {
    pub(crate) store: Arc<dyn EventStore>,
    pub(crate) relay: ScriptedRelay,
    pub(crate) url: &'static str,
    pub(crate) clock: Clock,
    pub(crate) keys: Option<Keys>,
    /// Keeps the date in step with the paused clock.
    _ticker: JoinSet<()>,
}

impl Pair {
    pub(crate) fn new(script: Script) -> Self {
        let (clock, mut ticker) = (Clock::manual(NOW), JoinSet::new());
        let ticking = clock.clone();
        ticker.spawn(async move {
            let mut ticks = interval(Duration::from_secs(5));
            ticks.tick().await;
            loop {
                ticks.tick().await;
                ticking.advance(5);
            }
        });
        Self {
            store: Arc::new(MemoryStore::open(Options {
                clock: clock.clone(),
                ..Options::default()
            })),
            relay: ScriptedRelay::new(script),
            clock,
            url: URL,
            keys: None,
            _ticker: ticker,
        }
    }

    pub(crate) async fn add_here(&self, events: &[Event]) {
        self.store
            .insert_batch(events.iter().cloned().map(Arc::new).collect())
            .await;
    }

    pub(crate) fn add_there(&self, events: &[Event]) {
        for event in events {
            self.relay.add(event.json());
        }
    }

    pub(crate) async fn here(&self) -> BTreeSet<String> {
        let events = self.store.query([Filter::default()].into()).await.unwrap();
        events
            .iter()
            .map(|json| Canonical::new(json).id().to_string())
            .collect()
    }

    pub(crate) fn there(&self) -> BTreeSet<String> {
        self.relay.ids().into_iter().collect()
    }

    /// The numbers of events in the store and at the relay.
    pub(crate) async fn counts(&self) -> (usize, usize) {
        (self.here().await.len(), self.there().len())
    }

    pub(crate) fn synchronisation(&self, direction: Direction) -> Synchronisation<'static> {
        let relay = self.relay.clone();
        let url = self.url;
        let synchronisation = Synchronisation::with(url, Arc::clone(&self.store), direction)
            .resumable()
            .with_clock(self.clock.clone())
            .connecting_with(move || Box::pin(Connection::open_on(url, relay.dial())));
        match self.keys.clone() {
            Some(keys) => synchronisation.authenticating(keys),
            None => synchronisation,
        }
    }

    /// One run, as `esker sync` makes it.
    pub(crate) async fn try_sync(&self, direction: Direction, filter: Filter) -> Result<Status, Error> {
        let mut synchronisation = self.synchronisation(direction);
        let ended = synchronisation.run(vec![filter]).await;
        synchronisation.finish().await?;
        ended.map(|()| synchronisation.status().clone())
    }

    pub(crate) async fn sync(&self, direction: Direction) -> Status {
        self.try_sync(direction, Filter::default()).await.unwrap()
    }

    /// Starts a mirror. Dropping it is a crash.
    pub(crate) fn mirror(&self, direction: Direction, filter: Filter) -> Mirror {
        Mirror::start(self.synchronisation(direction), filter)
    }
}

pub(crate) struct Mirror {
    status: watch::Receiver<Status>,
    _task: JoinSet<()>,
}

impl Mirror {
    pub(crate) fn start(synchronisation: Synchronisation<'static>, filter: Filter) -> Self {
        let (sender, status) = watch::channel(Status::default());
        let mut synchronisation = synchronisation.reporting_to(sender);
        let mut task = JoinSet::new();
        task.spawn(async move { match synchronisation.follow(vec![filter]).await {} });
        Self { status, _task: task }
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Waits for a status, for at most a day of the paused clock.
    pub(crate) async fn reaches(&mut self, is_wanted: impl Fn(&Status) -> bool) -> Status {
        let reached = timeout(24 * 60 * MINUTE, self.status.wait_for(is_wanted)).await;
        let reached = reached.map(|status| status.unwrap().clone());
        reached.unwrap_or_else(|_| panic!("the mirror stays at: {}", self.status()))
    }
}
