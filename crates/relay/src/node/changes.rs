//! Reads and writes the stream of the operators' changes (RELAY-10).

use std::{convert::Infallible, sync::Arc, time::Duration};

use esker_coord_api::{Error, Payload};
use esker_events_api::{Filters, Targets};
use esker_nostr::{Event, EventId, Filter, text::without_secret_keys};

use super::Node;
use crate::settings::{Action, Change, Operator, Record, Stored, Subject, Target, Value};

/// The records that are read at once.
const PAGE: i64 = 1000;

/// The longest wait for a wake, since one may be lost.
const WAKE_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// The write turn with the relay's lists failed.
    #[error("the change could not be stored: {0}")]
    Turn(#[from] esker_events_turn::TurnError),
}

impl Node {
    /// Applies the records that any node has stored so far.
    pub(crate) async fn read_changes(&self) -> Result<(), Error> {
        let mut read_to = self.read_to.lock().await;
        let (mut offset, mut next) = (*read_to, None::<Stored>);
        loop {
            // Each page begins with the last record that was applied, which shows that the stream still has it.
            let page = self.stream.read_since((offset - 1).max(0), PAGE).await?;
            if offset > 0 && page.first().is_none_or(|known| known.offset != offset) {
                tracing::warn!(
                    offset,
                    "changes to the settings were lost, as happens in a fail-over; check `esker changes`, and repeat the missing ones"
                );
                (offset, next) = (0, Some(Stored::default()));
                continue;
            }
            let page = &page[usize::from(offset > 0)..];
            let Some(last) = page.last() else { break };
            offset = last.offset;
            for event in page {
                match event.payload_as() {
                    Ok(Record::Used { token }) => {
                        self.tokens.lock().add(token, event.offset, event.created_at);
                    }
                    Ok(record) => {
                        let next = next.get_or_insert_with(|| Stored::clone(&self.settings().stored));
                        next.apply(event.offset, record);
                    }
                    Err(error) => {
                        tracing::warn!(offset = event.offset, %error, "ignoring a settings change that cannot be parsed");
                    }
                }
            }
        }
        self.swap(|settings| next.map(|next| settings.stored = Arc::new(next)).is_some());
        *read_to = offset;
        Ok(())
    }

    /// Applies each new record, until the store fails.
    pub(crate) async fn follow_changes(&self) -> Result<Infallible, Error> {
        let mut wakes = self.stream.listen().await?;
        loop {
            self.read_changes().await?;
            wakes.recv_timeout(WAKE_TIMEOUT).await?;
        }
    }

    /// Stores records together, and returns the offset of the first when they are in force on this node.
    pub(crate) async fn publish(&self, records: impl IntoIterator<Item = Record>) -> Result<i64, Error> {
        let payloads: Result<Vec<_>, _> = records.into_iter().map(|record| Payload::json(&record)).collect();
        let offsets = self.stream.publish_batch(payloads?).await?;
        self.read_changes().await?;
        Ok(offsets[0])
    }

    /// Checks a change against the newest settings, and returns it in the form in which it would be stored.
    pub(crate) async fn check(&self, by: Operator, change: Change) -> Result<Change, ChangeError> {
        let mut change = change.checked().map_err(ChangeError::Invalid)?;
        let event = match Target::of(&change) {
            Some(Target::Event(id)) => self.find(id).await?,
            _ => None,
        };
        self.read_changes().await?;
        if change.subject == Subject::Quarantine
            && let Ok(number) = change.entry.parse()
        {
            change.entry = self.settings().stored.case_of_change(number).to_string();
        }
        if let Some(Target::Author(key)) = Target::of(&change)
            && change.denies()
            && self.settings().signs_lists()
            && self.rooms.own_key.get() == Some(&key)
        {
            return Err(ChangeError::Invalid(
                "this is the relay's own key, which signs the lists of members and rooms".into(),
            ));
        }
        let allowed = self.settings().may(by, Action::Change(&change, event.as_ref()));
        allowed.map(|()| change).map_err(ChangeError::Invalid)
    }

    /// The event with this id, in the store or in the quarantine.
    pub(crate) async fn find(&self, id: EventId) -> Result<Option<Event>, esker_events_api::Error> {
        let mut found = self
            .store
            .query(Filters::from([Filter::default().ids([id])]))
            .await?;
        if let Some(quarantine) = self.store.quarantine().filter(|_| found.is_empty()) {
            let targets = Targets {
                ids: vec![id],
                addresses: Vec::new(),
            };
            found.extend(quarantine.find(targets).await?.into_iter().map(|held| held.json));
        }
        Ok(found.pop().and_then(|json| Event::from_canonical(json).ok()))
    }

    /// Stores a change, and returns its offset when it is in force on this node.
    pub(crate) async fn change(&self, by: Operator, change: Change) -> Result<i64, ChangeError> {
        self.change_with(by, change, |_, _| Vec::new()).await
    }

    /// The same, with further records that follow from the checked change and its time.
    pub(crate) async fn change_with(
        &self,
        by: Operator,
        change: Change,
        others: impl FnOnce(&Change, i64) -> Vec<Record>,
    ) -> Result<i64, ChangeError> {
        let (change, at) = (self.check(by, change).await?, self.clock.now());
        let mut records = others(&change, at);
        records.insert(0, Record::Change { change, by, at });
        if self.settings().signs_lists() {
            return self.change_members(|_| Ok(records)).await;
        }
        Ok(self.publish(records).await?)
    }

    /// Takes back that an entry is allowed, or that it is banned. `None` if it is not.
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

    /// Brings back what was there before the change at an offset, by a new change.
    pub(crate) async fn undo(&self, by: Operator, offset: i64) -> Result<i64, ChangeError> {
        self.read_changes().await?;
        let settings = self.snapshot();
        let made = settings.stored.undoable(offset).map_err(ChangeError::Invalid)?;
        let (mut changes, end) = (made.undoing(), settings.earlier_end(made));
        let first = changes.remove(0);
        let others = |_: &Change, at| {
            changes
                .into_iter()
                .map(|change| Record::Change { change, by, at })
                .chain(end)
                .collect()
        };
        self.change_with(by, first, others).await
    }

    /// Returns when the leader has hidden, restored or deleted the events of a change, and of all before it.
    pub(crate) async fn carried_out(&self, offset: i64) {
        self.wait_for(|settings| settings.stored.pending.range(..=offset).next().is_none())
            .await;
    }
}
