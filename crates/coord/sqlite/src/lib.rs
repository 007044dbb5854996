//! Internal to Esker. Applications use `esker-coord`.
//!
//! The coordination store on a SQLite handle.
//!
//! A [`SqliteEngine`] has streams, queues, locks, wakes and schedules, for many processes on one host. Use it through
//! [`esker_coord_api::Store`]. Each operation is one write or one read of the handle, so concurrent calls share a
//! commit and a flush. [`SqliteEngine::write`] commits the caller's own rows together with jobs and events. So does a
//! held transaction ([`SqliteTransaction`], [`SqliteEngine::write_in`]).
//!
//! ```
//! # use esker_coord_api::{QueueOptions, Store};
//! # use esker_coord_sqlite::{Error, Settings, SqliteEngine};
//! # async fn tour(folder: &std::path::Path) -> Result<(), esker_coord_api::Error> {
//! let engine = SqliteEngine::open(&folder.join("shop.db"), Settings::default())?;
//! let store = Store::new(engine.clone());
//! let mut placed = store.listen("placed").await?;
//! engine
//!     .write(|effects| {
//!         effects.savepoint().connection().execute_batch("CREATE TABLE placed (n INTEGER)").map_err(Error::from)?;
//!         effects.enqueue("shipping", "order 1")?;
//!         effects.notify("placed")
//!     })
//!     .await?;
//! assert!(placed.recv().await.is_some());
//! let shipping = store.queue("shipping", QueueOptions::default())?;
//! let job = shipping.claim_one("worker").await?.expect("the order");
//! assert!(job.ack().await?);
//! store.close().await;
//! # Ok(())
//! # }
//! # let folder = tempfile::tempdir().unwrap();
//! # tokio::runtime::Runtime::new().unwrap().block_on(tour(folder.path())).unwrap();
//! ```
//!
//! # Code map
//!
//! - `schema.rs`: the tables. `state.rs`: the states of a job in SQL.
//! - `claims.rs`, `queues.rs`, `settings.rs`, `steps.rs`, `streams.rs`, `locks.rs` and `schedules.rs`: the
//!   statements of each mechanism.
//! - `exchange.rs`: a worker's acknowledgements and claims in one commit.
//! - `dead.rs`, `maintenance.rs` and `repair.rs`: dead jobs, retention, and an operator's help for stuck jobs.
//! - `joined.rs`: effects in a transaction of the application.
//! - `plain.sql`, `ack.sql` and `steps.sql`: the SQL interface for other programs.
//! - `keys.sql` and `journal.sql`: triggers that maintain unique and serial keys, and write journals.

#[cfg(test)]
mod claim_cost;
mod claims;
mod counters;
mod dead;
mod deprecated;
mod details;
mod effects;
mod engine;
mod error;
mod exchange;
mod idempotency;
mod inspect;
mod jobs;
mod joined;
mod journal;
mod locks;
mod maintenance;
mod presence;
#[cfg(test)]
mod query_plans;
mod queues;
mod repair;
mod rewind;
mod schedules;
mod schema;
mod secrets;
mod settings;
mod slices;
mod state;
mod steps;
mod streams;
mod tables;
mod transaction;

#[expect(deprecated, reason = "older programs import it")]
pub use deprecated::Transaction;
pub use effects::Effects;
pub use engine::{Settings, SqliteEngine};
pub use error::Error;
#[doc(hidden)]
pub use esker_coord_api::{Clock, Outcome};
pub use esker_db_sqlite::{
    Database, HeldTransaction, Options, Savepoint, Schema, Snapshot, Stats, Synchronous, rusqlite,
};
pub use joined::Join;
pub use schema::SCHEMA;
pub use transaction::SqliteTransaction;
