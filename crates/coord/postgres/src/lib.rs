//! Internal to Esker. Applications use `esker-coord`.
//!
//! The coordination store on PostgreSQL 14 or newer, where many hosts share one database.
//!
//! A [`PostgresEngine`] has streams, queues, locks, wakes and schedules; consumers use it through
//! a `Store`. Frequent operations are functions in the database. Calls that are made at the same time share a
//! statement and a commit.
//!
//! ```no_run
//! # async fn tour() -> Result<(), Box<dyn std::error::Error>> {
//! use esker_coord_runtime::Store;
//! use esker_coord_postgres::{Options, PostgresEngine, PostgresTransaction};
//!
//! let engine = PostgresEngine::open("postgres://app@localhost/app", Options::default()).await?;
//! let store = Store::new(engine);
//! let mut transaction = store.begin().await?;
//! transaction.enqueue("mails", "welcome").await?;
//! let own = transaction.engine_mut::<PostgresTransaction>().expect("the store is on Postgres");
//! own.client()?.batch_execute("INSERT INTO users (name) VALUES ('new')").await?;
//! transaction.commit().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Code map
//!
//! Each subject, such as queues or streams, has a folder with the same name as in `esker-coord-api`. Its
//! `engine.rs` implements the subject's trait.
//!
//! The SQL functions that a module's statements call are in the `.sql` files beside it.
//!
//! - `schema.rs`: the list of functions and upgrades. `schema/tables.sql` has the tables.
//! - `queues/enqueue.rs` and `streams/append.rs`: enqueues and publishes with group commit.
//! - `queues/exchange.rs`: a worker's acknowledgements and claims in one statement.
//! - `single_row.rs`: shorter statements for a batch of one.
//! - `queues/bookmarks.rs`: claims and polls while an old snapshot blocks the vacuum.
//! - `transactions/joined.rs`: effects in a transaction of the application.
//! - `schema/plain.sql`, `queues/bulk.sql` and `worker/workers.sql`: the SQL interface for other programs.
//! - `queues/keys.sql` and `queues/journal.sql`: unique and serial keys, and journals. The statements that change a job
//!   maintain them, where SQLite uses triggers.
//!
//! # Conventions
//!
//! - In a statement, the database handle replaces `{schema}` with the store's schema.
//! - `database.now()` is the time of a test's clock. It is `None` otherwise, and the SQL function `clock` then reads the server's.
//! - `OFFSET 0` keeps the planner from merging a subquery into the outer query, so that it reads the clock only once, for example.
//! - Live, dead and done jobs each have their own table.
//! - Free text passes through `text.rs`, because PostgreSQL rejects NUL.
//! - `write_waiting` runs a statement that may wait for another transaction's locks. `read_planned` with `Planner::ByIndex` and
//!   `Duration::MAX` forces index scans, without a time limit.
//! - `note_dead_rows` counts obsolete row versions for the vacuum. It has nothing to do with dead jobs.
//! - Concurrent values of one [`Call`](esker_db_postgres::Call) type form a batch. It first tries `run_unless_held`, which never
//!   waits. Each call that this leaves out moves to its lane, where `run` may wait without delaying other calls.

mod admin;
mod engine;
mod error;
mod locks;
mod queues;
mod record;
mod schedules;
mod schema;
mod secrets;
mod single_row;
mod streams;
mod text;
mod transactions;
mod wakes;
mod worker;
mod workflows;

pub use engine::PostgresEngine;
pub use error::Error;
pub use esker_db_postgres::{Database, OpenTransaction, Options, Schema, Stats, WakeMode, tokio_postgres};
pub use schema::SCHEMA;
pub use transactions::transaction::PostgresTransaction;
