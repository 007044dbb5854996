//! Reads and writes the stream of the operators' changes (RELAY-10).
//!
//! Operators change the relay's settings while it runs. A `Change` sets the value of one *entry*: it bans a key, for
//! example. It is checked against the newest settings, and appended to a durable stream as a *record*. Every *node*
//! (one of the relay's processes) applies the records in order to its own copy, `Settings::stored`, which overrides the
//! configuration. The changes that one form or command makes are an *action*, and commit together.
//!
//! A record's *offset* is its position in the stream, and the stream's *counter* is the last offset that it has
//! assigned. Operators know a record by its *number*. Numbers equal offsets, unless the stream has records that were
//! copied from another store, which keep their numbers (`journal.rs`).
//!
//! A record that is unreadable or missing might have been a ban. While `Stored::unreadable` has such a number, the
//! relay is *closed* to everybody but the operators that the configuration names.
//!
//! `Node::settings` and `Node::snapshot` both return the current settings. `Node::swap` edits a copy of them, and
//! installs that copy if its closure returns `true`.

use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

use esker_coord_runtime::{Cell, Error, Outcome, Table, engine};
use esker_events_api::{Filters, Targets};
use esker_nostr::{Event, EventFields as _, EventId, Filter, text::without_secret_keys};

use super::{
    Node, SETTINGS_STREAM,
    journal::{self, Condition, JournalCursor, JournalEntry},
};
use crate::settings::{Action, Change, Operator, Record, Stored, Subject, Target, Value, key_of};

/// The most changes of one action.
pub(crate) const TOGETHER: usize = 500;

/// The longest wait for a wake, the store's hint that the stream has new records. A wake may be lost.
const WAKE_TIMEOUT: Duration = Duration::from_secs(5);

const OUT_OF_ORDER: &str = "the records of the settings are out of order; run `esker check`";

/// The reason why a setting was not changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The change is not allowed, or makes no sense.
    #[error("{}", without_secret_keys(.0))]
    Invalid(String),
    /// The coordination store failed.
    #[error("the change could not be stored: {0}")]
    Store(#[from] Error),
    /// The event store failed.
    #[error("the event could not be read: {0}")]
    Events(#[from] esker_events_api::Error),
    /// The transaction that stores the change together with the relay's lists of members and rooms failed.
    #[error("the change could not be stored: {0}")]
    Turn(#[from] esker_events::TurnError),
}

/// A node's position in the stream of settings.
#[derive(Default)]
pub(super) struct StreamPosition {
    /// The last record that was read.
    cursor: JournalCursor,
    /// Maps offsets to numbers. Each pair has an offset, and the difference to add from that offset on. With
    /// `[(5, 100)]`, offset 4 has the number 4, and offset 6 has the number 106.
    shifts: Vec<(i64, i64)>,
    /// True if an *unsealed* record was read: one that an older release has written without a checksum.
    has_unsealed: bool,
}

impl StreamPosition {
    /// Updates `shifts` and `has_unsealed` for a record that was read.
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
        let mut reading = self.reading.lock().await;

        // Work on a copy of the cursor, so that after an error the same records are read again. `next` holds the new
        // settings, and stays `None` until a record changes them.
        let mut cursor = reading.cursor.clone();
        let mut next = None::<Stored>;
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
                // Begin with empty settings. The annex is the membership feature's part of them, such as the invites.
                next = Some(Stored::new(self.extensions.membership.annex()));
                continue;
            };
            if page.is_empty() {
                break;
            }

            for entry in page {
                reading.note(&entry);
                self.apply(&entry, &mut next);
            }
        }

        if let Some(mut next) = next {
            next.forget_old_actions(self.clock.now(), self.settings().undo_seconds());
            if let Some(number) = next.unreadable.first() {
                tracing::error!(
                    "record {number} of the settings cannot be read, so the relay is closed to all but the operators of its \
                     configuration; run `esker check`"
                );
            }
            self.swap(|settings| {
                settings.stored = Arc::new(next);
                true
            });
        }

        reading.cursor = cursor;
        Ok(())
    }

    /// Reads the stream's counter. Returns `None` if the stream does not exist, or the store does not expose its rows.
    async fn newest_offset(&self) -> Result<Option<i64>, Error> {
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
        let offset = self.reading.lock().await.cursor.offset;
        let newest = self.newest_offset().await?;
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
        let newest = self.newest_offset().await?;
        self.read_changes().await?;
        let JournalCursor { offset, number, .. } = self.reading.lock().await.cursor;

        // Either records are missing between the last one and the counter, or the last one lies beyond the counter.
        // Marking the next number as unreadable closes the relay.
        if newest.is_some_and(|newest| journal::is_gap(offset, newest))
            || self.offset_beyond_counter().await?.is_some()
        {
            tracing::error!(
                "the last records of the settings are missing or misplaced, so the relay is closed; run `esker check`"
            );
            self.swap(|settings| {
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
    fn apply(&self, entry: &JournalEntry, next: &mut Option<Stored>) {
        let number = entry.number;
        if entry.condition == Condition::Damaged {
            tracing::error!(
                "record {number} of the settings is damaged, but its second copy applies; run `esker check --repair`"
            );
        }

        let present = || Stored::clone(&self.settings().stored);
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
        self.reading.lock().await.has_unsealed
    }

    /// Reads the new records, and returns the number of the one at an offset, or 0 for `None`.
    pub(super) async fn number_of(&self, offset: Option<i64>) -> Result<i64, Error> {
        self.read_changes().await?;
        let reading = self.reading.lock().await;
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

    /// Checks a change against the newest settings, and returns it in the form in which it would be stored.
    pub(crate) async fn check(&self, by: Operator, change: Change) -> Result<Change, ChangeError> {
        let mut checked = self.check_each(by, vec![change]).await?;
        checked.remove(0).map_err(ChangeError::Invalid)
    }

    /// As [`check`](Self::check), for several changes. The result has, for each change, its checked form or the reason
    /// for refusing it.
    pub(crate) async fn check_each(
        &self,
        by: Operator,
        changes: Vec<Change>,
    ) -> Result<Vec<Result<Change, String>>, ChangeError> {
        if changes.len() > TOGETHER {
            return Err(ChangeError::Invalid(format!(
                "at most {TOGETHER} entries can be changed at once"
            )));
        }

        // Validate and normalise each change by itself.
        let changes: Vec<_> = changes.into_iter().map(Change::checked).collect();
        // Whether an operator may ban or allow an event can depend on that event, so load those that the changes name.
        let id = |change: &Change| Target::of(change)?.event();
        let events = self
            .find_all(changes.iter().flatten().filter_map(id).collect())
            .await?;

        self.read_changes().await?;
        // The relay's own key must not be banned (RELAY-54). A running relay has loaded it, but a CLI command has not.
        if self.snapshot().own_key.is_none() {
            self.read_own_key().await?;
        }
        let settings = self.snapshot();

        let check = |mut change: Change| {
            // The events that a ban hides wait in the quarantine, as a *case* that has the ban's number. If the ban was
            // repeated, the operator may have given the later number, so replace it with that of the first ban.
            if change.subject == Subject::Quarantine
                && let Ok(number) = change.entry.parse()
            {
                change.entry = settings.stored.case_of_change(number).to_string();
            }
            if let Some(Target::Author(key)) = Target::of(&change)
                && change.denies()
                && self.signs_lists()
                && settings.own_key == Some(key)
            {
                return Err("this is the relay's own key, which signs the lists of members and rooms".into());
            }

            // Finally, check that the operator has the right to make this change.
            let event = id(&change).and_then(|id| events.get(&id));
            settings.may(by, Action::Change(&change, event)).map(|()| change)
        };
        Ok(changes.into_iter().map(|change| change.and_then(check)).collect())
    }

    /// The event with this id, in the store or in the quarantine, where banned events wait until they are deleted.
    pub(crate) async fn find(&self, id: EventId) -> Result<Option<Event>, esker_events_api::Error> {
        Ok(self.find_all(vec![id]).await?.remove(&id))
    }

    /// As `find`, for several ids.
    pub(super) async fn find_all(
        &self,
        mut ids: Vec<EventId>,
    ) -> Result<HashMap<EventId, Event>, esker_events_api::Error> {
        let mut found = HashMap::new();
        if !ids.is_empty() {
            let filters = Filters::from([Filter::default().ids(ids.iter().copied())]);
            let events = self
                .store
                .query(filters)
                .await?
                .into_iter()
                .flat_map(Event::from_canonical);
            found.extend(events.map(|event| (event.id(), event)));
            ids.retain(|id| !found.contains_key(id));
        }

        if let Some(quarantine) = self.store.quarantine().filter(|_| !ids.is_empty()) {
            let held = quarantine
                .find(Targets {
                    ids,
                    addresses: Vec::new(),
                })
                .await?;
            found.extend(held.iter().filter_map(|held| Some((held.id, held.event()?))));
        }
        Ok(found)
    }

    /// Checks and stores a change that the operator `by` makes. Returns its number, once it is in force on this node.
    pub(crate) async fn change(&self, by: Operator, change: Change) -> Result<i64, ChangeError> {
        self.change_with(by, change, |_, _| Vec::new()).await
    }

    /// As [`change`](Self::change), but also commits the records that `others` derives from the checked change and its
    /// time.
    pub(crate) async fn change_with(
        &self,
        by: Operator,
        change: Change,
        others: impl FnOnce(&Change, i64) -> Vec<Record>,
    ) -> Result<i64, ChangeError> {
        let change = self.check(by, change).await?;
        let at = self.clock.now();
        let mut records = others(&change, at);
        records.insert(0, Record::Change { change, by, at });
        self.store_action(records).await
    }

    /// Checks and stores all of these changes as one action, or none of them. The records in `others` commit with them,
    /// unchecked. Returns the number of the first change.
    pub(crate) async fn change_all(
        &self,
        by: Operator,
        changes: Vec<Change>,
        others: Vec<Record>,
    ) -> Result<i64, ChangeError> {
        let records = self.checked_records(by, changes).await?;
        self.store_action([records, others].concat()).await
    }

    /// Checks all of these changes, of which there must be at least one, and returns their records.
    pub(super) async fn checked_records(
        &self,
        by: Operator,
        changes: Vec<Change>,
    ) -> Result<Vec<Record>, ChangeError> {
        if changes.is_empty() {
            return Err(ChangeError::Invalid("nothing is selected".into()));
        }
        let checked = self.check_each(by, changes).await?;
        let at = self.clock.now();
        let records = checked
            .into_iter()
            .map(|change| change.map(|change| Record::Change { change, by, at }));
        records.collect::<Result<_, _>>().map_err(ChangeError::Invalid)
    }

    /// True if a change of the settings may change one of the relay's *lists*: the signed events in which it publishes
    /// its members and rooms.
    pub(crate) fn signs_lists(&self) -> bool {
        self.extensions.membership.signs_lists(&self.settings())
    }

    /// Stores records as one action, together with the lists that they change.
    pub(crate) async fn store_action(&self, records: Vec<Record>) -> Result<i64, ChangeError> {
        let records = Record::together(records);
        if self.signs_lists() {
            // A turn is a transaction that can write both the stream and the events of the lists.
            return self.change_in_turn(|_| Ok(records)).await;
        }
        Ok(self.publish(records).await?)
    }

    /// Removes an entry's allowance, or its ban if `allowed` is false. Returns the change's number, or `None` if there
    /// was nothing to remove.
    ///
    /// `entry` is the change that does so: it names the entry, and has no value. An entry that the configuration lists
    /// cannot be lifted.
    pub(crate) async fn lift(
        &self,
        by: Operator,
        entry: Change,
        allowed: bool,
    ) -> Result<Option<i64>, ChangeError> {
        let change = entry.checked().map_err(ChangeError::Invalid)?;
        self.read_changes().await?;

        let settings = self.snapshot();
        if let Some(reason) = settings.listed_in_configuration(&change, allowed) {
            return Err(ChangeError::Invalid(reason));
        }

        match settings.stored.get(change.subject, &change.entry) {
            Some(value) if matches!(value, Value::Allowed(_)) == allowed => {
                self.change(by, change).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Undoes the changes with these numbers, by new changes that restore the earlier values.
    pub(crate) async fn undo(&self, by: Operator, numbers: &[i64]) -> Result<i64, ChangeError> {
        self.read_changes().await?;
        let settings = self.snapshot();
        let at = self.clock.now();

        let mut changes = Vec::new();
        let mut others = Vec::new();
        let mut undone = Vec::new();
        for number in numbers {
            let made = settings
                .stored
                .history
                .undoable(*number)
                .map_err(ChangeError::Invalid)?;
            let made = settings.stored.history.reversed_by_undo(made);
            if made.has_lapsed(at) {
                return Err(ChangeError::Invalid(format!(
                    "change {number} removed a membership whose time is over; add the member again instead"
                )));
            }

            // The first change of `undoing` restores the entry's earlier value, and is checked. If that brings back a
            // deleted role, further changes restore the role's rights. For a member, `earlier_end` restores the time at
            // which the membership was to end. Those records commit with the first, unchecked.
            let mut undoing = made.undoing().into_iter();
            changes.extend(undoing.next());
            others.extend(undoing.map(|change| Record::Change { change, by, at }));
            others.extend(settings.earlier_end(made));
            undone.extend(key_of(made.change.subject, &made.change.entry).map(|key| (key, made.at)));
        }
        undone.retain(|(key, _)| !settings.is_member(key) && !settings.is_banned(key));

        let number = self.change_all(by, changes, others).await?;
        self.extensions.membership.reinstate(self, undone).await?;
        Ok(number)
    }

    /// Waits until the leader has hidden, restored or deleted the events of a change, and of all changes before it.
    ///
    /// The leader is the node that does the relay's background work. `pending` holds the effects that it has yet to
    /// carry out, ordered by the numbers of their changes.
    pub(crate) async fn carried_out(&self, number: i64) {
        self.wait_for(|settings| {
            settings
                .stored
                .pending
                .first()
                .is_none_or(|(first, _)| *first > number)
        })
        .await;
    }
}
