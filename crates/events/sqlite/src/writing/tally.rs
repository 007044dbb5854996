//! Counts the events and bytes of each kind with every write, so that statistics are cheap (STORE-K01). The
//! sums of ids are updated at the same time.
//!
//! A write collects its changes to both in a [`Tally`], and stores them once at its end.

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, params},
};
use esker_events_api::{kinds::KindChanges, sums::SumChanges};
use esker_nostr::Event;

use crate::sums;

/// The changes of one write to the figures, and to the sums of ids.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    kinds: KindChanges,
    sums: SumChanges,
}

impl Tally {
    /// Changes of the figures alone.
    pub(crate) fn of_kinds(kinds: KindChanges) -> Self {
        Self {
            kinds,
            ..Self::default()
        }
    }

    pub(crate) fn stored(&mut self, event: &Event) {
        self.kinds.add(event, 1);
        self.sums.add(event);
    }

    pub(crate) fn removed(&mut self, event: &Event) {
        self.kinds.add(event, -1);
        self.sums.remove(event);
    }

    /// Adds another tally.
    pub(crate) fn absorb(&mut self, other: Self) {
        for (kind, figures) in other.kinds.iter() {
            self.kinds.change(kind, figures);
        }
        self.sums.absorb(other.sums);
    }

    /// Writes the changes to the stored figures and sums. Call it after writing the index rows, because splitting a
    /// large range of the sums reads them.
    pub(crate) fn write(&self, sql: &Connection) -> Result<(), Error> {
        let mut statement = sql.prepare_cached(
            "INSERT INTO esker_event_kinds (kind, events, bytes, room_events) VALUES (?1, ?2, ?3, ?4)
             ON CONFLICT (kind) DO UPDATE SET events = events + ?2, bytes = bytes + ?3, room_events = room_events + ?4",
        )?;
        for (kind, [events, bytes, of_rooms]) in self.kinds.iter() {
            statement.execute(params![kind, events, bytes, of_rooms])?;
        }
        sums::write(sql, &self.sums)
    }
}
