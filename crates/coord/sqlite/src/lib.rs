//! Internal to Esker. Applications use `esker-coord`.
//!
//! The coordination store on SQLite.
//!
//! A [`SqliteEngine`] has streams, queues, locks, wakes and schedules, for many processes on one host. Use it through
//! a `Store`. Each operation is one write or one read of the handle, so concurrent calls share a
//! commit and a flush. [`SqliteEngine::write`] commits the caller's own rows together with jobs and events. So does a
//! held transaction ([`SqliteTransaction`], [`SqliteEngine::write_in`]).
//!
//! ```
//! # use esker_coord_runtime::{QueueOptions, Store};
//! # use esker_coord_sqlite::{Error, Settings, SqliteEngine};
//! # async fn tour(folder: &std::path::Path) -> Result<(), esker_coord_runtime::Error> {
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
//! Each subject, such as queues or streams, has a folder with the same name as in `esker-coord-api`. Its
//! `engine.rs` implements the subject's trait.
//!
//! - `schema.rs`: the list of views and upgrades. `schema/tables.sql` has the tables.
//! - `queues/state.rs`: the states of a job in SQL.
//! - `queues/exchange.rs`: a worker's acknowledgements and claims in one commit.
//! - `transactions/joined.rs`: effects in a transaction of the application.
//! - `queues/enqueue.sql`, `queues/ack.sql`, `streams/*.sql` and `workflows/steps.sql`: the SQL interface for other programs.
//! - `queues/keys.sql` and `queues/journal.sql`: triggers that maintain unique and serial keys, and write journals.
//!
//! # Conventions
//!
//! - Times are unix seconds. A claim is valid through the second of its deadline, hence the `+ 1` in several places.
//! - `read_at` and `write_at` run a closure in a snapshot or in the next group commit, and pass it the current time.
//! - Live, dead and done jobs each have their own table. A live job's `token` is null while it has no claim.
//! - An insert into a view, such as `esker_settle_key`, stores no row. It calls the view's trigger like a procedure.
//! - To *settle* a serial key or a tenant is to decide which of its jobs have its places. In `esker_job_keys`, `waits`
//!   is 1 while a job waits for a place of its serial key, and 0 otherwise. `tenant_waits` says the same for its
//!   tenant, and is null until the job competes for that.
//! - An event's key, `stream_and_offset`, has the stream's id above 40 bits for the offset. Their mask is
//!   1099511627775.
//! - A unary `+` keeps SQLite from using an index for a column, and `CROSS JOIN` makes it join in the written order.

mod admin;
mod engine;
mod error;
mod locks;
mod queues;
mod schedules;
mod schema;
mod secrets;
mod streams;
mod transactions;
mod wakes;
mod worker;
mod workflows;

pub use engine::{Settings, SqliteEngine};
pub use error::Error;
pub use esker_db_sqlite::{
    Database, HeldTransaction, Options, Savepoint, Schema, Snapshot, Stats, Synchronous, rusqlite,
};
pub use schema::SCHEMA;
pub use transactions::{effects::Effects, transaction::SqliteTransaction};
