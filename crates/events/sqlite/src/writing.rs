//! Inserts events in the writer's transaction.
//!
//! For each event, [`admission::decide`] consults the stored events through [`FileFacts`]. If it keeps the event, the
//! events that it replaces or deletes are removed, and its own rows are written. Each event of a batch gets an
//! [`Outcome`] for its sender, and causes [`Change`]s for the store's observers.
//!
//! The rows of the tag index enter the memtable only after the commit. Until then, [`Added`] lets a transaction find
//! its own events. A [`Tally`] collects the write's changes to the statistics and to the sums of ids.

pub(crate) mod added;
mod audience_assignment;
pub(crate) mod facts;
pub(crate) mod quarantine_rows;
pub(crate) mod remove;
pub(crate) mod tally;

use std::{borrow::Cow, sync::Arc};

use esker_db_sqlite::{
    Error, PageReserve, Priority, Savepoint,
    rusqlite::{Connection, params},
};
use esker_events_api::{
    Accepted, Change, Options, Outcome, Reason,
    admission::{self, Decision},
    audience::{self, Assignment, PendingMoves},
    damage::checksum,
    versions::VersionRules,
};
use esker_nostr::{Canonical, Event, EventFields, PublicKey, kind};

use crate::{
    audiences,
    event_cache::EventCache,
    keys::{self, Secret},
    rows,
    tag_index::{Memtable, rows::TagRows, segments::Segments, shards::SHARDS},
    vanishing::{UnfinishedVanish, Vanishing},
    view::newest_offset,
    writing::{added::Added, facts::FileFacts, remove::remove, tally::Tally},
};

/// The most events that one write removes, unless a single event removes more.
pub(crate) const SLICE: usize = 250;

/// The parts of the store that every write and every query uses.
#[derive(Clone)]
pub(crate) struct SharedState {
    pub(crate) options: Arc<Options>,
    pub(crate) version_rules: Arc<VersionRules>,
    pub(crate) secret: Secret,
    pub(crate) memtable: Arc<Memtable>,
    pub(crate) event_cache: Arc<EventCache>,
    /// The memtable's capacity, in rows. Above it, each write flushes at least as many rows as it adds.
    pub(crate) waiting_tag_rows: usize,
}

/// The result of inserting a batch of events.
pub(crate) struct BatchResult {
    /// The outcome of each event, in the order of the input.
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) changes: Vec<Change>,
    /// The newest `seq` after the batch.
    pub(crate) newest: i64,
    /// True if events that vanished with this batch, or earlier, still have rows.
    pub(crate) is_vanishing: bool,
}

/// The results of a batch's events so far.
#[derive(Default)]
struct Batch {
    outcomes: Vec<Outcome>,
    changes: Vec<Change>,
    tally: Tally,
    /// The tag index rows of the stored events.
    rows: Vec<TagRows>,
}

impl Batch {
    /// Adds the outcome and the effects of an event of the input.
    fn absorb(&mut self, outcome: Outcome, result: EventResult) {
        self.outcomes.push(outcome);
        self.absorb_effects(result);
    }

    /// Adds effects that have no outcome, such as those of moving a stored event into a room.
    fn absorb_effects(&mut self, result: EventResult) {
        self.changes.extend(result.changes);
        self.tally.absorb(result.tally);
        self.rows.extend(result.rows);
    }

    /// Appends a later batch. `self` has only the effects of moving stored events into rooms, so it is empty if it has
    /// no changes.
    fn followed_by(mut self, later: Self) -> Self {
        if self.changes.is_empty() {
            return later;
        }
        self.outcomes.extend(later.outcomes);
        self.changes.extend(later.changes);
        self.tally.absorb(later.tally);
        self.rows.extend(later.rows);
        self
    }
}

/// What one event has changed, dropped with its savepoint if the event fails.
#[derive(Default)]
struct EventResult {
    tally: Tally,
    changes: Vec<Change>,
    rows: Option<TagRows>,
}

impl SharedState {
    /// Inserts a batch in the writer's transaction (STORE-W08).
    ///
    /// The events share one savepoint, because each savepoint copies every page that changes in it. If an
    /// event fails, the batch is repeated with a savepoint for each event, so that the others are stored.
    ///
    /// `pending_moves` names stored events that still need an audience. They get it before the new events are inserted.
    pub(crate) fn insert_batch(
        &self,
        savepoint: &mut Savepoint<'_>,
        events: &[Arc<Event>],
        pending_moves: &PendingMoves,
        priority: Priority,
    ) -> Result<BatchResult, Error> {
        let now = self.options.clock.now();
        // Events that come from another store may bring their rooms. This store then starts to assign audiences too.
        if Assignment::is_needed(events) {
            audiences::switch_on(savepoint.connection())?;
        }

        let added = Added::of(savepoint, &self.memtable)?;
        let before = newest_offset(savepoint.connection())?;
        let mut vanishing = Vanishing::read(savepoint.connection())?;

        // Give the new events their audiences. A stored event that gets one, such as a reply whose parent is in this
        // batch, is removed and stored again.
        let mut moves = Batch::default();
        let mut events = Cow::Borrowed(events);
        if added.has_audiences.get() {
            let sql = savepoint.connection();
            let facts = FileFacts {
                sql,
                segments: &Segments::read(sql, &self.memtable.segments)?,
                secret: self.secret,
                vanishing,
                memtable: &self.memtable,
                added: &added,
                cached_version: None,
            };
            events = Cow::Owned(self.assign_audiences(&facts, (&events, pending_moves), now, &mut moves)?);
        }

        let events = &*events;
        let together = self.insert_in_one_savepoint(savepoint, &added, events, priority, now, &mut vanishing);
        let batch = match together {
            Ok(batch) => batch,
            // SQLite rolled back the whole transaction.
            Err(error) if savepoint.connection().is_autocommit() => return Err(error),
            Err(_) => self.insert_one_by_one(savepoint, &added, events, priority, now, &mut vanishing)?,
        };

        // Write the tally, and make space in the memtable for the new rows.
        let Batch {
            outcomes,
            changes,
            tally,
            rows,
        } = moves.followed_by(batch);
        tally.write(savepoint.connection())?;
        self.flush_if_full(savepoint, rows.iter().map(|event| event.tags.len()).sum())?;

        // The memtable cannot roll back, so it gets the new rows only after the commit. They belong to the events with
        // `before < seq <= newest`.
        let newest = rows.last().map_or(before, |event| event.shared.key.seq);
        if newest > before {
            let memtable = Arc::clone(&self.memtable);
            savepoint.after_commit(move || memtable.add_committed(before, newest, &rows));
        }

        Ok(BatchResult {
            outcomes,
            changes,
            newest,
            is_vanishing: vanishing.any,
        })
    }

    /// Inserts all events in one savepoint, which is rolled back if any of them fails.
    fn insert_in_one_savepoint(
        &self,
        savepoint: &mut Savepoint<'_>,
        added: &Added,
        events: &[Arc<Event>],
        priority: Priority,
        now: i64,
        vanishing: &mut Vanishing,
    ) -> Result<Batch, Error> {
        savepoint.savepoint(|savepoint| {
            let reserve = PageReserve::measure(savepoint)?;
            let mut batch = Batch::default();
            let segments = Segments::read(savepoint.connection(), &self.memtable.segments)?;
            for event in events {
                let mut result = EventResult::default();
                let outcome = self.insert_event(&segments, added, event, now, vanishing, &mut result)?;
                batch.absorb(outcome, result);
            }
            // This fails if the batch has taken space that is reserved for more urgent writes.
            reserve.check(savepoint, priority)?;
            Ok::<_, Error>(batch)
        })
    }

    /// Inserts each event in its own savepoint, so that one that fails is rolled back alone.
    fn insert_one_by_one(
        &self,
        savepoint: &mut Savepoint<'_>,
        added: &Added,
        events: &[Arc<Event>],
        priority: Priority,
        now: i64,
        vanishing: &mut Vanishing,
    ) -> Result<Batch, Error> {
        let mut batch = Batch::default();
        for event in events {
            let inserted = savepoint.savepoint(|savepoint| {
                let reserve = PageReserve::measure(savepoint)?;
                let mut result = EventResult::default();
                let segments = Segments::read(savepoint.connection(), &self.memtable.segments)?;
                let outcome = self.insert_event(&segments, added, event, now, vanishing, &mut result)?;

                // Deletions may use the reserve of a nearly full disk, because they free space.
                let withdraws = matches!(event.kind(), kind::DELETION | kind::VANISH);
                reserve.check(savepoint, if withdraws { Priority::Urgent } else { priority })?;
                Ok::<_, Error>((outcome, result))
            });

            match inserted {
                Ok((outcome, result)) => batch.absorb(outcome, result),
                Err(error) if savepoint.connection().is_autocommit() => return Err(error),
                Err(error) => batch.outcomes.push(Outcome::Failed(error.to_string())),
            }
        }
        Ok(batch)
    }

    /// Flushes if `new_rows` more rows would overfill the memtable. The work is proportional to the new rows, so that
    /// no write pays for flushing the whole memtable.
    fn flush_if_full(&self, savepoint: &mut Savepoint<'_>, new_rows: usize) -> Result<(), Error> {
        let excess = (self.memtable.len() + new_rows).saturating_sub(self.waiting_tag_rows);
        if excess == 0 {
            return Ok(());
        }
        // Flush as many rows as the write adds, or one shard's share of the excess if that is more. The flush may visit
        // all shards to reach that number.
        self.flush(savepoint, SHARDS, new_rows.max(excess / SHARDS).max(1))
    }

    /// Decides on one event, applies the decision, and adds its effects to `result`.
    fn insert_event(
        &self,
        segments: &Segments<'_>,
        added: &Added,
        event: &Arc<Event>,
        now: i64,
        vanishing: &mut Vanishing,
        result: &mut EventResult,
    ) -> Result<Outcome, Error> {
        let sql = segments.sql;
        let mut facts = FileFacts {
            sql,
            segments,
            secret: self.secret,
            vanishing: *vanishing,
            memtable: &self.memtable,
            added,
            cached_version: None,
        };

        match admission::decide(event, now, &self.options, &mut facts)? {
            Decision::Refuse(Outcome::Replaced) if self.version_rules.keep(event) => {
                quarantine_rows::put_version(sql, event)?;
                Ok(Outcome::Replaced)
            }
            Decision::Refuse(outcome) => Ok(outcome),
            // An ephemeral event goes to the observers without being stored.
            Decision::Broadcast => {
                let event = Arc::clone(event);
                result
                    .changes
                    .push(Change::Accepted(Accepted { offset: None, event }));
                Ok(Outcome::Ephemeral)
            }
            Decision::Keep(effects) => {
                // The index finds only candidates for what the event replaces or deletes. A candidate that has vanished
                // loses its rows in any case.
                for seq in facts.removable(event, &effects)? {
                    let Some(stored) = facts.event(seq)? else { continue };
                    let reason = if vanishing.hides(sql, seq, Canonical::new(stored.json()))? {
                        Some(Reason::Vanished)
                    } else {
                        effects.removal_reason(event, &stored, &self.options)
                    };
                    if reason == Some(Reason::Replaced) && self.version_rules.keep(&stored) {
                        quarantine_rows::put_version(sql, &stored)?;
                    }
                    if let Some(reason) = reason {
                        remove(
                            sql,
                            self.secret,
                            seq,
                            &stored,
                            (reason, now),
                            &mut result.tally,
                            &mut result.changes,
                        )?;
                    }
                }

                // A deletion request deletes the events that it names in the quarantine too.
                quarantine_rows::delete_named(sql, event, &effects)?;
                self.store_admitted(sql, added, event, effects.vanished, result)?;
                vanishing.any |= effects.vanished.is_some();
                Ok(Outcome::Stored)
            }
        }
    }

    /// Stores an admitted event, and lets the later events of this transaction find it.
    /// For an honoured request to vanish, `vanished` has the owner and the request's time.
    fn store_admitted(
        &self,
        sql: &Connection,
        added: &Added,
        event: &Arc<Event>,
        vanished: Option<(PublicKey, i64)>,
        result: &mut EventResult,
    ) -> Result<(), Error> {
        let seq = self.write_rows(sql, event, vanished)?;

        added.insert(keys::id(event.id()), seq);
        // A parent that arrives later in this transaction must find this reply, to pass on its room.
        if added.has_audiences.get() && audience::held::is_unassigned(event) {
            for (name, value) in audience::parent_references(event) {
                added.insert(self.secret.tag(name, value), seq);
            }
        }
        // All held replies share one key of the tag index, under which this transaction must find this one too.
        if audience::held::is_held(event) {
            added.insert(self.held_key(), seq);
        }

        result.tally.stored(event);
        result.changes.push(Change::Accepted(Accepted {
            offset: Some(seq),
            event: Arc::clone(event),
        }));
        result.rows = Some(TagRows::of(&**event, seq, self.secret, &added.indexes.borrow()));
        Ok(())
    }

    /// Writes the event's rows, except those of the tag index. Returns its `seq`.
    fn write_rows(
        &self,
        sql: &Connection,
        event: &Event,
        vanished: Option<(PublicKey, i64)>,
    ) -> Result<i64, Error> {
        sql.prepare_cached(
            "INSERT INTO esker_events (kind, expires, json, checksum) VALUES (?1, ?2, ?3, ?4)",
        )?
        .execute(params![
            event.kind(),
            event.expiration(),
            &event.stored()[..],
            checksum(event.stored())
        ])?;
        let seq = sql.last_insert_rowid();

        for row in rows::of(event, seq, self.secret, vanished.is_some()) {
            rows::insert(sql, &row)?;
        }
        // This record hides the owner's events up to the time `before`, until their rows are removed.
        if let Some((owner, before)) = vanished {
            UnfinishedVanish { owner, seq, before }.add(sql)?;
        }
        Ok(seq)
    }
}
