//! Inserts and removes events. Every write runs in a [`WriteTurn`], a transaction that holds the store's write lock:
//!
//! 1. Lock the single row of `event_log`, which excludes the writers of all processes.
//! 2. Read the stored events that the decisions depend on, and collect the changes in a [`Batch`]. An insert sends
//!    this read together with the lock.
//! 3. Write the batch and commit, in one round trip.
//! 4. Update the caches and call the observers.
//!
//! Because of the lock, each decision sees all earlier commits, and offsets increase in commit order.
//!
//! A fail-over or a restore can lose the newest commits. The next turn notices that, because PostgreSQL's timeline has
//! changed or the log has become shorter, and makes the offsets jump. If commits wait for a synchronous standby, a
//! turn's result must not rest on data that this standby may still lack.

mod audience_assignment;
mod batch;
pub(crate) mod caller_turn;
pub(crate) mod facts;
mod insert;
mod lost_turns;
pub(crate) mod quarantine_rows;
mod removals;
mod slow_writers;
pub(crate) mod stored;

use std::{
    mem,
    sync::{PoisonError, RwLock, atomic::Ordering::Relaxed},
    time::Instant,
};

use esker_db_postgres::{Error, OpenTransaction, TransactionMode, begin_with_queries};
use esker_events_api::{Change, indexes::IndexStates, sums::SpanStart};
use tokio::sync::{Mutex, MutexGuard};
use tokio_postgres::Row;

pub(crate) use self::insert::Insert;
use self::{batch::Batch, facts::FactsQuery, lost_turns::TurnWatch};
use crate::{fail_over, log::only_row, observers, shared::SharedState, sums};

/// The part of the [`SharedState`] that passes from one write turn to the next.
pub(crate) struct WriteState {
    /// The newest offset that was delivered to the observers. A write turn holds this lock from before it
    /// begins until its changes are delivered, so that observers see commits in order.
    known_offset: Mutex<i64>,
    /// Lets health checks detect a turn whose connection has gone silent.
    watch: TurnWatch,
    /// The [spans](crate::sums) that the last write made too large, and that the next write splits.
    large_spans: RwLock<Vec<SpanStart>>,
}

impl WriteState {
    pub(crate) fn new(newest_offset: i64) -> Self {
        Self {
            known_offset: Mutex::new(newest_offset),
            watch: TurnWatch::new(),
            large_spans: RwLock::default(),
        }
    }

    fn replace_large_spans(&self, spans: Vec<SpanStart>) -> Vec<SpanStart> {
        let mut large_spans = self.large_spans.write().unwrap_or_else(PoisonError::into_inner);
        mem::replace(&mut *large_spans, spans)
    }
}

/// Takes the write lock of all processes, and selects a [`LockedLog`]. Events must be read by a later statement,
/// because one that waits for a lock does not see what was committed meanwhile.
pub(crate) const LOCK: &str = "SELECT last_offset, (timeline <> {schema}.timeline()) IS TRUE, indexes, secret, \
    {schema}.waits_for_standby(), has_audiences, resumed_at FROM {schema}.event_log FOR UPDATE";

/// The row of `event_log`, as [`LOCK`] returns it.
struct LockedLog {
    last_offset: i64,
    /// True if a fail-over or a restore has happened since the log last grew.
    has_new_timeline: bool,
    indexes: IndexStates,
    waits_for_standby: bool,
    has_audiences: bool,
    /// The offset to which the log last jumped.
    resumed_at: i64,
}

impl LockedLog {
    /// Fails if the row belongs to another store.
    fn read(row: &Row, shared: &SharedState) -> Result<Self, Error> {
        shared.check_secret(row.get(3))?;
        Ok(Self {
            last_offset: row.get(0),
            has_new_timeline: row.get(1),
            indexes: IndexStates::parse(row.get(2)),
            waits_for_standby: row.get(4),
            has_audiences: row.get(5),
            resumed_at: row.get(6),
        })
    }
}

/// A batch with more JSON than this is committed in a round trip of its own. If the server ends the transaction during
/// a slow upload, it is then certain that nothing was committed.
const LARGE_UPLOAD: usize = 64 << 10;

/// A transaction in which nobody else changes events.
///
/// `T` is normally the transaction itself. If a caller owns the transaction, `T` is a borrow of it during each call,
/// and `()` between the calls.
struct WriteTurn<'w, T = OpenTransaction> {
    shared: &'w SharedState,
    transaction: T,
    /// The newest offset before the turn.
    first_offset: i64,
    /// The offset to which the log jumped after the last fail-over, or 0.
    resumed_at: i64,
    /// The rows of the [`FactsQuery`] that was sent with the lock, until the first insert takes them.
    first_facts: Option<Vec<Row>>,
    /// The changes that the transaction has written already.
    written: Vec<Change>,
    /// The changes that are not written yet.
    batch: Batch<'w>,
    /// True if the turn has written something other than events, so that it must commit even without a change of those.
    must_commit: bool,
    /// True if the store assigns audiences.
    has_audiences: bool,
    /// True if a standby may lack what the turn has read. The turn then commits even without a change, in order to wait
    /// for the standby. Otherwise it could report a duplicate of an event that a fail-over loses.
    is_ahead_of_standby: bool,
    /// The lock on [`WriteState::known_offset`], which also excludes this process's other turns.
    known_offset: MutexGuard<'w, i64>,
}

impl SharedState {
    /// Waits for the write lock, and begins a write turn.
    async fn turn(&self) -> Result<WriteTurn<'_>, Error> {
        self.turn_with(TransactionMode::Short, None).await
    }

    /// As [`turn`](Self::turn), but reads the facts for the turn's first insert in the same round trip as the lock.
    async fn turn_with(
        &self,
        mode: TransactionMode,
        facts: Option<&FactsQuery>,
    ) -> Result<WriteTurn<'_>, Error> {
        let facts = facts.map(|facts| (facts.sql(), facts.parameters()));
        let mut queries = vec![(LOCK, &[][..])];
        queries.extend(facts.as_ref().map(|(sql, parameters)| (*sql, &parameters[..])));

        let known_offset = self.lock_known_offset().await;
        let (mut transaction, log, first_facts) = loop {
            let begun = begin_with_queries(&self.database, mode, &self.writes.watch.settings, &queries);
            let (transaction, results) = begun.await?;
            let mut results = results.into_iter();
            let log = LockedLog::read(only_row(&results.next().unwrap_or_default())?, self)?;
            if !log.has_new_timeline && log.last_offset >= *known_offset {
                break (transaction, log, results.next());
            }

            // A fail-over or a restore may have lost commits, whose offsets must not be used again. `resume` makes the
            // offsets jump past them, and the turn then begins anew.
            transaction.rollback().await?;
            Box::pin(fail_over::resume(&self.database, *known_offset)).await?;
        };

        let first_offset = log.last_offset;
        self.note_audiences(log.has_audiences);

        let large_spans = self.writes.replace_large_spans(Vec::new());
        if !large_spans.is_empty() {
            sums::split_large(&mut transaction, &large_spans).await?;
        }

        Ok(WriteTurn {
            shared: self,
            transaction,
            first_offset,
            resumed_at: log.resumed_at,
            first_facts,
            written: Vec::new(),
            batch: self.new_batch(first_offset, log.indexes),
            must_commit: false,
            has_audiences: log.has_audiences,
            is_ahead_of_standby: log.waits_for_standby && first_offset > self.replicated.load(Relaxed),
            known_offset,
        })
    }

    /// Returns an empty batch whose changes follow `newest_offset`.
    fn new_batch(&self, newest_offset: i64, indexes: IndexStates) -> Batch<'_> {
        Batch::new(newest_offset, &self.options, self.secret, indexes)
    }
}

impl WriteTurn<'_> {
    /// Writes the batch without committing, and begins another. A batch that the database refuses is rolled
    /// back and discarded.
    async fn write_batch(&mut self) -> Result<(), Error> {
        let written = match self.batch.statement() {
            None => Ok(()),
            Some((sql, parameters)) => {
                self.transaction.query("SAVEPOINT batch", &[]).await?;
                let parameters = parameters.list();
                self.transaction.query(&sql, &parameters).await.map(drop)
            }
        };

        if let Err(refused) = written {
            self.transaction.query("ROLLBACK TO SAVEPOINT batch", &[]).await?;
            self.batch = self
                .shared
                .new_batch(self.batch.first_offset, self.batch.indexes.clone());
            return Err(refused);
        }

        self.next_batch();
        Ok(())
    }

    /// Writes the batch, commits, and tells the observers.
    async fn commit(self) -> Result<(), Error> {
        let (turn, mut transaction) = self.swap_transaction(());
        match turn.batch.statement() {
            Some((sql, parameters)) => {
                let parameters = parameters.list();
                let json_bytes: usize = turn.batch.changes.iter().map(Change::json_bytes).sum();
                let rows = if json_bytes > LARGE_UPLOAD {
                    let rows = transaction.query(&sql, &parameters).await?;
                    transaction.commit().await?;
                    rows
                } else {
                    transaction.commit_with(&sql, &parameters).await?
                };
                turn.shared.writes.replace_large_spans(sums::too_large(&rows));
            }

            // Nothing has changed, and no standby has to confirm what the turn has read.
            None if turn.written.is_empty() && !turn.must_commit && !turn.is_ahead_of_standby => {
                return transaction.rollback().await;
            }
            None => transaction.commit().await?,
        }

        turn.announce_commit().await;
        Ok(())
    }
}

impl<'w, T> WriteTurn<'w, T> {
    /// Swaps the transaction for another form of it, such as a borrow, and returns the previous one.
    fn swap_transaction<U>(self, transaction: U) -> (WriteTurn<'w, U>, T) {
        let turn = WriteTurn {
            shared: self.shared,
            transaction,
            first_offset: self.first_offset,
            resumed_at: self.resumed_at,
            first_facts: self.first_facts,
            written: self.written,
            batch: self.batch,
            must_commit: self.must_commit,
            has_audiences: self.has_audiences,
            is_ahead_of_standby: self.is_ahead_of_standby,
            known_offset: self.known_offset,
        };
        (turn, self.transaction)
    }

    /// Begins another batch, after this one was written.
    fn next_batch(&mut self) {
        let next = self
            .shared
            .new_batch(self.batch.newest_offset, self.batch.indexes.clone());
        self.written.extend(mem::replace(&mut self.batch, next).changes);
    }

    /// Announces a commit to other processes, the caches and the observers.
    async fn announce_commit(mut self) {
        // Tell the health checks that this turn is not stuck.
        self.shared.note_progress();
        // The commit has returned, so the standbys that it waits for have it.
        self.shared
            .replicated
            .fetch_max(self.batch.newest_offset, Relaxed);

        let mut changes = self.written;
        changes.extend(self.batch.changes);
        if changes.is_empty() {
            return;
        }

        *self
            .shared
            .confirmed_at
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        if self.batch.newest_offset > self.first_offset {
            let database = &self.shared.database;
            database.wake_others(observers::channel());
        }

        // The log has jumped since the last delivery, so changes that the observers got may have been lost.
        if *self.known_offset < self.resumed_at {
            Box::pin(self.shared.warn_if_lost(*self.known_offset)).await;
        }

        // Observers must first get what other processes committed before this write.
        while *self.known_offset < self.first_offset {
            let delivery = self
                .shared
                .deliver_next(&mut self.known_offset, self.first_offset);
            if let Err(error) = delivery.await {
                tracing::warn!(%error, "events from this commit will reach live subscribers late");
                return;
            }
        }

        self.shared
            .update_caches(self.first_offset, self.batch.newest_offset, &changes);
        self.shared.call_observers(&changes);
        *self.known_offset = self.batch.newest_offset;
    }
}
