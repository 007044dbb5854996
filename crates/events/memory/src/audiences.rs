//! Files events under their rooms in the in-memory store (STORE-A01 to A04). This store has no indexes, so each lookup
//! scans all rows.
//!
//! A stored event can get its audience later, for example when its parent arrives. It is then moved: removed, and
//! stored again with the audience, under a new offset in the change log.
//!
//! [`Assignment`], which all stores share, makes the decisions. This file supplies the stored events that it asks for,
//! and carries out the moves.

use std::sync::Arc;

use esker_events_api::{
    Accepted, BoxFuture, Change, Error, Page, Query, Reason,
    admission::position,
    audience::{Assignment, Audiences, FoundTargets, PendingMoves, Reaches, TargetLookup},
};
use esker_nostr::{Event, EventFields, EventId};

use crate::{
    rows::Rows,
    store::{MemoryStore, done},
};

impl MemoryStore {
    /// Returns the events of `batch` with their audiences, for the caller to insert.
    ///
    /// It also moves the stored events that get an audience, and appends those moves to `changes`. These are the events
    /// that `lacking` names as still lacking their audience, and their stored children and those of the batch.
    pub(crate) fn assign_in(
        &self,
        rows: &mut Rows,
        batch: Vec<Arc<Event>>,
        lacking: &PendingMoves,
        changes: &mut Vec<Change>,
    ) -> Vec<Arc<Event>> {
        // The store assigns no audiences until `assign` is called, or a batch has an event that already carries a room.
        // From then on, it always does.
        rows.has_audiences |= Assignment::is_needed(&batch);
        if !rows.has_audiences {
            return batch;
        }

        // The targets are the parents of the batch, and the events that it deletes. A removed target still passes on
        // its room.
        let lookup = TargetLookup::new(&batch, lacking);
        let targets = lookup.targets();
        let all = rows.all();
        let stored: Vec<_> = all.iter().map(|(_, event)| Arc::clone(event)).collect();
        let is_missing = |id: &&EventId| stored.iter().all(|event| event.id() != **id);
        let missing: Vec<_> = targets.ids.iter().filter(is_missing).copied().collect();
        let mut assignment = lookup.resolve(FoundTargets {
            stored,
            removed_from_rooms: rows.rooms_of_removed(&missing),
            removed_in_public: rows.removed_in_public(&missing),
        });

        let stored_where =
            |test: &dyn Fn(&Event) -> bool| all.iter().filter(|(_, event)| test(event)).cloned().collect();
        assignment.plan_moves(stored_where(&|event| lacking.ids().contains(&event.id())));

        // A child names its parent in a tag. Each round finds the events with such tags, and so goes one level deeper,
        // until no tags are left.
        while let tags @ [_, ..] = &assignment.next_child_tags()[..] {
            let is_child_tag = &|name, value: &str| tags.iter().any(|tag| (tag.0, &*tag.1) == (name, value));
            assignment.plan_moves(stored_where(&|event| event.any_tag(&mut &is_child_tag)));
        }

        let (moved, batch) = assignment.finish();
        for moved in moved {
            self.remove(rows, [(position(&*moved.from), Reason::Erased)], changes);
            let offset = Some(rows.add(Arc::clone(&moved.to)));
            let event = moved.to;
            changes.push(Change::Accepted(Accepted { offset, event }));
        }
        batch
    }
}

impl Audiences for MemoryStore {
    /// Turns the assignment of audiences on, and moves the events in `lacking` and their children.
    fn assign(&self, lacking: PendingMoves) -> BoxFuture<'_, Result<(), Error>> {
        self.write(move |rows, changes| {
            rows.has_audiences = true;
            self.assign_in(rows, Vec::new(), &lacking, changes);
        })
    }

    fn are_assigned(&self) -> BoxFuture<'_, Result<bool, Error>> {
        done(self.with_rows(|rows| rows.has_audiences))
    }

    /// Returns the former room of each of these events that was removed from one.
    fn of_removed(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<(EventId, String)>, Error>> {
        done(self.with_rows(|rows| rows.rooms_of_removed(&ids)))
    }

    /// Returns those of the ids whose events were public when they were removed.
    fn removed_in_public(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<EventId>, Error>> {
        done(self.with_rows(|rows| rows.removed_in_public(&ids)))
    }

    /// Reads a page of a query. `reach` says for each filter which audiences it covers.
    fn page_within(&self, query: Query, reach: Reaches) -> BoxFuture<'_, Result<Page, Error>> {
        done(self.with_rows(|rows| self.page_of(rows, query, &reach)).flatten())
    }

    fn tidy(&self) -> BoxFuture<'_, Result<(), Error>> {
        done(Ok(()))
    }
}
