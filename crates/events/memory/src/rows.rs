//! The whole state of the in-memory event store, with the lookups that inserts and queries need.
//!
//! Each insert and each removal gets the next offset. A removal remembers its event's room, or that the event was
//! public, so that later replies to the event get the same audience.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Bound,
    sync::Arc,
};

use esker_events_api::{
    Accepted, Change, FactsRequest, Gap, LogPage, LogPosition, PageLimits, Position, Progress, Reason,
    Removal,
    admission::{is_expired, position},
    audience::{self, Reach},
};
use esker_nostr::{Event, EventFields, EventId};

use crate::quarantine::Cases;

/// One stored event and its sequence number.
#[derive(Clone)]
pub(crate) struct Row {
    pub(crate) offset: i64,
    pub(crate) event: Arc<Event>,
}

#[derive(Clone)]
struct LoggedRemoval {
    removed_at: i64,
    removal: Removal,
    /// The room of the removed event.
    room: Option<String>,
}

/// Everything that is stored.
#[derive(Clone, Default)]
pub(crate) struct Rows {
    stored: BTreeMap<Position, Row>,
    last_offset: i64,
    /// The removals in the change log, by offset.
    removals: BTreeMap<i64, LoggedRemoval>,
    /// The offsets of the removals whose events were known to be public.
    public_removals: BTreeSet<i64>,
    /// The removals up to this offset were dropped from the change log. A reader that needs them must start again.
    forgotten_to: i64,
    /// The saved position of each named reader of the change log.
    pub(crate) consumers: HashMap<String, LogPosition>,
    /// The opaque states that readers of the log have saved, by name.
    pub(crate) reader_states: HashMap<String, Vec<u8>>,
    /// The quarantine: removed events that can be restored.
    pub(crate) cases: Cases,
    /// True once the store assigns audiences to its events.
    pub(crate) has_audiences: bool,
}

impl Rows {
    /// The offset of the newest insert or removal.
    pub(crate) fn last_offset(&self) -> i64 {
        self.last_offset
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.stored.values().map(|row| &*row.event)
    }

    /// All stored events, with their offsets.
    pub(crate) fn all(&self) -> Vec<(i64, Arc<Event>)> {
        let rows = self.stored.values();
        rows.map(|row| (row.offset, Arc::clone(&row.event))).collect()
    }

    /// Returns each of these events that was removed from a room, with the latest such room.
    pub(crate) fn rooms_of_removed(&self, ids: &[EventId]) -> Vec<(EventId, String)> {
        let room = |id: &EventId| {
            let mut own = self
                .removals
                .values()
                .filter(|logged| logged.removal.id == *id)
                .rev();
            own.find_map(|logged| Some((*id, logged.room.clone()?)))
        };
        ids.iter().filter_map(room).collect()
    }

    /// Those of these events that were public when they were last removed.
    pub(crate) fn removed_in_public(&self, ids: &[EventId]) -> Vec<EventId> {
        let was_public = |id: &EventId| {
            let last = self.removals.iter().rfind(|(_, logged)| logged.removal.id == *id);
            last.is_some_and(|(offset, _)| self.public_removals.contains(offset))
        };
        ids.iter().copied().filter(was_public).collect()
    }

    /// Stores an event with the next sequence number.
    pub(crate) fn add(&mut self, event: Arc<Event>) -> i64 {
        self.last_offset += 1;
        self.stored.insert(
            position(&*event),
            Row {
                offset: self.last_offset,
                event,
            },
        );
        self.last_offset
    }

    /// Removes an event, and logs the removal. Returns the removal for the store's observers, with the event's JSON.
    pub(crate) fn remove(&mut self, position: &Position, reason: Reason, now: i64) -> Option<Removal> {
        let Row { event, .. } = self.stored.remove(position)?;
        self.last_offset += 1;
        let removal = Removal {
            offset: self.last_offset,
            id: event.id(),
            reason,
            event: None,
        };

        if self.has_audiences && audience::is_public(&event) {
            self.public_removals.insert(removal.offset);
        }
        let room = audience::remembered(&event).map(str::to_owned);
        self.removals.insert(
            removal.offset,
            LoggedRemoval {
                removed_at: now,
                removal: removal.clone(),
                room,
            },
        );

        Some(Removal {
            event: Some(event.json().clone()),
            ..removal
        })
    }

    pub(crate) fn save_state(&mut self, name: String, state: Option<Vec<u8>>) {
        match state {
            Some(state) => self.reader_states.insert(name, state),
            None => self.reader_states.remove(&name),
        };
    }

    /// Forgets the removals before a time.
    pub(crate) fn forget_removals(&mut self, before: i64) {
        while let Some(entry) = self
            .removals
            .first_entry()
            .filter(|entry| entry.get().removed_at < before)
        {
            self.forgotten_to = entry.remove().removal.offset;
            self.public_removals.remove(&self.forgotten_to);
        }
    }

    /// Returns a page of the change log, after a reader's position or from the beginning. `epoch` identifies this
    /// store's log.
    pub(crate) fn changes(&self, epoch: u64, after: Option<LogPosition>, limits: PageLimits) -> LogPage {
        let start = after.unwrap_or_else(|| LogPosition::start(epoch, self.last_offset));
        // The reader needs only the removals after `removals_after`, because it never saw the events that were removed
        // before it began. It must start again if its position is not in this log, or if such a removal was dropped.
        if start.epoch() != epoch || start.removals_after() > self.last_offset {
            return LogPage::StartAgain(Gap::OtherLog);
        }
        if start.removals_after() < self.forgotten_to {
            return LogPage::StartAgain(Gap::Forgotten);
        }

        let accepted = self.stored.values().map(|row| {
            Change::Accepted(Accepted {
                offset: Some(row.offset),
                event: Arc::clone(&row.event),
            })
        });
        let removed = self.removals.range(start.removals_after() + 1..);
        let removed = removed.map(|(_, logged)| Change::Removed(logged.removal.clone()));
        let mut changes: Vec<_> = accepted
            .chain(removed)
            .filter(|change| change.offset() > Some(start.offset()))
            .collect();
        changes.sort_unstable_by_key(Change::offset);

        // The page ends after the change that reaches a limit, so it has at least one change if any exists.
        let mut bytes = 0;
        let fitting = changes.iter().take(limits.events.max(1)).take_while(|change| {
            let fits = bytes < limits.bytes.max(1);
            bytes += change.json_bytes();
            fits
        });
        let fitting = fitting.count();
        let is_end = fitting == changes.len();
        changes.truncate(fitting);

        let last = changes.last().and_then(Change::offset);
        // A full page continues after its last change. The last page moves the position to the end of the log.
        let next = start.at(last.filter(|_| !is_end).unwrap_or(self.last_offset));
        LogPage::Changes {
            changes,
            next,
            is_end,
        }
    }

    /// Returns the positions of the events for which `reason` gives a reason to remove them, each with that reason.
    pub(crate) fn removable(&self, reason: impl Fn(&Event) -> Option<Reason>) -> Vec<(Position, Reason)> {
        let found = |(position, row): (&Position, &Row)| Some((*position, reason(&row.event)?));
        self.stored.iter().filter_map(found).collect()
    }

    /// Returns the stored events that are needed to decide which events of an incoming batch to store.
    pub(crate) fn facts(&self, request: &FactsRequest) -> Vec<Arc<Event>> {
        let rows = self.stored.values();
        let included = rows.filter(|row| request.includes(&row.event));
        included.map(|row| row.event.clone()).collect()
    }

    /// Returns the next row of a query's result, and advances the progress to it. An event counts against the
    /// limit of every unfinished filter that it matches (STORE-F07). Events that have expired by `expired_by`
    /// are left out.
    ///
    /// `reach` limits each filter to public events or certain rooms, and an empty list limits nothing.
    pub(crate) fn next(
        &self,
        progress: &mut Progress,
        reach: &[Reach],
        expired_by: Option<i64>,
    ) -> Option<&Row> {
        let open = (0..progress.filters.len())
            .filter(|index| progress.is_open(*index))
            .collect::<Vec<_>>();
        if open.is_empty() {
            return None;
        }

        let after = progress.after.map_or(Bound::Unbounded, Bound::Excluded);
        for (position, row) in self.stored.range((after, Bound::Unbounded)) {
            // `as_of` is the newest offset when the query began, so that all its pages see the same events.
            let accepted_later = progress.as_of.is_some_and(|as_of| row.offset > as_of);
            let hidden = expired_by.is_some_and(|now| is_expired(row.event.expiration(), now));
            if accepted_later || hidden {
                continue;
            }

            let mut selected = false;
            for index in &open {
                if progress.filters[*index].matches(&*row.event)
                    && Reach::at(reach, *index).contains(&*row.event)
                {
                    progress.remaining[*index] -= 1;
                    selected = true;
                }
            }
            if selected {
                progress.after = Some(*position);
                return Some(row);
            }
        }
        None
    }
}
