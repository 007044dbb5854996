//! Checks, stores and undoes the operators' changes (RELAY-10).
//!
//! A [`Change`] is checked against the newest settings, and appended to the stream of settings as a [`Record`]. The
//! changes of one action commit together. Each call returns once this node has applied them (`settings_stream.rs`).

use std::collections::HashMap;

use esker_coord_runtime::Error;
use esker_events_api::{Filters, Targets};
use esker_nostr::{Event, EventFields as _, EventId, Filter, text::without_secret_keys};

use super::Node;
use crate::settings::{Action, Change, Operator, Record, Subject, Target, Value, key_of};

pub(crate) const CHANGES_PER_ACTION: usize = 500;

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

impl Node {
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
        if changes.len() > CHANGES_PER_ACTION {
            return Err(ChangeError::Invalid(format!(
                "at most {CHANGES_PER_ACTION} entries can be changed at once"
            )));
        }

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
            // If a ban was repeated, the operator may have given the later number, but its case has that of the first
            // ban.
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

    /// As [`change`](Self::change), but also commits the records that `unchecked` derives from the checked change and
    /// its time.
    pub(crate) async fn change_with(
        &self,
        by: Operator,
        change: Change,
        unchecked: impl FnOnce(&Change, i64) -> Vec<Record>,
    ) -> Result<i64, ChangeError> {
        let change = self.check(by, change).await?;
        let at = self.clock.now();
        let mut records = unchecked(&change, at);
        records.insert(0, Record::Change { change, by, at });
        self.store_action(records).await
    }

    /// Checks and stores all of these changes as one action, or none of them. The records in `unchecked` commit with
    /// them, unchecked. Returns the number of the first change.
    pub(crate) async fn change_all(
        &self,
        by: Operator,
        changes: Vec<Change>,
        unchecked: Vec<Record>,
    ) -> Result<i64, ChangeError> {
        let records = self.checked_records(by, changes).await?;
        self.store_action([records, unchecked].concat()).await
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

    /// True if a change of the settings may change the lists of the relay's members and rooms.
    pub(crate) fn signs_lists(&self) -> bool {
        self.extensions.membership.signs_lists(&self.settings())
    }

    /// Stores records as one action, together with the lists that they change.
    pub(crate) async fn store_action(&self, records: Vec<Record>) -> Result<i64, ChangeError> {
        let records = Record::together(records);
        if self.signs_lists() {
            return self.change_in_turn(|_| Ok(records)).await;
        }
        Ok(self.publish(records).await?)
    }

    /// Removes an entry's allowance, or its ban if `allowed` is false. `entry` is a change without a value. Returns the
    /// change's number, or `None` if there was nothing to remove. An entry that the configuration lists cannot be
    /// lifted.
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
        let mut unchecked = Vec::new();
        let mut readmitted = Vec::new();
        for number in numbers {
            let made = settings
                .stored
                .history
                .undoable(*number)
                .map_err(ChangeError::Invalid)?;
            let made = settings.stored.history.undo_target(made);
            if made.removed_expired_member(at) {
                return Err(ChangeError::Invalid(format!(
                    "change {number} removed a membership whose time is over; add the member again instead"
                )));
            }

            // Only the change that restores the entry's earlier value is checked. The rights of a deleted role and the
            // end of a membership commit with it, unchecked.
            let mut undoing = made.undoing().into_iter();
            changes.extend(undoing.next());
            unchecked.extend(undoing.map(|change| Record::Change { change, by, at }));
            unchecked.extend(settings.earlier_end(made));
            readmitted.extend(key_of(made.change.subject, &made.change.entry).map(|key| (key, made.at)));
        }
        readmitted.retain(|(key, _)| !settings.is_member(key) && !settings.is_banned(key));

        let number = self.change_all(by, changes, unchecked).await?;
        self.extensions.membership.reinstate(self, readmitted).await?;
        Ok(number)
    }

    /// Waits until the leader has hidden, restored or deleted the events of a change, and of all changes before it.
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
