//! The changes of one transaction, and the statement that writes them.
//!
//! A write collects its added and removed events in a `Batch`, in memory. `Batch::statement` then builds one SQL
//! statement that updates all tables, so that the write needs one round trip.
//!
//! The *change log* is the sequence of the store's changes, and an *offset* is a position in it. The tables call an
//! offset `seq`, and a stored event's `seq` identifies its rows. The transaction holds the write lock, so the batch
//! assigns the offsets itself: each added, removed or ephemeral event takes the next one.
//!
//! - An *observer* is a callback that gets the changes of each commit.
//! - An event's *audience* is its room (NIP-29 group). A *public* event has none.
//! - The *quarantine* keeps events that were taken out of the store, for example by a ban, and can be put back.
//! - A *run* is a range of events, by time and id, whose ids have a stored sum, for reconciliations (NIP-77).
//!
//! The methods that build SQL bind values through `Parameters`: a call such as `parameters.bigints(values)` adds an
//! array, and returns its placeholder. Rows are sent as one array for each column.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use esker_events_api::{
    Accepted, Address, Change, Effects, Options, Reason, Removal, audience,
    damage::checksum,
    indexes::IndexStates,
    keys::{self, Key, Secret},
    kinds::KindChanges,
    quarantine::{Withdrawn, withdrawn},
    sums::{RunStart, SumChanges},
    vanish,
};
use esker_nostr::{Event, EventFields, EventId, PublicKey, kind};

use crate::{
    figures, lists,
    parameters::{Parameters, rows_of, with},
    rows, sums,
};

/// The seconds for which an ephemeral event stays in its table. Other relays read it within milliseconds.
pub(super) const EPHEMERAL_KEPT: i64 = 10;

/// The events that a transaction adds and removes.
pub(super) struct Batch<'w> {
    options: &'w Options,
    /// The store's key for hashing tags and addresses into the 64-bit values that the indexes have.
    secret: Secret,
    /// The states of the optional indexes, which decide the index rows of an event.
    pub(super) indexes: IndexStates,
    /// The newest offset before the batch.
    pub(super) first_offset: i64,
    /// The last offset that the batch has assigned, or `first_offset` while it is empty.
    pub(super) newest_offset: i64,
    /// The beginning of the newest run of sums, if it is known.
    pub(super) newest_run: Option<RunStart>,
    /// The `seq` of each event that was passed to `add` or `know`, so that it can be removed by its id.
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
            newest_run: None,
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
    pub(super) fn know(&mut self, seq: i64, event: &Event) {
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

    /// Removes an event that the batch has added or [knows](Self::know).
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

    /// Builds one statement that writes the whole batch, with a `WITH` clause for each table's change.
    /// Returns `None` if nothing changes.
    pub(super) fn statement(&self) -> Option<(String, Parameters<'_>)> {
        if self.newest_offset == self.first_offset {
            return None;
        }

        let now = self.options.clock.now();
        let mut parameters = Parameters::default();
        let mut parts = Vec::new();

        if !self.added.is_empty() {
            parts.push(self.insert_events(&mut parameters));
            let events = self.added.iter().map(|(seq, event)| (*seq, &**event));
            // A replaceable event, such as a contact list, has one row in `event_lists` for all of its tags.
            parts.extend(lists::insert(events, self.secret, &mut parameters));

            // `rows::of` derives an event's index rows, for its tags and for the targets of a request. Its last
            // argument asks for the row of a request to vanish, which is added only if the request addresses this
            // relay.
            let relay_urls = &self.options.relay_urls;
            let rows = |(seq, event): (&i64, &Arc<Event>)| {
                rows::of(
                    event,
                    *seq,
                    (self.secret, &self.indexes),
                    vanish::honours(event, relay_urls),
                )
            };
            let mut added: Vec<_> = self.added.iter().flat_map(rows).collect();
            // The server inserts rows faster in index order.
            added.sort_unstable_by_key(|row| row.columns[0]);
            parts.extend(rows::insert(&added, &mut parameters));
        }

        if !self.removed.is_empty() {
            let seqs = parameters.bigints(self.removed.iter().map(|(seq, _)| *seq).collect());
            parts.push(format!("DELETE FROM {{schema}}.events WHERE seq = ANY ({seqs})"));
            // The index rows to delete are derived again from the event. Any request to vanish may have a row, as the
            // store may have had another URL when it arrived.
            let rows = |(seq, event): &(i64, Arc<Event>)| {
                rows::of(
                    event,
                    *seq,
                    (self.secret, &self.indexes),
                    event.kind() == kind::VANISH,
                )
            };
            let removed: Vec<_> = self.removed.iter().flat_map(rows).collect();
            parts.extend(rows::delete(&removed, &mut parameters));
        }

        if !self.removals.is_empty() {
            parts.push(self.insert_removals(now, &mut parameters));
        }
        if !self.ephemeral.is_empty() {
            parts.extend(self.pass_on_ephemeral(now, &mut parameters));
        }
        if !self.withdrawn.is_empty() || !self.vanished.is_empty() {
            parts.push(self.delete_withdrawn(&mut parameters));
        }

        parts.extend(self.tally(&mut parameters));
        let sums = sums::update(&self.sums(), &mut parameters);

        // If sums change, the statement returns the runs that have become too large, which the next write splits. It
        // refers to the part just pushed by the name that `with` gives it: `part_0`, `part_1` and so on.
        let returning = sums.map(|sums| {
            parts.push(sums);
            format!(
                " RETURNING {}",
                sums::returning(&format!("part_{}", parts.len() - 1))
            )
        });

        // The main statement advances the newest offset, in the single row of `event_log`.
        let parts = with(&parts);
        let offset = parameters.bigint(self.newest_offset);
        let returning = returning.unwrap_or_default();
        let sql = format!("{parts} UPDATE {{schema}}.event_log SET last_offset = {offset}{returning}");
        Some((sql, parameters))
    }

    /// Builds the insert of the removals into the change log. `was_public` is stored as null until the store assigns
    /// audiences (`has_audiences`), because the flag is not reliable before that.
    fn insert_removals<'b>(&'b self, now: i64, parameters: &mut Parameters<'b>) -> String {
        let removals = || self.removals.iter().map(|row| &row.removal);
        let rooms = self
            .removals
            .iter()
            .map(|row| row.room.clone().map(String::into_bytes));
        let columns = [
            parameters.bigints(removals().map(|removal| removal.offset).collect()),
            parameters.byteas(removals().map(|removal| &removal.id.0[..]).collect()),
            parameters.texts(removals().map(|removal| removal.reason.name()).collect()),
            parameters.optional_byteas(rooms.collect()),
            parameters.booleans(self.removals.iter().map(|row| row.was_public).collect()),
        ];

        let columns = columns.join(", ");
        let now = parameters.bigint(now);
        format!(
            "INSERT INTO {{schema}}.event_removals (seq, id, reason, room, time, was_public) \
             SELECT r.seq, r.id, r.reason, r.room, {now}, \
             CASE WHEN (SELECT has_audiences FROM {{schema}}.event_log) THEN r.was_public END \
             FROM unnest({columns}) r (seq, id, reason, room, was_public)"
        )
    }

    /// Builds the deletion of the quarantined events that a request names by id or address, or whose owner vanishes. A
    /// request affects only events of its own `owner`, up to the time `until`. `OFFSET 0` keeps the planner from
    /// flattening a look-up into a join.
    fn delete_withdrawn<'b>(&'b self, parameters: &mut Parameters<'b>) -> String {
        let named = || self.withdrawn.iter();
        let vanished = || self.vanished.iter();
        let named = [
            parameters.byteas(named().map(|named| &named.key[..]).collect()),
            parameters.byteas(named().map(|named| &named.owner.0[..]).collect()),
            parameters.bigints(named().map(|named| named.until).collect()),
        ];
        let vanished = [
            parameters.byteas(vanished().map(|(owner, _)| &owner.0[..]).collect()),
            parameters.bigints(vanished().map(|(_, until)| *until).collect()),
        ];

        let named = named.join(", ");
        let vanished = vanished.join(", ");
        let held = "SELECT id, owner, time FROM {schema}.event_quarantine q";
        format!(
            "DELETE FROM {{schema}}.event_quarantine WHERE id = ANY (ARRAY(\
               SELECT f.id FROM unnest({named}) n (key, owner, until) CROSS JOIN LATERAL (\
                 {held} WHERE q.id = n.key UNION ALL {held} WHERE q.address = n.key OFFSET 0) f \
               WHERE f.owner = n.owner AND f.time <= n.until \
               UNION ALL SELECT f.id FROM unnest({vanished}) v (owner, until) CROSS JOIN LATERAL (\
                 {held} WHERE q.owner = v.owner AND q.time <= v.until OFFSET 0) f))"
        )
    }

    /// Builds the insert of the batch's ephemeral events, and the deletion of those older than `EPHEMERAL_KEPT`.
    fn pass_on_ephemeral<'b>(&'b self, now: i64, parameters: &mut Parameters<'b>) -> [String; 2] {
        let columns = [
            parameters.bigints(self.ephemeral.iter().map(|(seq, _)| *seq).collect()),
            parameters.byteas(
                self.ephemeral
                    .iter()
                    .map(|(_, event)| &event.json()[..])
                    .collect(),
            ),
        ];

        let columns = columns.join(", ");
        let old = parameters.bigint(now - EPHEMERAL_KEPT);
        let now = parameters.bigint(now);
        [
            format!("DELETE FROM {{schema}}.ephemeral_events WHERE time < {old}"),
            format!(
                "INSERT INTO {{schema}}.ephemeral_events (seq, json, time) SELECT e.*, {now} FROM unnest({columns}) e"
            ),
        ]
    }

    /// Builds the insert of the added events. The less obvious columns are:
    ///
    /// - `time` and `id_order`: the event's sort key. `id_order` is made from the id's first 8 bytes.
    /// - `id_rest`: the id's other 24 bytes.
    /// - `author`: the first 8 bytes of the public key.
    /// - `mark`: a check value that tells apart authors who share those 8 bytes.
    /// - `address`: the hash of the address of a replaceable or addressable event.
    fn insert_events<'b>(&'b self, parameters: &mut Parameters<'b>) -> String {
        let events = || self.added.iter().map(|(seq, event)| (*seq, event));
        let keys = || events().map(|(seq, event)| Key::of(&**event, seq));
        let address = |event: &Event| Address::of(event).map(|address| self.secret.address(&address));
        let columns = [
            parameters.bigints(keys().map(|key| key.seq).collect()),
            parameters.bigints(keys().map(|key| key.time).collect()),
            parameters.bigints(keys().map(|key| key.id_order).collect()),
            parameters.bigints(events().map(|(_, event)| keys::author(event.pubkey())).collect()),
            parameters.kinds(events().map(|(_, event)| event.kind())),
            parameters.optional_bigints(events().map(|(_, event)| event.expiration()).collect()),
            parameters.optional_bigints(events().map(|(_, event)| address(event)).collect()),
            parameters.byteas(events().map(|(_, event)| &event.stored()[..]).collect()),
            parameters.ints(
                events()
                    .map(|(_, event)| rows::mark(event.pubkey(), self.secret))
                    .collect(),
            ),
            parameters.ints(events().map(|(_, event)| checksum(event.stored())).collect()),
            parameters.optional_byteas(events().map(|(_, event)| Some(rows::id_rest(event))).collect()),
        ];

        format!(
            "INSERT INTO {{schema}}.events (seq, time, id_order, author, kind, expires, address, json, mark, checksum, id_rest) \
             SELECT * FROM {} e",
            rows_of(&columns)
        )
    }

    /// Returns the changes that the batch makes to the runs' sums of ids (STORE-N02).
    fn sums(&self) -> SumChanges {
        let mut changes = SumChanges::default();
        self.added.values().for_each(|event| changes.add(&**event));
        self.removed
            .iter()
            .for_each(|(_, event)| changes.remove(&**event));

        // All changes in the newest run become one, which saves the server a search for each.
        if let Some(start) = self.newest_run {
            changes.merge_from(start);
        }
        changes
    }

    /// Builds the update of each kind's event count and size (STORE-K01), if they change.
    fn tally(&self, parameters: &mut Parameters<'_>) -> Option<String> {
        let mut kinds = KindChanges::default();
        self.added.values().for_each(|event| kinds.add(event, 1));
        self.removed.iter().for_each(|(_, event)| kinds.add(event, -1));
        figures::add(&kinds, parameters)
    }
}
