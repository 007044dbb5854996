//! Durable queues, streams, locks, schedules and notifications in the database that your application already has.
//!
//! A [`Store`] keeps them on SQLite (one host, one file, many processes), on PostgreSQL (many hosts) or in memory
//! (one process, for tests). [`open()`] takes a path or a URL, and the rest of your code is the same for all three.
//! Jobs and events can commit in one transaction with your own tables.
//!
//! # A first tour
//!
//! ```
//! use esker_coord::{Attempt, CancellationToken, NewJob, QueueOptions, Start, WorkOptions};
//! # use esker_coord as coord;
//! #
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let path = folder.path().join("app.db").display().to_string();
//!
//! let store = coord::open(&path).await?; // "app.db" or "postgres://app@db/app"
//!
//! // A queue gives each job to one worker.
//! let mails = store.queue("mails", QueueOptions::default())?;
//! mails.enqueue("welcome, ada").await?;
//! mails.enqueue(NewJob::new("any questions, ada?").start(Start::After(86_400))).await?;
//!
//! // A worker runs a handler for each job, until it is stopped.
//! let stop = CancellationToken::new();
//! let stopping = stop.clone();
//! let send = async move |job: &Attempt| {
//!     assert_eq!(job.payload.as_bytes(), b"welcome, ada");
//!     stopping.cancel();
//!     Ok(())
//! };
//! let report = mails.work(WorkOptions::default(), send, stop).await?;
//! assert_eq!(report.acked, 1);
//!
//! // A stream keeps events in order. Each consumer reads all of them and saves its own offset.
//! let signups = store.stream("signups")?;
//! let offset = signups.publish("ada").await?;
//! assert_eq!(signups.read_from_consumer("billing", 10).await?[0].offset, offset);
//! signups.save_offset("billing", offset).await?;
//! assert!(signups.read_from_consumer("billing", 10).await?.is_empty());
//!
//! // A lock has one owner at a time. It expires after 30 seconds unless it is renewed.
//! let lock = store.try_lock("nightly-report", "host-1", 30).await?.expect("the lock is free");
//! assert!(store.try_lock("nightly-report", "host-2", 30).await?.is_none());
//! lock.release().await?;
//! # store.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Choosing a mechanism
//!
//! | Task | Use |
//! |---|---|
//! | Do something once, on any free worker, and retry it after a failure | a [`Queue`] |
//! | Call another system if and only if a transaction commits | an [`Outbox`] |
//! | Let several parts of an application follow the same events, each at its own pace | a [`Stream`] |
//! | Do something at regular intervals or times of day, once for all processes | [`Store::schedule`] and [`Store::run_schedules`] |
//! | Let only one process do something at a time | a [`Lock`] |
//! | Tell other processes to read again, where a lost message does no harm | [`Store::notify`] and [`Store::listen`] |
//!
//! # Guarantees
//!
//! | Mechanism | Durable | Delivery | Order | Replay |
//! |---|---|---|---|---|
//! | queue, outbox | yes | at least once, to one worker at a time | by priority, then start time, then id | until the job is done |
//! | stream | yes | at least once to every consumer; exactly once if the offset is saved in the same transaction | offset | from any offset |
//! | lock | until it expires | one owner at a time | – | – |
//! | schedule | yes | at least one job for each boundary | time | the newest 64 missed times of each schedule |
//! | notification | no | at least once while connected; several may become one | – | – |
//!
//! A change is durable when its call returns. "At least once" means that a handler can see a job or an event twice,
//! if the process dies between the work and its acknowledgement. Write handlers that tolerate this, or save the work
//! and the offset in one transaction.
//!
//! The documentation names rules by ids such as CQ-03. `docs/contracts/coordination.md` in the repository lists them
//! all.
//!
//! # Transactions with your own SQL
//!
//! A [`Transaction`] commits jobs, events, notifications and offsets together, or none of them. It also gives access
//! to the engine's transaction, which runs your own SQL:
//!
//! ```
//! use esker_coord::{QueueOptions, sqlite::SqliteTransaction};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let store = esker_coord::open(&folder.path().join("app.db").display().to_string()).await?;
//!
//! let shipping = store.queue("shipping", QueueOptions { max_attempts: 10, ..QueueOptions::default() })?;
//! let item = "tea";
//! store
//!     .with_transaction(async |tx| {
//!         let own = SqliteTransaction::of(tx).expect("the store is on SQLite");
//!         // The closure runs on the writer thread, so it must own its data.
//!         let ordered = item.to_owned();
//!         own.run(move |sql| {
//!             sql.connection().execute_batch("CREATE TABLE orders (item TEXT)")?;
//!             sql.connection().execute("INSERT INTO orders VALUES (?1)", [&ordered])?;
//!             Ok::<_, esker_coord::sqlite::Error>(())
//!         })
//!         .await?;
//!         shipping.enqueue_in(tx, item).await?;
//!         tx.publish("orders", item).await?;
//!         Ok::<_, esker_coord::Error>(())
//!     })
//!     .await?;
//! assert!(shipping.claim_one("worker").await?.is_some());
//! # store.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! - **Inside, write through `tx` only.** A call such as `shipping.enqueue(item)` is not part of the transaction, and
//!   on SQLite it would wait for the transaction's end.
//! - **Offsets.** [`Effects::publish`] returns the event's offset, and other publishers of that stream then wait for
//!   the end of the transaction. [`Effects::publish_at_commit`] makes nobody wait, and returns nothing.
//! - **Conflicts.** Two transactions can wait for each other. One of them is then undone with [`Error::Conflict`]: run it
//!   again.
//! - **Queue options.** [`Queue::enqueue_in`] uses the options of its queue. [`Effects::enqueue`] knows only the
//!   queue's name and uses the default options.
//! - **Errors.** The closure's error type must implement `From<Error>`. An error of a database driver does not become an
//!   [`Error`] by `?`. If you run your own SQL, use an error type of your application that converts from
//!   all of them, or `Box<dyn std::error::Error + Send + Sync>`, and end the closure with `Ok::<_,
//!   YourError>(value)`.
//!
//! On **SQLite**, an open transaction makes all other writers of the file wait, so keep it short.
//! With `sqlite::SqliteEngine::write`, your SQL, jobs and events commit together, and other writes do not wait.
//! `SqliteEngine::database().read` reads your own tables. [`Store::engine`] gives you the engine.
//!
//! Your application can also keep its own connections to the file, for example a pool of sqlx or diesel. See [In your
//! own database](#in-your-own-database).
//!
//! On **PostgreSQL**, an open transaction makes others wait only for what it has used: the streams that it has published
//! to, and the consumers whose offsets it has read. `postgres::PostgresTransaction::of(tx)` has a `client()`, which is a `tokio_postgres::Client`
//! inside the transaction. After a failed statement the transaction can only be rolled back, unless you have set a
//! `SAVEPOINT` before it. Use your own connection pool for other reads.
//!
//! The drivers are available as `sqlite::rusqlite` and `postgres::tokio_postgres`. The engine in memory has no SQL.
//!
//! # Transactions of your own database library
//!
//! If your application already opens its transactions with another library, the store joins them. Jobs and events then commit
//! with your rows:
//!
//! ```
//! use std::time::Duration;
//!
//! use esker_coord::{QueueOptions, sqlite::{Join, rusqlite::Connection}};
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let path = folder.path().join("app.db").display().to_string();
//!
//! let store = esker_coord::open(&path).await?;
//! let mails = store.queue("mails", QueueOptions::default())?;
//!
//! let mut connection = Connection::open(&path)?;
//! connection.busy_timeout(Duration::from_secs(60))?;
//! connection.execute_batch("CREATE TABLE orders (item TEXT)")?;
//! # tokio::task::block_in_place(|| -> Result<(), Box<dyn std::error::Error>> {
//! let transaction = connection.transaction()?;
//! transaction.execute("INSERT INTO orders VALUES ('tea')", [])?;
//! store.join(&transaction, async |effects| {
//!     mails.enqueue_in(effects, "your tea is on its way").await?;
//!     effects.publish("orders", "tea").await
//! })?;
//! transaction.commit()?;
//! # Ok(())
//! # })?;
//! assert!(mails.claim_one("worker").await?.is_some());
//! # store.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! | Library | Import `Join` from |
//! |---|---|
//! | sqlx 0.9 | `esker-coord-sqlx` |
//! | sqlx 0.8, with PostgreSQL | `esker-coord-sqlx-0-8` |
//! | diesel 2.4, diesel-async 0.10 | `esker-coord-diesel` |
//! | sea-orm 2 | `esker-coord-sea-orm` |
//! | rusqlite, tokio-postgres | `esker_coord::sqlite`, `esker_coord::postgres` |
//!
//! The commit wakes workers and subscribers. Where the store must poll for that, [`Queue::wake`] saves the wait.
//!
//! For another library, implement [`engine::ForeignTransaction`]. Programs in other languages, and triggers, do the same in SQL:
//! `docs/sql.md` in the repository describes it.
//!
//! # In your own database
//!
//! [`adopt`] takes the URL that your application already has, and adds the store's tables to its database.
//!
//! On **SQLite**, your tables, the `application_id` and the `user_version` stay as they are. The file uses a write-ahead log from
//! then on.
//!
//! | Access to the file while the store is open | Safe |
//! |---|---|
//! | another process, with any SQLite library of 3.51.3 or newer | yes |
//! | another process, with an older one, after `PRAGMA wal_autocheckpoint = 0` | yes |
//! | this process, through sqlx, diesel, sea-orm or rusqlite in the same Cargo build: all use one SQLite library | yes |
//! | this process, through a second SQLite library, such as one that a C library brings along | **no** |
//! | this process, by opening the file itself, for example to copy it | **no** |
//!
//! The unsafe ones drop the store's locks when they close the file, and two writers can then damage it. Give your own
//! connections a busy timeout, because they wait for the store's writes and it waits for theirs. While a
//! [`Transaction`] is open, write only through it.
//!
//! On **PostgreSQL**, the store's tables are in a schema of their own, `esker`.
//!
//! Cargo allows only one SQLite library in a build. With the feature `sqlite`, this crate fits sqlx 0.9, diesel 2.4, sea-orm 2
//! and rusqlite 0.43 and 0.44. If you use PostgreSQL alone, leave the default features out. The crate then contains no
//! SQLite, and fits every version of these libraries:
//!
//! ```toml
//! esker-coord = { version = "0.1", default-features = false, features = ["postgres"] }
//! ```
//!
//! # Workers
//!
//! [`Queue::work`] claims jobs and runs an async handler for each:
//!
//! - `Ok` means that the job is done, and deletes it.
//! - An error retries the job after a delay that doubles with each attempt. [`JobError`] offers other choices.
//! - A job without attempts left becomes dead. [`Queue::dead_jobs`] lists dead jobs, and [`Queue::redrive`] makes one
//!   pending again.
//! - When a job is cancelled, its handler is dropped at once. To clean up first, or to stop threads that it has started, it
//!   asks for a [token](Attempt::cancellation).
//!
//! [`Outbox::run`] does the same for deliveries. Both run until a [`CancellationToken`] is cancelled, and then give
//! back the jobs that they have not finished. To control each step yourself, use [`Queue::claim_batch`] and
//! [`JobHandle`].
//!
//! To spawn a worker, make the handler an `async move` closure that owns its data, for example a clone of an `Arc`.
//! If it borrows instead, the compiler reports that an "implementation of `Send` is not general enough".
//!
//! ```
//! use std::sync::Arc;
//!
//! use esker_coord::{Attempt, CancellationToken, JobError, Queue, WorkOptions};
//!
//! struct App {
//!     mails: Queue,
//! }
//!
//! impl App {
//!     async fn send(&self, job: &Attempt) -> Result<(), JobError> {
//!         println!("{} {:?}", self.mails.name(), job.payload);
//!         Ok(())
//!     }
//!
//!     fn start(self: Arc<Self>, stop: CancellationToken) -> tokio::task::JoinHandle<esker_coord::Result<()>> {
//!         let mails = self.mails.clone();
//!         let send = async move |job: &Attempt| self.send(job).await;
//!         tokio::spawn(async move { mails.work(WorkOptions::default(), send, stop).await.map(drop) })
//!     }
//! }
//! # fn main() {}
//! ```
//!
//! A [`Task`] is a type of jobs: it names the queue and its options once, and workers receive its value:
//!
//! ```
//! use esker_coord::{QueueOptions, Task};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize)]
//! struct SendMail {
//!     to: String,
//! }
//!
//! impl Task for SendMail {
//!     const QUEUE: &'static str = "mails";
//!
//!     fn options() -> QueueOptions {
//!         QueueOptions { max_attempts: 10, ..QueueOptions::default() }
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let store = esker_coord::open(&folder.path().join("app.db").display().to_string()).await?;
//! let mails = store.tasks::<SendMail>()?;
//! mails.enqueue(SendMail { to: "ada".into() }).await?;
//!
//! let send = async |mail: SendMail, _: &_| {
//!     assert_eq!(mail.to, "ada");
//!     Ok(())
//! };
//! // Or `work`, which waits for more.
//! mails.work_ready(send).await?;
//! # store.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! A job whose payload is not of this type becomes dead, with the reason.
//!
//! A job can be done twice if its process dies before the acknowledgement. To have its effects on the database exactly once,
//! acknowledge it in the transaction that makes them: [`Attempt::ack_in`].
//!
//! For many short jobs, set [`WorkOptions::prefetch`].
//!
//! ## Outboxes and schedules
//!
//! An outbox is a queue with fixed options for calls to other systems. A schedule enqueues its job while some process runs the schedules.
//!
//! ```
//! # use esker_coord::{Attempt, CancellationToken, Effects, Store, WorkOptions};
//! # async fn run(store: Store, mut transaction: Effects<'_>, stop: CancellationToken) -> esker_coord::Result<()> {
//! // In a transaction:
//! let hooks = store.outbox("hooks")?;
//! hooks.enqueue_in(&mut transaction, "order 7").await?;
//!
//! // At each start:
//! store.schedule("digest", "0 3 * * * Europe/Berlin", "mails", "the digest").await?;
//! let call = async |job: &Attempt| Ok(println!("{:?}", job.payload));
//! tokio::try_join!(hooks.run(WorkOptions::default(), call, stop.clone()), store.run_schedules(stop))?;
//! # Ok(())
//! # }
//! ```
//!
//! ## Following jobs
//!
//! A queue can [keep a journal](Queue::keep_journal). Each change of a job is then appended to a stream, also the progress that a
//! handler [reports](Attempt::report). [`Queue::outcome`] waits for the result of a job, in any process, and [`Queue::history`]
//! returns its changes. Begin the journal before the first job that it should have.
//!
//! ## Around handlers
//!
//! A function around the handler can prepare, limit or refuse its jobs. Workers that share the function share the rule:
//!
//! ```
//! use esker_coord::{Attempt, JobError, Queue, WorkReport};
//!
//! async fn at_most_a_kilobyte(
//!     job: &Attempt,
//!     next: impl AsyncFnOnce(&Attempt) -> Result<(), JobError>,
//! ) -> Result<(), JobError> {
//!     if job.payload.as_bytes().len() > 1024 {
//!         return Err(JobError::fail("the mail is too long"));
//!     }
//!     next(job).await
//! }
//!
//! # async fn run(mails: Queue) -> esker_coord::Result<WorkReport> {
//! let send = async |job: &Attempt| Ok(println!("{:?}", job.payload));
//! mails.work_ready(async |job: &Attempt| at_most_a_kilobyte(job, &send).await).await
//! # }
//! # fn main() {}
//! ```
//!
//! Each handler runs in a [`tracing`](https://docs.rs/tracing) span `job` with the queue, the id and the attempt. With the
//! feature `metrics`, the counter `esker_jobs_total` and the histogram `esker_job_seconds` go to the recorder that the
//! application has chosen for the crate [`metrics`](https://docs.rs/metrics). With the feature `tower`, `serve` passes jobs to
//! a service and its layers.
//!
//! # Tests
//!
//! With the feature `memory`, a test needs no files, and has the time in its own hands. [`Queue::work_ready`] runs the jobs
//! that are ready, and returns when there are none:
//!
//! ```
//! # use esker_coord_memory as memory;
//! use esker_coord::{Clock, JobError, NewJob, QueueOptions, Start, Store};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> esker_coord::Result<()> {
//! let clock = Clock::manual(0);
//! // `use esker_coord::memory;`
//! let store = Store::new(memory::MemoryEngine::open(memory::Options { clock: clock.clone() }));
//! let mails = store.queue("mails", QueueOptions::default())?;
//! mails.enqueue(NewJob::new("any questions?").start(Start::After(86_400))).await?;
//!
//! assert_eq!(mails.work_ready(async |_| Ok(())).await?.claimed, 0);
//! clock.advance(86_400);
//! assert_eq!(mails.work_ready(async |_| Err(JobError::retry("no connection"))).await?.retried, 1);
//! clock.advance(60);
//! assert_eq!(mails.work_ready(async |_| Ok(())).await?.acked, 1);
//! # Ok(())
//! # }
//! ```
//!
//! # Locks
//!
//! A lock expires by itself, so it becomes free again when its owner dies. For longer work, run [`Lock::keep`] at
//! the same time: it renews the lock. Stop the work when `keep` returns. Store the lock's [fence](Lock::fence) with your
//! writes: it grows with each owner, so you can refuse a late write of a former owner.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let store = esker_coord::open(&folder.path().join("app.db").display().to_string()).await?;
//! # async fn write_report(fence: i64) -> i64 { fence }
//! let lock = store.try_lock("report", "host-1", 30).await?.ok_or("another host writes the report")?;
//! tokio::select! {
//!     written = write_report(lock.fence()) => assert_eq!(written, 1),
//!     lost = lock.keep(30) => {
//!         lost?; // The database has failed for too long.
//!         return Err("the lock was lost".into());
//!     }
//! }
//! lock.release().await?;
//! # store.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Errors
//!
//! All operations return [`Error`]. An empty queue, a lock that another owner holds and a late acknowledgement are
//! not errors but values such as `None` and `false`.
//!
//! After [`Error::Conflict`], run the transaction again. When the database fails, the error is [`Error::Database`], and its [`outcome`](Error::outcome) says what to do
//! next. After [`Outcome::Aborted`] the work was undone, so repeat the call. After [`Outcome::Unknown`] the work may
//! have been done, because the answer to the commit was lost: check before you repeat it.
//!
//! An error's text does not include its cause. [`Error::report`] returns the text with all causes on one line, as
//! `anyhow` prints it with `{:#}`. The source of [`Error::Database`] is the engine's `sqlite::Error` or
//! `postgres::Error`, which contains the driver's error.
//!
//! # Examples
//!
//! `cargo run -p esker-coord --example NAME` runs one of these:
//!
//! - `order`: jobs and events that commit with a row of your own table
//! - `webhook`: an outbox that calls a web hook
//! - `schedule`: two runners of schedules; one takes over from the other
//! - `projection`: a consumer that processes each event exactly once
//!
//! `examples/shop` in the repository is a web shop with axum and sqlx, which has a live page of its jobs.
//!
//! # Features
//!
//! | Feature | Contains |
//! |---|---|
//! | `sqlite` (default) | the engine on SQLite |
//! | `postgres` | the engine on PostgreSQL |
//! | `tls` | `postgres` with TLS |
//! | `memory` | the engine in memory |
//! | `metrics`, `opentelemetry`, `tower` | see [Around handlers](#around-handlers) |
//!
//! The modules `sqlite`, `postgres` and `memory` contain the engines' own options and statistics. You do not need
//! them to use a store.

mod location;
mod open;
#[cfg(feature = "sqlite")]
mod sqlite_url;

#[cfg(feature = "tower")]
pub use esker_coord_api::serve;
#[doc(inline)]
pub use esker_coord_api::{
    Attempt, CancellationToken, ChangedTo, Clock, Closed, DeadPage, Effects, Error, EventReceiver,
    Inspection, Job, JobChange, JobError, JobHandle, JobOutcome, JobState, LocalName, Lock, Name, NewEvent,
    NewJob, Outbox, Outcome, Payload, Queue, QueueOptions, RECONNECTED, Repeat, Result, Schedule,
    SchedulerOptions, Start, Store, Stream, StreamEvent, Task, Tasks, Transaction, Wake, WakeReceiver,
    WorkOptions, WorkReport, last_error,
};
#[cfg(feature = "memory")]
pub use esker_coord_memory as memory;
#[cfg(feature = "postgres")]
pub use esker_coord_postgres as postgres;
#[cfg(feature = "sqlite")]
pub use esker_coord_sqlite as sqlite;
pub use location::Location;
pub use open::{adopt, open, open_existing};

/// The parts of an [`Inspection`].
pub mod inspection {
    #[doc(inline)]
    pub use esker_coord_api::{
        ConsumerInspection, LockInspection, QueueInspection, ScheduleInspection, StreamInspection,
    };
}

/// The interface of engines and of adapters for database libraries, and the rules that engines share. You need it only to write
/// or wrap one.
pub mod engine {
    #[doc(inline)]
    pub use esker_coord_api::{
        BoxFuture, Budget, CatchUp, Channel, CheckedJob, CheckedSchedule, Claim, Claimed, Engine,
        EngineEffects, EngineTransaction, Firing, ForeignError, ForeignTransaction, JobKeys, LockAttempt,
        MAX_EXPIRED_PER_CLAIM, MAX_FIRED, MAX_REPLAYED, NextTime, ReadFrom, SavedOffset, Spec, WakeHub,
        backoff, claim_sort_key, clamp_limit, death_reason, is_claim_expired, is_claimable,
        last_attempt_error, sleep, with_sources,
    };
}

/// The examples of the crate's page.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
