//! The change log of the store in memory, and the positions and states that its readers save.

use esker_events_api::{BoxFuture, ChangeLog, Error, LogPage, LogPosition, PageLimits};

use crate::store::{MemoryStore, done};

impl ChangeLog for MemoryStore {
    fn changes(
        &self,
        after: Option<LogPosition>,
        limits: PageLimits,
    ) -> BoxFuture<'_, Result<LogPage, Error>> {
        done(self.with_rows(|rows| rows.changes(self.epoch, after, limits)))
    }

    fn end(&self) -> BoxFuture<'_, Result<LogPosition, Error>> {
        done(self.with_rows(|rows| LogPosition::new(self.epoch, rows.last_offset())))
    }

    fn position_of(&self, consumer: String) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        done(self.with_rows(|rows| rows.consumers.get(&consumer).copied()))
    }

    fn save(&self, consumer: String, position: LogPosition) -> BoxFuture<'_, Result<(), Error>> {
        done(self.with_rows(|rows| {
            let saved = rows.consumers.entry(consumer).or_insert(position);
            // Within one log, a saved position never moves back.
            if position.continues(saved) {
                *saved = position;
            }
        }))
    }

    fn forget(&self, consumer: String) -> BoxFuture<'_, Result<bool, Error>> {
        done(self.with_rows(|rows| rows.consumers.remove(&consumer).is_some()))
    }

    fn state_of(&self, name: String) -> BoxFuture<'_, Result<Option<Vec<u8>>, Error>> {
        done(self.with_rows(|rows| rows.reader_states.get(&name).cloned()))
    }

    fn states_after(
        &self,
        prefix: String,
        after: String,
    ) -> BoxFuture<'_, Result<esker_events_api::States, Error>> {
        done(self.with_rows(|rows| {
            let next = rows
                .reader_states
                .iter()
                .filter(|(name, _)| name.starts_with(&prefix) && **name > after);
            let mut states: Vec<_> = next.map(|(name, state)| (name.clone(), state.clone())).collect();
            states.sort_unstable();
            states
        }))
    }

    fn save_state(&self, name: String, state: Option<Vec<u8>>) -> BoxFuture<'_, Result<(), Error>> {
        done(self.with_rows(|rows| rows.save_state(name, state)))
    }

    fn flushed(&self, _: i64) -> BoxFuture<'_, Result<(), Error>> {
        done(Ok(()))
    }

    /// A log in memory has no copies, so it never loses commits.
    fn resume_after(&self, _: LogPosition) -> BoxFuture<'_, Result<(), Error>> {
        done(Ok(()))
    }

    fn fork(&self, _: LogPosition) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        done(Ok(None))
    }
}
