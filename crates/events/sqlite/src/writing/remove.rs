//! Removes events from every table, in the writer's transaction.

use std::sync::Arc;

use bytes::Bytes;
use esker_db_sqlite::{
    Error, Savepoint,
    rusqlite::{self, Connection, params},
};
use esker_events_api::{Change, Reason, Removal, audience};
use esker_nostr::{Canonical, Event, EventFields, kind};

use crate::{
    damage,
    keys::Secret,
    log::add_removal,
    rows,
    tag_index::removed,
    vanishing::Vanishing,
    view::newest_offset,
    writing::{AppliedChanges, SharedState, added::Added},
};

impl SharedState {
    /// Removes up to [`SLICE`](super::SLICE) events. Returns how many of them had not already vanished, and the
    /// changes.
    pub(crate) fn remove_slice(
        &self,
        savepoint: &mut Savepoint<'_>,
        seqs: &[i64],
        reason: Reason,
    ) -> Result<(u64, Vec<Change>), Error> {
        // This call makes the memtable catch up with the committed events, which must happen before the write changes
        // anything. Its result is not needed.
        Added::of(savepoint, &self.memtable)?;
        let sql = savepoint.connection();
        let before = newest_offset(sql)?;
        let remover = Remover {
            sql,
            secret: self.secret,
            now: self.options.clock.now(),
        };
        let vanishing = Vanishing::read(sql)?;

        let mut stored = 0;
        let mut applied = AppliedChanges {
            changes: Vec::with_capacity(seqs.len()),
            ..AppliedChanges::default()
        };
        for &seq in seqs {
            let Some(json) = fetch(sql, seq)? else { continue };
            let has_vanished = vanishing.hides(sql, seq, Canonical::new(&json))?;
            stored += u64::from(!has_vanished);
            let reason = if has_vanished { Reason::Vanished } else { reason };

            let event = parse_stored(json)?;
            remover.remove(seq, &event, reason, &mut applied)?;
        }

        applied.tally.write(sql)?;
        let memtable = Arc::clone(&self.memtable);
        let newest = newest_offset(sql)?;
        // Removals use up offsets, so the memtable must advance although it gets no rows.
        savepoint.after_commit(move || memtable.add_committed(before, newest, &[]));
        Ok((stored, applied.changes))
    }
}

/// Removes events in one write.
pub(super) struct Remover<'c> {
    pub(super) sql: &'c Connection,
    pub(super) secret: Secret,
    /// The time that the change log records for the removals.
    pub(super) now: i64,
}

impl Remover<'_> {
    /// Removes the stored event at the offset `seq`, and records that in the change log and in `applied`.
    pub(super) fn remove(
        &self,
        seq: i64,
        event: &Event,
        reason: Reason,
        applied: &mut AppliedChanges,
    ) -> Result<(), Error> {
        let Self { sql, secret, now } = *self;
        sql.prepare_cached("DELETE FROM esker_events WHERE seq = ?1")?
            .execute([seq])?;
        // Delete the event's index rows. A request to vanish (NIP-62) has an extra row if it was honoured, and the last
        // argument includes that row. Deleting a missing row is harmless.
        for row in rows::of(event, seq, secret, event.kind() == kind::VANISH) {
            rows::delete(sql, &row)?;
        }
        // The tag index keeps its rows until a later merge, so the event is only marked as removed there.
        removed::set(sql, seq, true)?;
        applied.tally.removed(event);

        // The log keeps the event's room, because replies belong to the room of their parent, even if they arrive after its
        // removal.
        let room = audience::remembered(event);
        applied.changes.push(Change::Removed(Removal {
            offset: add_removal(sql, (event.id(), room), audience::is_public(event), reason, now)?,
            id: event.id(),
            reason,
            event: Some(event.json().clone()),
        }));
        Ok(())
    }
}

/// The JSON of a stored event, if it is stored and intact.
pub(crate) fn fetch(sql: &Connection, seq: i64) -> Result<Option<Bytes>, Error> {
    let mut statement = sql.prepare_cached("SELECT json, checksum FROM esker_events WHERE seq = ?1")?;
    let mut rows = statement.query(params![seq])?;
    let Some(row) = rows.next()? else { return Ok(None) };
    let (json, is_intact) = damage::read(row);
    Ok(is_intact.then(|| Bytes::copy_from_slice(json)))
}

/// A stored event, parsed.
pub(crate) fn parse_stored(json: Bytes) -> Result<Event, Error> {
    Event::from_canonical(json).map_err(|error| {
        let damaged =
            rusqlite::Error::FromSqlConversionFailure(0, rusqlite::types::Type::Blob, Box::new(error));
        Error::from(damaged)
    })
}
