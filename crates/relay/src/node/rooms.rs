//! The rooms as this node knows them (RELAY-57).
//!
//! Each change is a numbered record: an event that the relay signs and stores right before the event that causes it. So the rooms
//! change at one offset of the change log, on every node, and a copy of the store has them too.

use std::{
    collections::HashMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicI64, Ordering::SeqCst},
    },
};

use esker_events_api::{Change, Error, EventStore};
use esker_nostr::{Event, EventFields, EventId, Filter, Keys, PublicKey};
use parking_lot::RwLock;
use tokio::sync::{Mutex, watch};

use crate::{
    kinds::ROOM_RECORD,
    lists::values,
    rooms::{Edits, Room},
};

/// The records that are asked for at once: at first, and while there are more.
const WINDOWS: [u64; 2] = [4, 256];

#[derive(Default)]
pub(crate) struct Rooms {
    pub(super) own_key: OnceLock<PublicKey>,
    state: RwLock<State>,
    has_records: AtomicBool,
    /// The state has every record up to this offset.
    known_to: AtomicI64,
    /// Locked while records are read.
    reading: Mutex<()>,
    /// Tells of a new record, and of a state that is behind.
    pub(crate) news: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    rooms: HashMap<String, Arc<Room>>,
    /// The number and the id of the last record that was applied.
    number: u64,
    last: Option<EventId>,
    /// The number of the newest record that may exist. While it is greater, the state is behind.
    heard: u64,
}

fn number_of(record: &Event) -> u64 {
    let number = values(record, "n").next().and_then(|number| number.parse().ok());
    number.unwrap_or_default()
}

/// Signs the record with this number.
pub(super) fn record(keys: &Keys, number: u64, edits: &Edits, now: i64) -> Event {
    let content = serde_json::to_string(edits).expect("edits are JSON");
    keys.sign(ROOM_RECORD, now, &[vec!["n", &number.to_string()]], &content)
}

impl State {
    fn apply(&mut self, record: &Event) {
        (self.number, self.last) = (number_of(record), Some(record.id()));
        match serde_json::from_str::<Edits>(&record.content()) {
            Ok(edits) => {
                for (id, edit) in edits {
                    Arc::make_mut(self.rooms.entry(id).or_default()).apply(edit);
                }
            }
            Err(error) => {
                tracing::error!(number = self.number, %error, "ignoring a change of a room that cannot be parsed");
            }
        }
    }
}

impl Rooms {
    /// True once there has been a room.
    pub(crate) fn has_records(&self) -> bool {
        self.has_records.load(SeqCst)
    }

    pub(crate) fn get(&self, id: &str) -> Option<Arc<Room>> {
        self.state.read().rooms.get(id).cloned()
    }

    /// Asks a question about a room. The answer is `false` while the state is behind.
    pub(super) fn ask(&self, id: &str, question: impl FnOnce(Option<&Room>) -> bool) -> bool {
        let state = self.state.read();
        state.heard <= state.number && question(state.rooms.get(id).map(|room| &**room))
    }

    /// All rooms, in the order of their ids.
    pub(crate) fn all(&self) -> Vec<(String, Arc<Room>)> {
        let mut rooms: Vec<_> = self.state.read().rooms.clone().into_iter().collect();
        rooms.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        rooms
    }

    /// The number of rooms, and of records.
    pub(crate) fn sizes(&self) -> (usize, u64) {
        let state = self.state.read();
        (state.rooms.len(), state.number)
    }

    pub(crate) fn is_behind(&self) -> bool {
        let state = self.state.read();
        state.heard > state.number
    }

    /// Applies the records among a commit's changes. It must hear of them before the dispatcher does.
    pub(crate) fn observe(&self, changes: &[Change]) {
        if changes.is_empty() {
            // A fail-over may have lost records.
            let mut state = self.state.write();
            state.heard = state.number + 1;
            self.news.send_replace(());
        }
        for change in changes {
            if let Change::Accepted(accepted) = change
                && accepted.event.kind() == ROOM_RECORD
                && self.own_key.get() == Some(&accepted.event.pubkey())
            {
                self.has_records.store(true, SeqCst);
                let (number, mut state) = (number_of(&accepted.event), self.state.write());
                if number == state.number + 1 && state.heard <= state.number {
                    state.apply(&accepted.event);
                }
                state.heard = state.heard.max(number);
                self.news.send_replace(());
            }
        }
        if let Some(offset) = changes.iter().rev().find_map(Change::offset) {
            self.known_to.fetch_max(offset, SeqCst);
        }
    }

    /// Returns when the state has every record up to an offset that was committed.
    pub(super) async fn catch_up(&self, store: &dyn EventStore, offset: i64) -> Result<(), Error> {
        if offset > self.known_to.load(SeqCst) || self.is_behind() {
            self.read(store).await?;
            self.known_to.fetch_max(offset, SeqCst);
        }
        Ok(())
    }

    /// Applies the records that any node has stored so far.
    pub(crate) async fn read(&self, store: &dyn EventStore) -> Result<(), Error> {
        let Some(own) = self.own_key.get() else {
            return Ok(());
        };
        let (_reading, mut window) = (self.reading.lock().await, WINDOWS[0]);
        loop {
            let (from, last, heard) = {
                let state = self.state.read();
                (state.number, state.last, state.heard)
            };
            // The last record is read again, which shows that the store still has it.
            let numbers = (from..=from + window).map(|number| number.to_string());
            let filter = Filter::default().kinds([ROOM_RECORD]).tag('n', numbers);
            let found = store.query([filter].into()).await?;
            let mut records: Vec<_> = found.into_iter().flat_map(Event::from_canonical).collect();
            records.retain(|record| record.pubkey() == *own);
            records.sort_by_key(number_of);

            let mut state = self.state.write();
            if last.is_some_and(|last| records.iter().all(|record| record.id() != last)) {
                tracing::warn!(
                    "changes to rooms were lost, as happens in a fail-over; reading the rest again"
                );
                *state = State {
                    heard: state.heard.max(state.number),
                    ..State::default()
                };
            } else if records.last().is_some_and(|newest| number_of(newest) > from) {
                self.has_records.store(true, SeqCst);
                for record in &records {
                    if number_of(record) > state.number {
                        state.apply(record);
                    }
                }
                window = WINDOWS[1];
                self.news.send_replace(());
            } else if state.heard == heard || state.heard <= state.number {
                state.heard = state.number;
                return Ok(());
            }
        }
    }
}
