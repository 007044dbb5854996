//! Internal to Esker. Applications use `esker-events`.
//!
//! The event store on a PostgreSQL handle: many relays share one database, 14 or newer. Every decision is made by
//! `esker_events_api`.
//!
//! Relays race: two versions of one address, a deletion against its event, a request to vanish against everything. So
//! writes take turns. A write holds the lock of one row, the log's counter, from its first look at the stored events to its
//! commit. Every decision therefore sees all that is committed, and offsets follow the order of commits.
//!
//! No statement depends on a session, so a transaction pooler may stand before the server.

mod change_log;
mod check;
mod fail_over;
mod figures;
mod following;
mod heads;
mod indexes;
mod log;
mod parameters;
mod quarantine;
mod queries;
mod replicas;
mod rows;
mod schema;
mod store;
mod sums;
mod writing;

pub use esker_db_postgres::{Database, Options as DatabaseOptions};
pub use schema::SCHEMA;
pub use store::PostgresStore;

/// The settings of every transaction. Statements find events by an index that has their order, whatever the statistics say:
/// those of a table that has just been filled, or of an author who writes more than others, are wrong. So a statement has one plan for all
/// values. For a large table the planner would start parallel workers, which takes longer than the work.
const BY_INDEX: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off; \
    SET LOCAL plan_cache_mode = force_generic_plan; SET LOCAL max_parallel_workers_per_gather = 0";
