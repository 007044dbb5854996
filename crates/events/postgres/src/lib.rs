//! Internal to Esker. Applications use `esker-events`.
//!
//! The event store on a PostgreSQL handle: many relays share one database, 14 or newer. Every decision is
//! made by `esker_events_api`.
//!
//! Relays race: two versions of one address, a deletion against its event, a request to vanish against
//! everything. So writes are serialised. A write holds the lock of one row, the log's counter, from its first
//! read of the stored events to its commit. Every decision therefore sees all that is committed, and offsets
//! follow the order of commits.
//!
//! No statement depends on a session, so a transaction pooler may stand before the server.
//!
//! # Code map
//!
//! - `writing.rs`: the write lock and the commit. `writing/`: a batch's facts, its decisions, and the one
//!   statement that writes it.
//! - `queries.rs` finds the candidates of all filters in the cached first rows of scans (`heads.rs`), or with
//!   one statement. It takes their texts from memory if it can.
//! - `observers.rs`: the events that other relays commit.
//! - `fail_over.rs`: the jump of the offsets. `replicas.rs`: the standbys that take queries.
//! - `rows.rs` and `lists.rs`: the tables that index tags and requests.
//! - `sums.rs`: the sums of ids for reconciliations. `check.rs`: the store's check and repair.
//!
//! In `queries/`:
//!
//! - `plan.rs` chooses the index scans of a filter, and `index_scan.rs` writes them in SQL.
//! - `store_version.rs` asks for the newest offset, which validates the caches and the replicas.
//! - `head_loader.rs` reads missing heads with the SQL of `head_statements.rs`, and `texts.rs` missing texts.
//! - `counting.rs` and `index_only.rs` answer from index rows alone.

mod audiences;
mod change_log;
mod check;
mod fail_over;
mod figures;
mod heads;
mod indexes;
mod lists;
mod log;
mod observers;
mod parameters;
mod quarantine;
mod queries;
mod replicas;
mod rows;
mod schema;
mod store;
mod sums;
mod writing;

use esker_db_postgres::BY_INDEX;
pub use esker_db_postgres::{Database, Options as DatabaseOptions};
pub use schema::SCHEMA;
pub use store::PostgresStore;
