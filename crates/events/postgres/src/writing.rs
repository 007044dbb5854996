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
//! An *offset* is a position in the store's change log. *Observers* are callbacks that get every change in that order.
//! The *facts* of new events are the stored events that decide whether they are admitted, such as duplicates and
//! deletion requests. An *audience* is the room (NIP-29 group) to which the store assigns an event.
//!
//! A fail-over or a restore can lose the newest commits. The next turn notices that, because PostgreSQL's timeline has
//! changed or the log has become shorter. It makes the offsets *jump* far ahead, so that none is used twice. If commits
//! wait for a synchronous standby, a turn's result must not rest on data that this standby may still lack.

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
    sync::{
        PoisonError, RwLock,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Instant,
};

use esker_db_postgres::{Batcher, Database, Error, HeldTransaction, TransactionMode, begin_with_queries};
use esker_events_api::{
    Change, Observer, Options, damage::Damage, indexes::IndexStates, keys::Secret, recent::Recent,
    sums::RunStart, versions::VersionRules,
};
use tokio::sync::{Mutex, MutexGuard};
use tokio_postgres::Row;

pub(crate) use self::insert::Insert;
use self::{batch::Batch, facts::FactsQuery, lost_turns::TurnWatch};
use crate::{
    fail_over,
    heads::HeadCache,
    log::only_row,
    observers,
    queries::{RouteRequest, VersionRequest},
    replicas::Replicas,
    sums,
};

/// The state that a store's writes and queries share.
pub(crate) struct Writer {
    pub(crate) database: Database,
    /// The read replicas that queries may use.
    pub(crate) replicas: Replicas,
    pub(crate) options: Options,
    pub(crate) version_rules: VersionRules,
    /// The random key of the hashes in the store's indexes, which keeps others from constructing collisions.
    pub(crate) secret: Secret,
    /// The cache of the JSON of recently read or written events.
    pub(crate) recent: Recent,
    /// The events that reads have found to be damaged.
    pub(crate) damage: Damage,
    /// The standbys that commits wait for have everything up to this offset (DB-27).
    pub(crate) replicated: AtomicI64,
    /// When the last commit of a change was confirmed.
    pub(crate) confirmed_at: RwLock<Option<Instant>>,
    /// The last offset whose loss in a fail-over was logged.
    pub(crate) reported_loss: AtomicI64,
    /// True once this process has learned that the store assigns audiences.
    pub(crate) has_audiences: AtomicBool,
    /// The cache of the newest index rows (*heads*) of authors, tags and ids.
    pub(crate) heads: HeadCache,
    /// Combines the concurrent reads of the store's version, with which queries validate cached heads.
    pub(crate) version_requests: Batcher<VersionRequest>,
    /// Combines the concurrent reads of the primary's state, with which queries choose a replica.
    pub(crate) route_requests: Batcher<RouteRequest>,
    /// Whether queries use the head cache. False without memory for it, and on a read-only server other than a standby.
    pub(crate) uses_heads: bool,
    /// Held by the query that brings the head cache up to date, so that others do not repeat its work.
    pub(crate) catching_up: Mutex<()>,
    pub(crate) observers: RwLock<Vec<Observer>>,
    /// The newest offset that was delivered to the observers. A write turn holds this lock from before it
    /// begins until its changes are delivered, so that observers see commits in order.
    known_offset: Mutex<i64>,
    /// Lets health checks detect a turn whose connection has gone silent.
    watch: TurnWatch,
    /// The runs that the last write made too large, and that the next write splits. A *run* is a range of consecutive
    /// events whose [sum of ids](crate::sums) is stored, for reconciliations (NIP-77).
    large_runs: RwLock<Vec<RunStart>>,
}

/// Takes the write lock of all processes. Events must be read by a later statement, because one that waits
/// for a lock does not see what was committed meanwhile.
///
/// The columns are:
///
/// - 0: the newest offset;
/// - 1: whether a fail-over or a restore has happened since the log last grew;
/// - 2: the states of the optional indexes;
/// - 3: the secret;
/// - 4: whether commits wait for a standby;
/// - 5: whether the store assigns audiences;
/// - 6: the offset to which the log last jumped.
pub(crate) const LOCK: &str = "SELECT last_offset, (timeline <> {schema}.timeline()) IS TRUE, indexes, secret, \
    {schema}.waits_for_standby(), has_audiences, resumed_at FROM {schema}.event_log FOR UPDATE";

/// A batch with more JSON than this is committed in a round trip of its own. If the server ends the transaction during
/// a slow upload, it is then certain that nothing was committed.
const LARGE_UPLOAD: usize = 64 << 10;

/// A transaction in which nobody else changes events.
///
/// `T` is normally the transaction itself. If a caller owns the transaction, `T` is a borrow of it during each call,
/// and `()` between the calls.
struct WriteTurn<'w, T = HeldTransaction> {
    writer: &'w Writer,
    transaction: T,
    /// The newest offset before the turn.
    first_offset: i64,
    /// The offset to which the log jumped after the last fail-over, or 0.
    resumed_at: i64,
    /// The answer to the [`FactsQuery`] that was sent with the lock, until the first insert takes it.
    first_facts: Option<Vec<Row>>,
    /// The changes that the transaction has written already.
    written: Vec<Change>,
    /// The changes that are not written yet.
    batch: Batch<'w>,
    /// True if there is something to commit even without a change of the stored events.
    must_commit: bool,
    /// True if the store assigns audiences.
    has_audiences: bool,
    /// True if a standby may lack what the turn has read. The turn then commits even without a change, in order to wait
    /// for the standby. Otherwise it could report a duplicate of an event that a fail-over loses.
    is_ahead_of_standby: bool,
    /// The lock on `Writer::known_offset`, which also excludes this process's other turns.
    known_offset: MutexGuard<'w, i64>,
}

impl Writer {
    pub(crate) fn new(
        database: Database,
        options: Options,
        secret: Secret,
        newest_offset: i64,
        is_read_only: bool,
    ) -> Self {
        // Heads get a quarter of the cache memory, and events the rest.
        let head_bytes = options.cached_bytes / 4;
        Self {
            recent: Recent::new(options.cached_bytes - head_bytes),
            damage: Damage::default(),
            replicated: AtomicI64::new(0),
            confirmed_at: RwLock::default(),
            reported_loss: AtomicI64::new(0),
            has_audiences: AtomicBool::new(false),
            heads: HeadCache::new(head_bytes, secret),
            version_requests: Batcher::new(&database),
            route_requests: Batcher::new(&database),
            uses_heads: head_bytes > 0 && (!is_read_only || database.is_standby()),
            catching_up: Mutex::default(),
            database,
            replicas: Replicas::default(),
            options,
            version_rules: VersionRules::default(),
            secret,
            observers: RwLock::default(),
            known_offset: Mutex::new(newest_offset),
            watch: TurnWatch::new(),
            large_runs: RwLock::default(),
        }
    }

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
            let begun = begin_with_queries(&self.database, mode, &self.watch.settings, &queries);
            let (transaction, answers) = begun.await?;
            let mut answers = answers.into_iter();
            // `log` is the row of `LOCK`, whose columns are listed there. The facts are the second answer.
            let log = only_row(&answers.next().unwrap_or_default())?.clone();
            self.check_secret(log.get(3))?;

            let has_new_timeline: bool = log.get(1);
            let last_offset: i64 = log.get(0);
            if !has_new_timeline && last_offset >= *known_offset {
                break (transaction, log, answers.next());
            }

            // A fail-over or a restore may have lost commits, whose offsets must not be used again. `resume` makes the
            // offsets jump past them, and the turn then begins anew.
            transaction.rollback().await?;
            Box::pin(fail_over::resume(&self.database, *known_offset)).await?;
        };

        let first_offset = log.get(0);
        let indexes = IndexStates::parse(log.get(2));
        self.note_audiences(log.get(5));

        let large_runs = mem::take(&mut *self.large_runs.write().unwrap_or_else(PoisonError::into_inner));
        if !large_runs.is_empty() {
            sums::cut(&mut transaction, &large_runs).await?;
        }

        Ok(WriteTurn {
            writer: self,
            transaction,
            first_offset,
            resumed_at: log.get(6),
            first_facts,
            written: Vec::new(),
            batch: self.batch(first_offset, indexes),
            must_commit: false,
            has_audiences: log.get(5),
            is_ahead_of_standby: log.get(4) && first_offset > self.replicated.load(Relaxed),
            known_offset,
        })
    }

    /// Fails if another store's tables have replaced these. This handle would compute wrong index keys.
    pub(crate) fn check_secret(&self, secret: &[u8]) -> Result<(), Error> {
        if <[u8; 16]>::try_from(secret).is_ok_and(|secret| self.secret == secret.into()) {
            return Ok(());
        }
        Err(Error::Damaged(
            "the store was replaced by another one; restart this process".to_owned(),
        ))
    }

    /// Returns an empty batch whose changes follow `newest_offset`.
    fn batch(&self, newest_offset: i64, indexes: IndexStates) -> Batch<'_> {
        Batch::new(newest_offset, &self.options, self.secret, indexes)
    }

    /// Notes the runs that a batch's statement has made too large.
    fn note_large_runs(&self, rows: &[Row]) {
        *self.large_runs.write().unwrap_or_else(PoisonError::into_inner) = sums::too_large(rows);
    }

    pub(crate) fn has_observers(&self) -> bool {
        let observers = self.observers.read();
        !observers.unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Applies the changes with offsets in `after + 1..=up_to` to the caches of events and heads.
    pub(crate) fn update_caches(&self, after: i64, up_to: i64, changes: &[Change]) {
        self.recent.keep_accepted(changes);
        self.heads.follow(after, up_to, changes);
    }

    pub(crate) fn call_observers(&self, changes: &[Change]) {
        if !changes.is_empty() {
            self.call_observers_with(changes);
        }
    }

    /// Calls the observers even without changes. An empty list tells them of a fail-over.
    pub(crate) fn call_observers_with(&self, changes: &[Change]) {
        for observer in self
            .observers
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
        {
            observer(changes);
        }
    }
}

impl WriteTurn<'_> {
    /// Writes the batch without committing, and begins another. A batch that the database refuses is rolled
    /// back and discarded.
    async fn write(&mut self) -> Result<(), Error> {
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
                .writer
                .batch(self.batch.first_offset, self.batch.indexes.clone());
            return Err(refused);
        }

        self.next_batch();
        Ok(())
    }

    /// Writes the batch, commits, and tells the observers.
    async fn commit(self) -> Result<(), Error> {
        // Take the transaction out of the turn, because committing consumes it.
        let (turn, mut transaction) = self.with(());
        match turn.batch.statement() {
            Some((sql, parameters)) => {
                let parameters = parameters.list();
                let rows = if turn.batch.changes.iter().map(Change::json_bytes).sum::<usize>() > LARGE_UPLOAD
                {
                    let rows = transaction.query(&sql, &parameters).await?;
                    transaction.commit().await?;
                    rows
                } else {
                    transaction.commit_with(&sql, &parameters).await?
                };
                turn.writer.note_large_runs(&rows);
            }

            // Nothing has changed, and no standby has to confirm what the turn has read.
            None if turn.written.is_empty() && !turn.must_commit && !turn.is_ahead_of_standby => {
                return transaction.rollback().await;
            }
            None => transaction.commit().await?,
        }

        turn.committed().await;
        Ok(())
    }
}

impl<'w, T> WriteTurn<'w, T> {
    /// Swaps the transaction for another form of it, such as a borrow, and returns the previous one.
    fn with<U>(self, transaction: U) -> (WriteTurn<'w, U>, T) {
        let turn = WriteTurn {
            writer: self.writer,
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
            .writer
            .batch(self.batch.newest_offset, self.batch.indexes.clone());
        self.written.extend(mem::replace(&mut self.batch, next).changes);
    }

    /// Announces a commit to other processes, the caches and the observers.
    async fn committed(mut self) {
        // Tell the health checks that this turn is not stuck.
        self.writer.note_progress();
        // The commit has returned, so the standbys that it waits for have it.
        self.writer
            .replicated
            .fetch_max(self.batch.newest_offset, Relaxed);

        let mut changes = self.written;
        changes.extend(self.batch.changes);
        if changes.is_empty() {
            return;
        }

        *self
            .writer
            .confirmed_at
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        if self.batch.newest_offset > self.first_offset {
            let database = &self.writer.database;
            database.wake_others(observers::channel());
        }

        // The log has jumped since the last delivery, so changes that the observers got may have been lost.
        if *self.known_offset < self.resumed_at {
            Box::pin(self.writer.warn_if_lost(*self.known_offset)).await;
        }

        // Observers must first get what other processes committed before this write.
        while *self.known_offset < self.first_offset {
            let told = self
                .writer
                .deliver_next(&mut self.known_offset, self.first_offset);
            if let Err(error) = told.await {
                tracing::warn!(%error, "events from this commit will reach live subscribers late");
                return;
            }
        }

        self.writer
            .update_caches(self.first_offset, self.batch.newest_offset, &changes);
        self.writer.call_observers(&changes);
        *self.known_offset = self.batch.newest_offset;
    }
}
