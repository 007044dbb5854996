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
    Accepted, Change, Effects, Options, Outcome, Reason,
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
    writing::{added::Added, facts::FileFacts, remove::Remover, tally::Tally},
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
    /// Adds what was written for one event.
    fn absorb(&mut self, applied: AppliedChanges) {
        self.changes.extend(applied.changes);
        self.tally.absorb(applied.tally);
        self.rows.extend(applied.rows);
    }

    /// Appends a later batch. `self` has only the changes from moving stored events into rooms, so it is empty if it has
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

/// What was written for one event, or for a slice of removals. It is dropped if its savepoint rolls back.
#[derive(Default)]
struct AppliedChanges {
    tally: Tally,
    changes: Vec<Change>,
    /// The tag index rows of the event, if it was stored.
    rows: Option<TagRows>,
}

/// The state that the events of one batch share while they are inserted.
struct BatchInsert<'b> {
    shared: &'b SharedState,
    added: &'b Added,
    /// Decides whether the batch may use the pages that a nearly full file keeps in reserve.
    priority: Priority,
    now: i64,
    /// Also covers the requests to vanish that this batch has stored so far.
    vanishing: Vanishing,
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
        let mut insert = BatchInsert {
            shared: self,
            added: &added,
            priority,
            now,
            vanishing: Vanishing::read(savepoint.connection())?,
        };

        // Give the new events their audiences. A stored event that gets one, such as a reply whose parent is in this
        // batch, is removed and stored again.
        let mut moves = Batch::default();
        let mut events = Cow::Borrowed(events);
        if added.has_audiences.get() {
            let segments = Segments::read(savepoint.connection(), &self.memtable.segments)?;
            let facts = insert.facts(&segments);
            events = Cow::Owned(insert.assign_audiences(&facts, &events, pending_moves, &mut moves)?);
        }

        let batch = match insert.in_one_savepoint(savepoint, &events) {
            Ok(batch) => batch,
            // SQLite rolled back the whole transaction.
            Err(error) if savepoint.connection().is_autocommit() => return Err(error),
            Err(_) => insert.one_by_one(savepoint, &events)?,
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
            is_vanishing: insert.vanishing.any,
        })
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
}

impl BatchInsert<'_> {
    /// Inserts all events in one savepoint, which is rolled back if any of them fails.
    fn in_one_savepoint(
        &mut self,
        savepoint: &mut Savepoint<'_>,
        events: &[Arc<Event>],
    ) -> Result<Batch, Error> {
        savepoint.savepoint(|savepoint| {
            let reserve = PageReserve::measure(savepoint)?;
            let mut batch = Batch::default();
            let segments = Segments::read(savepoint.connection(), &self.shared.memtable.segments)?;
            for event in events {
                let mut applied = AppliedChanges::default();
                let outcome = self.insert_event(&segments, event, &mut applied)?;
                batch.outcomes.push(outcome);
                batch.absorb(applied);
            }
            // This fails if the batch has taken space that is reserved for more urgent writes.
            reserve.check(savepoint, self.priority)?;
            Ok::<_, Error>(batch)
        })
    }

    /// Inserts each event in its own savepoint, so that one that fails is rolled back alone.
    fn one_by_one(&mut self, savepoint: &mut Savepoint<'_>, events: &[Arc<Event>]) -> Result<Batch, Error> {
        let mut batch = Batch::default();
        for event in events {
            let inserted = savepoint.savepoint(|savepoint| {
                let reserve = PageReserve::measure(savepoint)?;
                let mut applied = AppliedChanges::default();
                let segments = Segments::read(savepoint.connection(), &self.shared.memtable.segments)?;
                let outcome = self.insert_event(&segments, event, &mut applied)?;

                // Deletions may use the reserve of a nearly full disk, because they free space.
                let withdraws = matches!(event.kind(), kind::DELETION | kind::VANISH);
                let priority = if withdraws {
                    Priority::Urgent
                } else {
                    self.priority
                };
                reserve.check(savepoint, priority)?;
                Ok::<_, Error>((outcome, applied))
            });

            match inserted {
                Ok((outcome, applied)) => {
                    batch.outcomes.push(outcome);
                    batch.absorb(applied);
                }
                Err(error) if savepoint.connection().is_autocommit() => return Err(error),
                Err(error) => batch.outcomes.push(Outcome::Failed(error.to_string())),
            }
        }
        Ok(batch)
    }

    /// Decides on one event, carries out the decision, and records its changes in `applied`.
    fn insert_event(
        &mut self,
        segments: &Segments<'_>,
        event: &Arc<Event>,
        applied: &mut AppliedChanges,
    ) -> Result<Outcome, Error> {
        let sql = segments.sql;
        let mut facts = self.facts(segments);
        match admission::decide(event, self.now, &self.shared.options, &mut facts)? {
            Decision::Refuse(Outcome::Replaced) if self.shared.version_rules.keep(event) => {
                quarantine_rows::put_version(sql, event)?;
                Ok(Outcome::Replaced)
            }
            Decision::Refuse(outcome) => Ok(outcome),
            // An ephemeral event goes to the observers without being stored.
            Decision::Broadcast => {
                let event = Arc::clone(event);
                applied
                    .changes
                    .push(Change::Accepted(Accepted { offset: None, event }));
                Ok(Outcome::Ephemeral)
            }
            Decision::Keep(effects) => {
                self.remove_superseded(&mut facts, event, &effects, applied)?;
                // A deletion request deletes the events that it names in the quarantine too.
                quarantine_rows::delete_named(sql, event, &effects)?;
                self.store_admitted(sql, event, effects.vanished, applied)?;
                self.vanishing.any |= effects.vanished.is_some();
                Ok(Outcome::Stored)
            }
        }
    }

    /// Removes the stored events that `event` replaces or deletes.
    fn remove_superseded(
        &self,
        facts: &mut FileFacts<'_>,
        event: &Arc<Event>,
        effects: &Effects,
        applied: &mut AppliedChanges,
    ) -> Result<(), Error> {
        let sql = facts.sql;
        // The index finds only candidates. One that has vanished loses its rows in any case.
        for seq in facts.removable(event, effects)? {
            let Some(stored) = facts.event(seq)? else { continue };
            let reason = if self.vanishing.hides(sql, seq, Canonical::new(stored.json()))? {
                Some(Reason::Vanished)
            } else {
                effects.removal_reason(event, &stored, &self.shared.options)
            };
            let Some(reason) = reason else { continue };

            if reason == Reason::Replaced && self.shared.version_rules.keep(&stored) {
                quarantine_rows::put_version(sql, &stored)?;
            }
            self.remover(sql).remove(seq, &stored, reason, applied)?;
        }
        Ok(())
    }

    /// Stores an admitted event, and lets the later events of this transaction find it.
    /// For an honoured request to vanish, `vanished` has the owner and the request's time.
    fn store_admitted(
        &self,
        sql: &Connection,
        event: &Arc<Event>,
        vanished: Option<(PublicKey, i64)>,
        applied: &mut AppliedChanges,
    ) -> Result<(), Error> {
        let added = self.added;
        let secret = self.shared.secret;
        let seq = self.write_rows(sql, event, vanished)?;

        added.insert(keys::id(event.id()), seq);
        // A parent that arrives later in this transaction must find this reply, to pass on its room.
        if added.has_audiences.get() && audience::held::is_unassigned(event) {
            for (name, value) in audience::parent_references(event) {
                added.insert(secret.tag(name, value), seq);
            }
        }
        // All held replies share one key of the tag index, under which this transaction must find this one too.
        if audience::held::is_held(event) {
            added.insert(self.held_key(), seq);
        }

        applied.tally.stored(event);
        applied.changes.push(Change::Accepted(Accepted {
            offset: Some(seq),
            event: Arc::clone(event),
        }));
        applied.rows = Some(TagRows::of(&**event, seq, secret, &added.indexes.borrow()));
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

        for row in rows::of(event, seq, self.shared.secret, vanished.is_some()) {
            rows::insert(sql, &row)?;
        }
        // This record hides the owner's events up to the time `before`, until their rows are removed.
        if let Some((owner, before)) = vanished {
            UnfinishedVanish { owner, seq, before }.add(sql)?;
        }
        Ok(seq)
    }

    fn facts<'c>(&'c self, segments: &'c Segments<'_>) -> FileFacts<'c> {
        FileFacts {
            sql: segments.sql,
            segments,
            secret: self.shared.secret,
            vanishing: self.vanishing,
            memtable: &self.shared.memtable,
            added: self.added,
            cached_version: None,
        }
    }

    fn remover<'c>(&self, sql: &'c Connection) -> Remover<'c> {
        Remover {
            sql,
            secret: self.shared.secret,
            now: self.now,
        }
    }
}
