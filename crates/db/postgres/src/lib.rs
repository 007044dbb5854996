//! Internal to Esker. Applications use `esker-coord` and `esker-events`.
//!
//! A handle on one PostgreSQL database (14 or newer) that many components, processes and hosts share.
//!
//! A [`Database`] owns a pool of connections and one connection that listens. Each component passes its tables as a
//! [`Schema`], and all tables are in one Postgres schema. Concurrent calls of one kind can share a statement and a commit
//! ([`Batcher`]). A transaction that spans several awaits, and several components, is [`Database::begin`].
//!
//! No statement depends on a session, so the server may be behind a transaction pooler. The listening connection then needs
//! a URL of its own ([`Options::listener_url`]).
//!
//! ```no_run
//! use esker_db_postgres::{Channel, Database, Options, Schema, tokio_postgres::types::Type};
//!
//! # async fn tour() -> Result<(), esker_db_postgres::Error> {
//! let notes = Schema {
//!     component: "notes",
//!     tables: "CREATE TABLE {schema}.notes (text text NOT NULL)",
//!     upgrades: &[],
//!     functions: "",
//!     indexes: &[],
//!     unrecorded: None,
//!     workers: None,
//!     upgrade_report: None,
//! };
//! let database = Database::open("postgres://app@localhost/app", Options::default(), &[notes]).await?;
//! let mut transaction = database.begin().await?;
//! transaction.query("INSERT INTO {schema}.notes VALUES ($1)", &[(&"durable after the commit", Type::TEXT)]).await?;
//! transaction.wake(Channel::new("notes"));
//! transaction.commit().await?;
//! let rows = database.read("SELECT text FROM {schema}.notes", &[]).await?;
//! assert_eq!(rows.len(), 1);
//! database.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Terms
//!
//! - A *pooler* is a proxy such as `PgBouncer`, which may run each transaction in another session of the server.
//!   Behind one, each transaction carries its own settings.
//! - A *template* is SQL in which `{schema}` stands for the schema's quoted name.
//! - A process or a server is *silent* if it is frozen or cut off, and so neither answers nor closes its connections.
//! - [`TransactionMode`] explains *held* and *short* transactions.
//!
//! # Code map
//!
//! - `database.rs`: the handle. `transaction.rs`: its transactions.
//! - `connections.rs`: the pool, which `idle.rs` shrinks. `connections/statements.rs`: single statements.
//! - `switch_over.rs`: replaces the connections when another server becomes the primary.
//! - `liveness.rs`: pings for idle connections. `silence.rs`: the limits with which the server ends a silent session.
//! - `standbys.rs`: the trial commit that shows whether a synchronous standby answers.
//! - `conninfo.rs`: libpq's parameters, which `target_parsing.rs` interprets. `tls/`: certificates.
//! - `target.rs` chooses a server, with `silent_servers.rs`.
//! - `batch.rs`: calls that share a statement and a commit. `eager.rs` lets a caller start its batch itself.
//! - `listener.rs` and `wakes.rs`: notifications. `commits.rs` sends them after an application's commits.
//! - `schema.rs`: components and their versions. `indexes.rs`: indexes that are built later.
//! - `schema/migration.rs`: an upgrade. `lock_tries.rs`: how it takes its table locks.

pub use tokio_postgres;

mod advice;
mod batch;
mod channel;
mod commits;
mod compact;
mod connections;
mod conninfo;
mod database;
mod durability;
mod eager;
mod error;
mod idle;
mod indexes;
mod listener;
mod liveness;
mod lock_tries;
mod migrator;
mod notification;
mod options;
mod planner;
mod pool;
mod presence;
mod schema;
mod sessions;
mod shared;
mod silence;
mod silent_servers;
mod standbys;
mod stats;
mod store_key;
mod switch_over;
mod system;
mod target;
mod timeouts;
mod tls;
mod transaction;
mod vacuum;
mod wakes;

pub use batch::{Batcher, Call};
pub use connections::Parameter;
pub use database::Database;
pub use error::Error;
pub use esker_db_api::{Channel, Clock, Outcome, WakeReceiver, WorkerRegistry};
pub use indexes::DeferredIndex;
pub use listener::WakeMode;
pub use options::Options;
pub use planner::{BY_INDEX, Planner};
pub use schema::Schema;
pub use stats::Stats;
pub use transaction::OpenTransaction;

pub use crate::{
    advice::{MIGRATE_ADVICE, grant_advice},
    liveness::{ping_idle_connections, read_promptly},
    migrator::Migrator,
    presence::is_in_use,
    sessions::is_behind_pooler,
    silence::was_too_slow,
    standbys::{answer_timeout, check_standbys},
    store_key::store_key,
    transaction::{TransactionMode, begin_short_waiting, begin_with_queries, hold_longer},
};
