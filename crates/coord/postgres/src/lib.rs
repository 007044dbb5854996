//! Internal to Esker. Applications use `esker-coord`.
//!
//! The coordination store on a PostgreSQL handle: many hosts share one database, 14 or newer.
//!
//! A [`PostgresEngine`] has streams, queues, locks, wakes and schedules; consumers use it through
//! [`esker_coord_api::Store`]. Frequent operations are functions in the database. Calls that are made at the same time share a
//! statement and a commit.
//!
//! ```no_run
//! # async fn tour() -> Result<(), Box<dyn std::error::Error>> {
//! use esker_coord_api::Store;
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
//! - `tables.sql`: the tables. `schema.rs` lists their upgrades and the functions.
//! - `queues.rs`, `settings.rs`, `steps.rs`, `streams.rs`, `locks.rs` and `schedules.rs`: the statements of
//!   each mechanism. The functions that they call are in the `.sql` files, such as `claims.sql`.
//! - `exchange.rs`: a worker's acknowledgements and claims in one statement.
//! - `maintenance.rs` and `repair.rs`: retention, and an operator's help for stuck jobs.
//! - `single_row.rs`: shorter statements for a batch of one.
//! - `bookmarks.sql` and `bookmarks.rs`: claims and polls while an old snapshot blocks the vacuum.
//! - `joined.rs`: effects in a transaction of the application.
//! - `plain.sql`, `bulk.sql` and `workers.sql`: the SQL interface for other programs.
//! - `keys.sql` and `journal.sql`: unique and serial keys, and journals. The statements that change a job
//!   maintain them, where SQLite uses triggers.

mod bookmarks;
mod deprecated;
mod details;
mod engine;
mod error;
mod exchange;
mod inspect;
mod job;
mod joined;
mod locks;
mod maintenance;
mod presence;
mod queues;
mod record;
mod repair;
mod rewind;
mod schedules;
mod schema;
mod secrets;
mod settings;
mod single_row;
mod slices;
mod snapshots;
mod step_batches;
mod steps;
mod streams;
mod tables;
mod text;
mod transaction;

pub use engine::PostgresEngine;
pub use error::Error;
pub use esker_db_postgres::{Database, HeldTransaction, Options, Schema, Stats, WakeMode, tokio_postgres};
pub use joined::Join;
pub use schema::SCHEMA;
pub use transaction::PostgresTransaction;
