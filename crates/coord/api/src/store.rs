//! The store, from which an application gets everything else.

use std::{
    any::Any,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use esker_db_api::sleep;
use futures_util::future::select;

use crate::{
    Effects, Engine, Error, ForeignTransaction, Inspection, LocalName, Lock, LockAttempt, Name, NewJob,
    NextTime, Outbox, Payload, Queue, QueueOptions, Result, Schedule, Stream, Transaction, WakeReceiver,
    channels, effects::Within, options::positive,
};

/// The longest time between two attempts to take a lock that another owner holds. A release wakes nobody.
const LOCK_PAUSE: Duration = Duration::from_secs(1);

/// The time between two attempts to take a lock that is about to expire.
const EXPIRY_PAUSE: Duration = Duration::from_millis(10);

/// A coordination store. Clones share it, and code that uses it names no engine (CX-01).
///
/// Names and options are checked before the engine is called. The errors are
/// [`InvalidName`](crate::Error::InvalidName), [`ReservedName`](crate::Error::ReservedName) and
/// [`InvalidOption`](crate::Error::InvalidOption).
#[derive(Clone)]
pub struct Store(pub(crate) Arc<dyn Engine>);

impl Store {
    /// Makes a store of this engine.
    pub fn new(engine: impl Engine) -> Self {
        Self(Arc::new(engine))
    }

    /// The engine's name: `sqlite`, `postgres` or `memory`.
    pub fn kind(&self) -> &'static str {
        self.0.kind()
    }

    /// The engine, if it has this type.
    pub fn engine<T: Engine>(&self) -> Option<&T> {
        let engine: &dyn Any = &*self.0;
        engine.downcast_ref()
    }

    /// The counters of the engine's work since it was opened, by name.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        self.0.counters()
    }

    /// The stream with this name. It need not exist yet.
    pub fn stream(&self, name: &str) -> Result<Stream> {
        Ok(Stream::new(self.0.clone(), Name::new(name)?))
    }

    /// The queue with this name, and the options for new jobs (CQ-01). It need not exist yet.
    pub fn queue(&self, name: &str, options: QueueOptions) -> Result<Queue> {
        Queue::new(self.0.clone(), Name::new(name)?, options)
    }

    /// The outbox with this name (CO-01). It need not exist yet.
    pub fn outbox(&self, name: &str) -> Result<Outbox> {
        Outbox::new(self.0.clone(), Name::new(name)?)
    }

    /// Begins a transaction (CT-01).
    pub async fn begin(&self) -> Result<Transaction> {
        Ok(Transaction::new(self.0.begin().await?))
    }

    /// Runs `work` in a transaction and commits it. An error or a panic rolls back (CT-03).
    ///
    /// Inside, write through the transaction only. Calls of a [`Queue`] or a [`Stream`] are not part of it. On SQLite
    /// they wait for its end, and on other engines so does a publish to a stream that the transaction has published to:
    /// the two would wait for each other until the transaction has been idle for too long and is rolled back.
    pub async fn with_transaction<T, E: From<crate::Error>>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut transaction = self.begin().await?;
        let value = work(&mut transaction).await?;
        transaction.commit().await?;
        Ok(value)
    }

    /// Joins a transaction that the application has opened with its own driver, on the same database (CJ-01). Its jobs, events
    /// and offsets commit with that transaction, or not at all.
    ///
    /// The adapters `esker-coord-sqlx`, `esker-coord-diesel` and others offer this as `join` for the types of their library.
    pub fn join_foreign<'t>(&self, transaction: impl ForeignTransaction + 't) -> Result<Effects<'t>> {
        if transaction.database() != self.kind() {
            return Err(Error::not_joined(self.kind(), transaction.database()));
        }
        Ok(Effects(Within::Joined(self.0.join(Box::new(transaction))?)))
    }

    /// Wakes the listeners of a channel in all processes (CW-01).
    ///
    /// Nothing is stored. Listeners of this store receive no payload (CW-02); on Postgres, other clients that
    /// `LISTEN` do.
    pub async fn notify(&self, channel: &str, payload: impl Into<Payload>) -> Result<()> {
        self.0.notify(Name::new(channel)?, payload.into()).await
    }

    /// Makes a receiver of the channel's wakes from now on (CW-01).
    pub async fn listen(&self, channel: &str) -> Result<WakeReceiver> {
        self.0.listen(channels::notify(&Name::new(channel)?)).await
    }

    /// Takes a lock for `ttl` seconds, or returns `None` if another owner holds it (CL-01). `ttl` must be positive.
    ///
    /// An owner that already holds the lock gets it again, but its ttl does not start again (CL-02).
    pub async fn try_lock(&self, name: &str, owner: &str, ttl: i64) -> Result<Option<Lock>> {
        Ok(self.lock_or_expiry(name, owner, ttl).await?.ok())
    }

    /// Takes a lock, or returns the time at which another owner loses it.
    async fn lock_or_expiry(&self, name: &str, owner: &str, ttl: i64) -> Result<Result<Lock, NextTime>> {
        let (name, owner) = (Name::new(name)?, LocalName::new(owner)?);
        positive("ttl", ttl)?;
        let asked = Instant::now();
        Ok(match self.0.try_lock(name.clone(), owner, ttl).await? {
            LockAttempt::Held { fence, until } => {
                Ok(Lock::new(self.0.clone(), name, fence, asked, until.wait))
            }
            LockAttempt::HeldByOther(expiry) => Err(expiry),
        })
    }

    /// Takes a lock as [`try_lock`](Self::try_lock) does, but waits while another owner holds it: until the moment at which it
    /// expires, or at most a second after its release (CL-01).
    pub async fn wait_for_lock(&self, name: &str, owner: &str, ttl: i64) -> Result<Lock> {
        loop {
            match self.lock_or_expiry(name, owner, ttl).await? {
                Ok(lock) => return Ok(lock),
                Err(expiry) if expiry.wait.is_zero() => sleep(EXPIRY_PAUSE).await,
                Err(expiry) => {
                    select(self.0.sleep_until(expiry), pin!(sleep(LOCK_PAUSE))).await;
                }
            }
        }
    }

    /// Adds a schedule, or changes the one of this name (CD-01, CD-03): at each boundary it enqueues this job, with the
    /// default queue options. [`Queue::schedule`] gives it those of the queue.
    ///
    /// The specification is an interval such as `@every 5m`, with the unit s, m, h or d, or a cron expression with a time
    /// zone, such as `0 3 * * * Europe/Berlin` (CJ-13). Without a zone it means UTC.
    ///
    /// The job starts at its boundary, whatever [`start`](NewJob::start) says. Schedules need a runner: see
    /// [`run_schedules`](Self::run_schedules).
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

    /// Removes a schedule and returns whether it was there.
    pub async fn unschedule(&self, name: &str) -> Result<bool> {
        self.0.unschedule(Name::new(name)?).await
    }

    /// The contents of the store: queues, streams, locks, schedules and size (CI-01).
    pub async fn inspect(&self) -> Result<Inspection> {
        self.0.inspect().await
    }

    /// Returns `true` if all later calls will fail, because the store was closed or its database is gone (CX-09).
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Closes the store for all its clones. Submitted work is finished, receivers end, and later calls return
    /// [`Error::Closed`].
    pub async fn close(&self) {
        self.0.close().await;
    }
}
