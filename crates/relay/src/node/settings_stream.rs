//! Follows the stream of settings, and applies its records to this node's snapshot (RELAY-10).
//!
//! Operators know a record by its *number*. Numbers equal offsets, unless the stream has records that were copied from
//! another store, which keep their numbers (`journal.rs`).
//!
//! A record that is unreadable or missing might have been a ban. While there is one, the relay is closed to everybody
//! but the operators that the configuration names.

use std::{convert::Infallible, sync::Arc, time::Duration};

use esker_coord_runtime::{Cell, Error, Outcome, Table, engine};

use super::{
    Node, SETTINGS_STREAM,
    journal::{self, Condition, JournalCursor, JournalEntry},
};
use crate::settings::{Record, StoredSettings};

/// The longest wait for a wake, which may be lost.
const WAKE_TIMEOUT: Duration = Duration::from_secs(5);

const OUT_OF_ORDER: &str = "the records of the settings are out of order; run `esker check`";

/// A node's position in the stream of settings.
#[derive(Default)]
pub(super) struct StreamPosition {
    /// The last record that was read.
    cursor: JournalCursor,
    /// Maps offsets to numbers. Each pair has an offset, and the difference to add from that offset on. With
    /// `[(5, 100)]`, offset 4 has the number 4, and offset 6 has the number 106.
    shifts: Vec<(i64, i64)>,
    /// True if a record was read that an older release has written without a checksum.
    has_unsealed: bool,
}

impl StreamPosition {
    fn note(&mut self, entry: &JournalEntry) {
        self.has_unsealed |= entry.condition == Condition::Unsealed;

        // If this offset is read for a second time, the shifts from it on are outdated.
        while self.shifts.pop_if(|(from, _)| *from >= entry.offset).is_some() {}
        let shift = entry.number - entry.offset;
        if self.shifts.last().map_or(0, |(_, shift)| *shift) != shift {
            self.shifts.push((entry.offset, shift));
        }
    }
}

impl Node {
    /// Applies the records that any node has stored so far.
    pub(crate) async fn read_changes(&self) -> Result<(), Error> {
        let mut reading = self.stream_position.lock().await;

        // Work on a copy of the cursor, so that after an error the same records are read again.
        let mut cursor = reading.cursor.clone();
        let mut changed_settings = None::<StoredSettings>;
        let mut has_started_over = false;
        loop {
            let Some(page) = cursor.next_page(&self.stream).await? else {
                // The stream has lost the last record that was read, so start over. If that happens again, the stream
                // is damaged.
                if std::mem::replace(&mut has_started_over, true) {
                    return Err(Error::database(OUT_OF_ORDER, Outcome::Aborted));
                }
                tracing::warn!(
                    offset = cursor.offset,
                    "changes to the settings were lost, as happens in a fail-over; check `esker changes`, and repeat the missing ones"
                );
                cursor = JournalCursor::default();
                changed_settings = Some(StoredSettings::new(self.extensions.membership.annex()));
                continue;
            };
            if page.is_empty() {
                break;
            }

            for entry in page {
                reading.note(&entry);
                self.apply(&entry, &mut changed_settings);
            }
        }

        if let Some(mut changed_settings) = changed_settings {
            changed_settings.forget_old_actions(self.clock.now(), self.settings().undo_seconds());
            if let Some(number) = changed_settings.unreadable.first() {
                tracing::error!(
                    "record {number} of the settings cannot be read, so the relay is closed to all but the operators of its \
                     configuration; run `esker check`"
                );
            }
            self.swap_settings(|settings| {
                settings.stored = Arc::new(changed_settings);
                true
            });
        }

        reading.cursor = cursor;
        Ok(())
    }

    /// Returns the last offset that the stream has assigned. `None` if it does not exist, or the store does not expose
    /// its rows.
    async fn stream_counter(&self) -> Result<Option<i64>, Error> {
        let Some(tables) = engine(&self.coordination).tables() else {
            return Ok(None);
        };
        // `Table::Stream` has one row for this stream, whose first cell is the counter.
        let start = Table::Stream.cursor(None);
        let rows = tables
            .read(Table::Stream, SETTINGS_STREAM.to_owned(), start)
            .await?;
        Ok(rows.first().and_then(|row| row[0].integer()))
    }

    /// Returns the offset of the last record, if damage has put it beyond the stream's counter. New records would then get
    /// lower offsets, and nobody would read them.
    async fn offset_beyond_counter(&self) -> Result<Option<i64>, Error> {
        let offset = self.stream_position.lock().await.cursor.offset;
        let newest = self.stream_counter().await?;
        Ok(newest.filter(|newest| *newest < offset).map(|_| offset))
    }

    /// Advances the stream's counter to the last record, so that new records follow it.
    pub(crate) async fn repair_counter(&self) -> Result<(), Error> {
        if let Some(offset) = self.offset_beyond_counter().await?
            && let Some(tables) = engine(&self.coordination).tables()
        {
            let rows = vec![vec![Cell::Integer(offset)]];
            tables
                .write(Table::Stream, SETTINGS_STREAM.to_owned(), rows)
                .await?;
        }
        Ok(())
    }

    /// As [`read_changes`](Self::read_changes), but also closes the relay if the stream does not end where its counter says.
    pub(crate) async fn load_changes(&self) -> Result<(), Error> {
        let newest = self.stream_counter().await?;
        self.read_changes().await?;
        let JournalCursor { offset, number, .. } = self.stream_position.lock().await.cursor;

        // Either records are missing between the last one and the counter, or the last one lies beyond the counter.
        // Marking the next number as unreadable closes the relay.
        if newest.is_some_and(|newest| journal::is_gap(offset, newest))
            || self.offset_beyond_counter().await?.is_some()
        {
            tracing::error!(
                "the last records of the settings are missing or misplaced, so the relay is closed; run `esker check`"
            );
            self.swap_settings(|settings| {
                Arc::make_mut(&mut settings.stored)
                    .unreadable
                    .insert_mut(number + 1);
                true
            });
        }
        Ok(())
    }

    /// Applies a record to `next`. If the record changes the settings and `next` is `None`, it first copies the present
    /// settings into `next`.
    fn apply(&self, entry: &JournalEntry, next: &mut Option<StoredSettings>) {
        let number = entry.number;
        if entry.condition == Condition::Damaged {
            tracing::error!(
                "record {number} of the settings is damaged, but its second copy applies; run `esker check --repair`"
            );
        }

        let present = || StoredSettings::clone(&self.settings().stored);
        match serde_json::from_str(&entry.json) {
            // The stream also records each use of a single-use token, which changes no setting.
            Ok(Record::Used { token }) => self.tokens.lock().add(token, number, entry.created_at),
            Ok(record) => next.get_or_insert_with(present).apply(number, record),
            Err(_) if entry.condition == Condition::Unreadable => {
                next.get_or_insert_with(present).unreadable.insert_mut(number);
            }
            Err(_) => tracing::warn!(number, "ignoring a settings change that cannot be parsed"),
        }
    }

    /// True if this node has read a record without a checksum.
    pub(crate) async fn has_unsealed_records(&self) -> bool {
        self.stream_position.lock().await.has_unsealed
    }

    /// Reads the new records, and returns the number of the one at an offset, or 0 for `None`.
    pub(super) async fn number_of(&self, offset: Option<i64>) -> Result<i64, Error> {
        self.read_changes().await?;
        let reading = self.stream_position.lock().await;
        let number = |offset: i64| {
            let shift = reading.shifts.iter().rfind(|(from, _)| *from <= offset);
            offset + shift.map_or(0, |(_, shift)| *shift)
        };
        Ok(offset.map_or(0, number))
    }

    /// Applies each new record as it arrives. It returns only if the store fails.
    pub(crate) async fn follow_changes(&self) -> Result<Infallible, Error> {
        let mut wakes = self.stream.listen().await?;
        loop {
            self.read_changes().await?;
            wakes.recv_timeout(WAKE_TIMEOUT).await?;
        }
    }

    /// Appends records in one commit, without checking them, and applies them on this node. Returns the first's number.
    pub(crate) async fn publish(&self, records: impl Into<Vec<Record>>) -> Result<i64, Error> {
        let events = journal::new_events(&records.into())?;
        let offsets = self.stream.publish_batch(events).await?;
        self.number_of(offsets.first().copied()).await
    }
}
