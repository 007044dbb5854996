//! The store, from which an application gets everything else.
//!
//! A `Store` validates arguments, and passes each call to its engine.

use std::{any::Any, sync::Arc, time::Duration};

use esker_db_api::Instant;

use crate::{
    Effects, Engine, Error, ForeignTransaction, Inspection, JobCounting, LocalName, Lock, LockAttempt, Name,
    NewJob, Outbox, Payload, Queue, QueueOptions, Result, Schedule, Stream, Transaction, WakeReceiver,
    ceil_seconds, channels,
    locks::{
        cleanup::Cleanups,
        lock::unique_owner,
        waiter::{OwnerKind, Waiter},
    },
    positive,
    wakes::wait::LAST_CALLS_TIMEOUT,
};

/// A coordination store. Clones share the same store, and code that uses it is independent of the engine (CX-01).
///
/// Names and options are validated before the engine is called. Validation fails with
/// [`InvalidName`](crate::Error::InvalidName), [`ReservedName`](crate::Error::ReservedName) or
/// [`InvalidOption`](crate::Error::InvalidOption).
#[derive(Clone)]
pub struct Store {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) cleanups: Cleanups,
}

impl Store {
    /// Creates a store on one of Esker's engines.
    pub fn new(engine: impl Engine) -> Self {
        Self::on(Arc::new(engine))
    }

    pub(crate) fn on(engine: Arc<dyn Engine>) -> Self {
        Self {
            engine,
            cleanups: Cleanups::default(),
        }
    }

    /// The engine's name: `sqlite`, `postgres` or `memory`.
    pub fn kind(&self) -> &'static str {
        self.engine.kind()
    }

    /// Returns the engine if it is of type `T`.
    pub fn engine<T: Engine>(&self) -> Option<&T> {
        let engine: &dyn Any = &*self.engine;
        engine.downcast_ref()
    }

    /// Returns the engine's named counters, accumulated since it was opened.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        self.engine.counters()
    }

    /// Returns a handle to the named stream, which need not exist yet.
    pub fn stream(&self, name: &str) -> Result<Stream> {
        Ok(Stream::new(self.engine.clone(), Name::new(name)?))
    }

    /// Returns a handle to the named queue, which need not exist yet. `options` apply to new jobs (CQ-01).
    pub fn queue(&self, name: &str, options: QueueOptions) -> Result<Queue> {
        Queue::new(self.engine.clone(), Name::new(name)?, options)
    }

    /// Returns a handle to a queue by the name that an [inspection](Self::inspect) shows, which may be that of an outbox.
    pub fn inspected_queue(&self, name: &str) -> Result<Queue> {
        match Outbox::of_queue_name(name) {
            Some(outbox) => Ok(self.outbox(outbox)?.queue().clone()),
            None => self.queue(name, QueueOptions::default()),
        }
    }

    /// Returns a handle to the named outbox, which need not exist yet (CO-01).
    pub fn outbox(&self, name: &str) -> Result<Outbox> {
        Outbox::new(self.engine.clone(), Name::new(name)?)
    }

    /// Begins a transaction (CT-01).
    pub async fn begin(&self) -> Result<Transaction> {
        Ok(Transaction::new(self.engine.begin().await?))
    }

    /// Continues a transaction that another component, such as the event store, has begun on the same database handle.
    /// Returns `None` if `held` belongs to another handle. See [`continue_held`](crate::TransactionEngine::continue_held).
    #[doc(hidden)]
    pub fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Transaction> {
        self.engine.continue_held(held).map(Transaction::new)
    }

    /// Runs `work` in a transaction and commits it. An error or a panic rolls the transaction back (CT-03).
    ///
    /// Inside `work`, write only through the transaction. Calls on a [`Queue`] or a [`Stream`] are not part of it.
    /// On SQLite, they block until the transaction ends. On other engines, so does publishing to a stream that the
    /// transaction has published to. The call and the transaction then deadlock until the idle timeout rolls the
    /// transaction back.
    pub async fn with_transaction<T, E: From<crate::Error>>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut transaction = self.begin().await?;
        let value = work(&mut transaction).await?;
        transaction.commit().await?;
        Ok(value)
    }

    /// Joins a transaction that the application has opened on the same database with its own driver (CJ-01). Jobs,
    /// events and offsets commit atomically with that transaction.
    ///
    /// Adapters such as `esker-coord-sqlx` and `esker-coord-diesel` expose this as `join` for their library's
    /// types.
    pub fn join_foreign<'t>(&self, transaction: impl ForeignTransaction + 't) -> Result<Effects<'t>> {
        if transaction.database() != self.kind() {
            return Err(Error::not_joined(self.kind(), transaction.database()));
        }
        Ok(Effects::joined(self.engine.join(Box::new(transaction))?))
    }

    /// Wakes the listeners of a channel in all processes (CW-01).
    ///
    /// Nothing is stored. Listeners on this store do not receive the payload (CW-02), but on Postgres, other
    /// clients that `LISTEN` do.
    pub async fn notify(&self, channel: &str, payload: impl Into<Payload>) -> Result<()> {
        self.engine.notify(Name::new(channel)?, payload.into()).await
    }

    /// Returns a receiver for the channel's future wakes (CW-01).
    pub async fn listen(&self, channel: &str) -> Result<WakeReceiver> {
        self.engine.listen(channels::notify(&Name::new(channel)?)).await
    }

    /// Returns the secret with this name, such as a signing key. If there is none yet, it stores `new` and returns that, so
    /// all processes agree on the first one (CX-11). Secrets have a table of their own, which no inspection shows. They are
    /// not encrypted.
    pub async fn secret(&self, name: &str, new: impl Into<Vec<u8>>) -> Result<Vec<u8>> {
        self.engine.secret(Name::new(name)?, new.into()).await
    }

    /// Waits for a lock that you renew and release yourself. Use this outside a tokio runtime, or if the lock must
    /// outlast its handle. Otherwise use [`hold_lock`](Self::hold_lock), whose guard does both for you.
    ///
    /// Each call is a new owner, so two tasks of one process exclude each other too (CL-04).
    ///
    /// The lock expires after `ttl`, unless you [keep it alive](Lock::keep_alive), which needs a `ttl` of two
    /// seconds or more. The store counts whole seconds: `ttl` is rounded up, and the current second counts.
    pub async fn acquire_lock(&self, name: &str, ttl: Duration) -> Result<Lock> {
        let name = Name::new(name)?;
        let owner = LocalName::new(&unique_owner())?;
        let ttl = ceil_seconds(ttl);
        positive("ttl", ttl)?;

        Waiter::new(self, name, owner, ttl, OwnerKind::Unique)
            .wait()
            .await
    }

    /// Takes a free lock that you renew and release yourself, or returns `None` at once if it is held. Use this
    /// outside a tokio runtime, or to let the lock expire by itself, so that some work runs at most once per `ttl`.
    /// Otherwise use [`hold_lock`](Self::hold_lock), or [`try_hold_lock`](Self::try_hold_lock) if you must not wait.
    ///
    /// The owner and `ttl` are as for [`acquire_lock`](Self::acquire_lock).
    pub async fn try_acquire_lock(&self, name: &str, ttl: Duration) -> Result<Option<Lock>> {
        self.try_lock(name, &unique_owner(), ceil_seconds(ttl)).await
    }

    /// Takes a lock for an owner that you name, or returns `None` if another owner holds it (CL-01). Use this only
    /// if the owner's name matters, for example so that a restarted process gets its own lock back. Otherwise use
    /// [`hold_lock`](Self::hold_lock), or [`try_hold_lock`](Self::try_hold_lock) if you must not wait.
    ///
    /// You renew and release the [`Lock`] yourself. It expires after `ttl` seconds, which must be positive.
    ///
    /// If `owner` already holds the lock, the call succeeds but does not reset the ttl (CL-02). Callers that
    /// share an owner therefore share the lock.
    pub async fn try_lock(&self, name: &str, owner: &str, ttl: i64) -> Result<Option<Lock>> {
        let name = Name::new(name)?;
        let owner = LocalName::new(owner)?;
        positive("ttl", ttl)?;

        let asked = Instant::now();
        Ok(match self.engine.try_lock(name.clone(), owner, ttl).await? {
            LockAttempt::Held { fence, until } => Some(Lock::new(
                self.engine.clone(),
                name,
                fence,
                ttl,
                asked,
                until.wait,
            )),
            LockAttempt::HeldByOther(_) => None,
        })
    }

    /// Waits for a lock on behalf of an owner that you name. Use this only if the owner's name matters, as with
    /// [`try_lock`](Self::try_lock). Otherwise use [`hold_lock`](Self::hold_lock).
    ///
    /// Waiters get the lock in the order of their arrival, as soon as it expires or is released (CL-05). You renew
    /// and release the [`Lock`] yourself.
    pub async fn wait_for_lock(&self, name: &str, owner: &str, ttl: i64) -> Result<Lock> {
        let name = Name::new(name)?;
        let owner = LocalName::new(owner)?;
        positive("ttl", ttl)?;

        Waiter::new(self, name, owner, ttl, OwnerKind::Shared)
            .wait()
            .await
    }

    /// Creates or updates the named schedule (CD-01, CD-03). At each boundary (due time), it enqueues `job` with
    /// the default queue options. To use a queue's own options, call [`Queue::schedule`].
    ///
    /// The specification is an interval such as `@every 5m` or `@every 1h30m`, or a cron expression with
    /// a time zone, such as `0 3 * * * Europe/Berlin` (CJ-13). The default time zone is UTC.
    ///
    /// The job starts at its boundary, regardless of [`start`](NewJob::start). Schedules fire only while a runner
    /// is active: see [`run_schedules`](Self::run_schedules).
    pub async fn schedule(
        &self,
        name: &str,
        spec: &str,
        queue: &str,
        job: impl Into<NewJob>,
    ) -> Result<Schedule> {
        let queue = self.queue(queue, QueueOptions::default())?;
        queue.schedule(name, spec, job).await
    }

    /// Removes a schedule and returns whether it existed.
    pub async fn unschedule(&self, name: &str) -> Result<bool> {
        self.engine.unschedule(Name::new(name)?).await
    }

    /// Returns a summary of the store: its queues, streams, locks, schedules and size (CI-01).
    pub async fn inspect(&self) -> Result<Inspection> {
        self.engine.inspect().await
    }

    /// Returns `true` if all later calls will fail, because the store was closed or its database is gone (CX-09).
    pub fn is_closed(&self) -> bool {
        self.engine.is_closed()
    }

    /// Closes the store and all its clones. Work that was already submitted completes, receivers end, and later
    /// calls return [`Error::Closed`].
    ///
    /// It first waits up to five seconds for locks that are being released in the background (CL-09).
    pub async fn close(&self) {
        self.cleanups.wait(None, LAST_CALLS_TIMEOUT).await;
        self.engine.close().await;
    }
}

/// Returns the engine behind a store.
pub fn engine(store: &Store) -> &dyn Engine {
    &*store.engine
}

/// Like [`Store::inspect`](Store::inspect), without the streams and schedules, of which there can be millions (CI-22).
pub async fn inspect_without_streams(store: &Store) -> Result<Inspection> {
    store.engine.outline(JobCounting::Required).await
}
