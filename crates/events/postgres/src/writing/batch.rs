//! The changes of one transaction.
//!
//! A write collects its added and removed events in a [`Batch`], in memory. [`Batch::statement`] then builds one SQL
//! statement that updates all tables, so that the write needs one round trip.
//!
//! The transaction holds the write lock, so the batch assigns the offsets itself: each added, removed or ephemeral
//! event takes the next one.

mod statement;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use esker_events_api::{
    Accepted, Change, Effects, Options, Reason, Removal, audience,
    indexes::IndexStates,
    keys::Secret,
    quarantine::{Withdrawn, withdrawn},
    sums::SpanStart,
};
use esker_nostr::{Event, EventFields, EventId, PublicKey};

/// The seconds for which an ephemeral event stays in its table. Other relays read it within milliseconds.
pub(super) const EPHEMERAL_KEPT: i64 = 10;

/// The events that a transaction adds and removes.
pub(super) struct Batch<'w> {
    options: &'w Options,
    secret: Secret,
    /// The states of the optional indexes, which decide the index rows of an event.
    pub(super) indexes: IndexStates,
    /// The newest offset before the batch.
    pub(super) first_offset: i64,
    /// The last offset that the batch has assigned, or `first_offset` while it is empty.
    pub(super) newest_offset: i64,
    /// The beginning of the newest span of sums, if it is known.
    pub(super) newest_span: Option<SpanStart>,
    /// The `seq` of each event that was passed to `add` or `note_stored`, so that it can be removed by its id.
    known: HashMap<EventId, i64>,
    /// The events to insert, by `seq`.
    added: BTreeMap<i64, Arc<Event>>,
    /// The stored events whose rows must be deleted, each with its `seq`.
    removed: Vec<(i64, Arc<Event>)>,
    /// The `seq` of every removed event, including those that the batch itself had added.
    removed_seqs: HashSet<i64>,
    /// The entries for the change log, one for each of `removed_seqs`.
    removals: Vec<RemovalRow>,
    /// The ephemeral events with their offsets. Other relays read them from a table of their own.
    ephemeral: Vec<(i64, Arc<Event>)>,
    /// The events that deletion requests remove from the quarantine.
    withdrawn: Vec<Withdrawn>,
    /// The owners who have asked to vanish (NIP-62). Their quarantined events up to the given time are deleted.
    vanished: Vec<(PublicKey, i64)>,
    /// The changes in their order, for the observers.
    pub(super) changes: Vec<Change>,
}

/// A row of `event_removals`: a removal, with what the change log remembers of the event's audience.
struct RemovalRow {
    removal: Removal,
    /// The room that replies to the removed event inherit, if any.
    room: Option<String>,
    /// True if the event had no audience.
    was_public: bool,
}

impl<'w> Batch<'w> {
    pub(super) fn new(
        newest_offset: i64,
        options: &'w Options,
        secret: Secret,
        indexes: IndexStates,
    ) -> Self {
        Self {
            options,
            secret,
            indexes,
            first_offset: newest_offset,
            newest_offset,
            newest_span: None,
            known: HashMap::new(),
            added: BTreeMap::new(),
            removed: Vec::new(),
            removed_seqs: HashSet::new(),
            removals: Vec::new(),
            ephemeral: Vec::new(),
            withdrawn: Vec::new(),
            vanished: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// Records the `seq` of a stored event that the transaction has read, for `remove_known`.
    ///
    /// A `seq` that the batch has removed is ignored. Moving an event into a room removes it and adds it under a new
    /// `seq`, which the old one from the table must not overwrite.
    pub(super) fn note_stored(&mut self, seq: i64, event: &Event) {
        if !self.removed_seqs.contains(&seq) {
            self.known.insert(event.id(), seq);
        }
    }

    /// Passes an ephemeral event to the observers of all relays. It takes an offset, but no query finds it.
    pub(super) fn broadcast(&mut self, event: Arc<Event>) {
        self.newest_offset += 1;
        self.ephemeral.push((self.newest_offset, Arc::clone(&event)));
        self.changes
            .push(Change::Accepted(Accepted { offset: None, event }));
    }

    /// Adds an event to store, under the next offset.
    pub(super) fn add(&mut self, event: Arc<Event>) {
        self.newest_offset += 1;
        let seq = self.newest_offset;
        self.known.insert(event.id(), seq);
        self.changes.push(Change::Accepted(Accepted {
            offset: Some(seq),
            event: Arc::clone(&event),
        }));
        self.added.insert(seq, event);
    }

    /// Notes the quarantined events that a deletion request or a request to vanish covers, so that the statement
    /// deletes them too (STORE-Q03).
    pub(super) fn withdraw(&mut self, request: &Event, effects: &Effects) {
        self.withdrawn.extend(withdrawn(request, effects));
        self.vanished.extend(effects.vanished);
    }

    /// Removes an event that the batch has added or [noted](Self::note_stored).
    pub(super) fn remove_known(&mut self, event: &Arc<Event>, reason: Reason) {
        if let Some(seq) = self.known.get(&event.id()) {
            self.remove(*seq, Arc::clone(event), reason);
        }
    }

    /// Removes an event, unless the batch has done so before.
    pub(super) fn remove(&mut self, seq: i64, event: Arc<Event>, reason: Reason) {
        if !self.removed_seqs.insert(seq) {
            return;
        }

        self.newest_offset += 1;
        let removal = Removal {
            offset: self.newest_offset,
            id: event.id(),
            reason,
            event: Some(event.json().clone()),
        };
        self.removals.push(RemovalRow {
            removal: removal.clone(),
            room: audience::remembered(&event).map(str::to_owned),
            was_public: audience::is_public(&event),
        });
        self.changes.push(Change::Removed(removal));

        // An event that this batch added has no rows to delete yet.
        if self.added.remove(&seq).is_none() {
            self.removed.push((seq, event));
        }
    }
}
