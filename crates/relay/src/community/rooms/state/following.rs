//! Keeps a node's [`Rooms`] up to date with the stored records (RELAY-57).
//!
//! There are three ways, from the cheapest to the most expensive:
//!
//! 1. [`Rooms::observe`] gets each commit, and applies a record if it has the next number.
//! 2. [`Rooms::read`] queries the records that the observer has missed, by their numbers.
//! 3. `loading.rs` rebuilds the state from all records. `read` does that at the start, after a gap in the numbers, and
//!    after a fail-over, which may have lost the last records.

use std::sync::atomic::Ordering::SeqCst;

use esker_events_api::{Change, Error};
use esker_nostr::{Event, EventFields, Filter, PublicKey};

use super::{Rooms, RoomsState, number_of};
use crate::{community::rooms::loading, kinds::ROOM_RECORD, node::Node};

/// The number of records that the first query of `Rooms::read` asks for, and each further one.
const FIRST_WINDOW: u64 = 4;
const NEXT_WINDOW: u64 = 256;
/// The most times that one `Rooms::read` loads all records. In a damaged file, two queries may never agree.
const MAX_LOADS: u32 = 4;
const TOO_MANY_LOADS: &str = "the records of the rooms differ from one query to the next; run `esker check`";

/// The result of one query for the next records.
enum ReadProgress {
    /// The store has no further record, and the observer has reported none since the query began.
    CaughtUp,
    /// The query has found nothing, but the observer has heard of a record meanwhile.
    Overtaken,
    /// New records were applied, and more may follow.
    Advanced,
    /// A new record is missing or unreadable. Only loading all records shows which rooms that affects.
    Gap,
    /// The store no longer has the last applied record.
    RolledBack,
}

impl RoomsState {
    /// Applies those of these sorted records that are new. Stops and returns `false` at a gap in the numbers, or at an
    /// unreadable record.
    fn apply_consecutive(&mut self, records: &[Event]) -> bool {
        records.iter().all(|record| {
            let number = number_of(record);
            number <= self.last_number || number == self.last_number + 1 && self.apply(record)
        })
    }
}

impl Rooms {
    /// Applies the records among a commit's changes. Call this before the commit's events are sent to subscribers,
    /// so that a removed member gets no later event.
    pub(crate) fn observe(&self, changes: &[Change]) {
        let has_first_held = self.held_authors.observe(changes);
        if self.reserved.observe(changes) || has_first_held {
            self.news.send_replace(());
        }

        if changes.is_empty() {
            // An empty list announces a fail-over, which may have lost records.
            let mut state = self.state.write();
            // Pretending that another record exists marks the state as behind, until `read` has checked the store.
            state.newest_heard = state.last_number + 1;
            self.news.send_replace(());
        }

        for change in changes {
            if let Change::Accepted(accepted) = change
                && accepted.event.kind() == ROOM_RECORD
                && self.own_key.get() == Some(&accepted.event.pubkey())
            {
                self.has_records.store(true, SeqCst);
                let number = number_of(&accepted.event);
                let mut state = self.state.write();
                if number == state.last_number + 1 && !state.is_behind() {
                    state.apply(&accepted.event);
                }
                state.newest_heard = state.newest_heard.max(number);
                self.news.send_replace(());
            }
        }

        if let Some(offset) = changes.iter().rev().find_map(Change::offset) {
            self.complete_up_to_offset.fetch_max(offset, SeqCst);
        }
    }

    /// Makes sure that the state has every record up to `offset`, which must be committed already.
    pub(crate) async fn catch_up(&self, node: &Node, offset: i64) -> Result<(), Error> {
        if offset > self.complete_up_to_offset.load(SeqCst) || self.is_behind() {
            self.read(node).await?;
            self.complete_up_to_offset.fetch_max(offset, SeqCst);
        }
        Ok(())
    }

    /// Applies the records that any node has stored so far.
    pub(crate) async fn read(&self, node: &Node) -> Result<(), Error> {
        Box::pin(self.reserved.load(&*node.store)).await?;
        let Some(own) = node.settings().own_key else {
            return Ok(());
        };
        self.own_key.get_or_init(|| own);

        let mut is_loaded = self.is_loaded.lock().await;
        let mut window = FIRST_WINDOW;
        let mut loads = 0;
        loop {
            if !*is_loaded {
                loads += 1;
                if loads > MAX_LOADS {
                    return Err(Error::Engine(TOO_MANY_LOADS.into()));
                }
                self.load_all(node, own).await?;
                *is_loaded = true;
            }

            match self.read_next(node, own, window).await? {
                ReadProgress::CaughtUp => return Ok(()),
                ReadProgress::Overtaken => {}
                ReadProgress::Advanced => window = NEXT_WINDOW,
                ReadProgress::Gap => {
                    window = NEXT_WINDOW;
                    *is_loaded = false;
                }
                ReadProgress::RolledBack => *is_loaded = false,
            }
        }
    }

    /// Replaces the state with the result of all stored records.
    async fn load_all(&self, node: &Node, own: PublicKey) -> Result<(), Error> {
        Box::pin(self.held_authors.load(&*node.store)).await?;
        let loaded = loading::load(node, own).await?;
        self.has_records.fetch_or(loaded.last_number > 0, SeqCst);

        let mut state = self.state.write();
        // The new state counts as behind if it has fewer records than this node knew of, until `read_next` confirms it.
        *state = RoomsState {
            newest_heard: state.newest_heard.max(state.last_number),
            ..loaded
        };
        self.news.send_replace(());
        Ok(())
    }

    /// Queries and applies the records with the next `window` numbers.
    async fn read_next(&self, node: &Node, own: PublicKey, window: u64) -> Result<ReadProgress, Error> {
        let (from, last_applied, heard_before_query) = {
            let state = self.state.read();
            (state.last_number, state.last_applied, state.newest_heard)
        };

        // The query includes the last applied record, to check that the store still has it.
        let numbers = (from + 1..=from + window).chain(last_applied.map(|record| record.number));
        let filter = Filter::default()
            .kinds([ROOM_RECORD])
            .tag('n', numbers.map(|number| number.to_string()));
        let found = node.store.query([filter].into()).await?;
        let mut records: Vec<_> = found.iter().filter_map(loading::intact).collect();
        records.retain(|record| record.pubkey() == own);
        records.sort_by_key(number_of);

        let mut state = self.state.write();
        if last_applied.is_some_and(|last| records.iter().all(|record| record.id() != last.id)) {
            tracing::warn!("changes to rooms were lost, as happens in a fail-over; reading the rest again");
            return Ok(ReadProgress::RolledBack);
        }

        if records.last().is_some_and(|newest| number_of(newest) > from) {
            self.has_records.store(true, SeqCst);
            let progress = if state.apply_consecutive(&records) {
                ReadProgress::Advanced
            } else {
                ReadProgress::Gap
            };
            self.news.send_replace(());
            return Ok(progress);
        }

        if state.newest_heard != heard_before_query && state.is_behind() {
            return Ok(ReadProgress::Overtaken);
        }
        state.newest_heard = state.last_number;
        Ok(ReadProgress::CaughtUp)
    }
}
