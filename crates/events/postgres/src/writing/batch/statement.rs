//! Builds the one statement that writes a batch. Rows are sent as one array for each column.

use std::sync::Arc;

use esker_events_api::{
    Address,
    damage::checksum,
    keys::{self, Key},
    kinds::KindChanges,
    sums::SumChanges,
    vanish,
};
use esker_nostr::{Event, EventFields, kind};

use super::{Batch, EPHEMERAL_KEPT};
use crate::{
    figures, lists,
    parameters::{Parameters, rows_of, with},
    rows, sums,
};

impl Batch<'_> {
    /// Builds one statement that writes the whole batch, with a `WITH` clause for each table's change.
    /// Returns `None` if nothing changes.
    pub(in crate::writing) fn statement(&self) -> Option<(String, Parameters<'_>)> {
        if self.newest_offset == self.first_offset {
            return None;
        }

        let now = self.options.clock.now();
        let mut parameters = Parameters::default();
        let mut parts = Vec::new();

        if !self.added.is_empty() {
            parts.push(self.insert_events(&mut parameters));
            let events = self.added.iter().map(|(seq, event)| (*seq, &**event));
            parts.extend(lists::insert(events, self.secret, &mut parameters));

            // A request to vanish gets a row only if it addresses this relay.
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

        // If sums change, the statement returns the spans that have become too large, which the next write splits. It
        // refers to the part just pushed by the name that `with` gives it: `part_0`, `part_1` and so on.
        let returning = sums.map(|sums| {
            parts.push(sums);
            format!(
                " RETURNING {}",
                sums::select_too_large(&format!("part_{}", parts.len() - 1))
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

    /// Builds the insert of the added events. `id_rest` has the 24 bytes of the id that `id_order` lacks.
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

    /// Returns the changes that the batch makes to the sums of ids (STORE-N02).
    fn sums(&self) -> SumChanges {
        let mut changes = SumChanges::default();
        self.added.values().for_each(|event| changes.add(&**event));
        self.removed
            .iter()
            .for_each(|(_, event)| changes.remove(&**event));

        // All changes in the newest span become one, which saves the server a search for each.
        if let Some(start) = self.newest_span {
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
