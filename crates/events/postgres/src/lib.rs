//! Internal to Esker. Applications use `esker-events`.
//!
//! The event store on a PostgreSQL handle: many relays share one database, 14 or newer. The rules that
//! decide whether an event is stored, replaced or deleted are in `esker_events_api`.
//!
//! The writes of different relays can conflict: two versions of a replaceable event, an event and its deletion, or a
//! request to vanish (NIP-62) and any event of its author.
//! So writes are serialised. A write holds the lock of one row, the log's counter, from its first
//! read of the stored events to its commit. Every decision therefore sees all that is committed, and offsets
//! follow the order of commits.
//!
//! No statement depends on a session, so a transaction pooler may stand before the server.
//!
//! # Code map
//!
//! - `shared.rs`: the state that writes and queries share. `store.rs` implements the store's trait on it.
//! - `writing.rs`: the write lock and the commit. `writing/`: a batch's facts, its decisions, and the one
//!   statement that writes it.
//! - `reading.rs` fills a query's pages. `queries.rs` finds the candidates of all filters with one statement, or in the
//!   cached heads of index scans (`heads.rs`). It takes the events' *texts* (their JSON) from memory if it can.
//! - `observers.rs`: the events that other relays commit.
//! - `fail_over.rs`: skips the offsets of commits that were lost when a standby took over.
//! - `replicas.rs`: the standbys that take queries.
//! - `rows.rs` and `lists.rs`: the tables that index tags and *requests*, which ask to delete or to vanish. A
//!   replaceable event has one row, its *list*, for all its tags.
//! - `log.rs`: the change log.
//! - `sums.rs`: the sums of ids for reconciliations (NIP-77). `check.rs`: the store's check and repair.
//!
//! In `queries/`:
//!
//! - `candidates.rs` runs the scans of all filters, in the cached heads or on the server.
//! - `matching.rs` compares the candidates with the filters, and advances the cursor.
//! - `plan.rs` chooses a filter's *plan*: the index scans that together find all its matches. `index_scan.rs` writes
//!   them in SQL. A *path* is the range of an index under one author, tag or id and one kind.
//! - `read_size.rs` adapts the number of candidates in a round to the share that matches.
//! - `source.rs` sends the statements to the primary, to a replica or to a write's own transaction.
//! - `store_version.rs` asks for the newest offset, which validates the caches and the replicas.
//! - `head_loader.rs` reads missing heads with the SQL of `head_statements.rs`, and `texts.rs` missing texts.
//! - `counting.rs` and `index_only.rs` read index rows alone, if `single_scan.rs` finds a scan for that.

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
mod reading;
mod replicas;
mod rows;
mod schema;
mod shared;
mod store;
mod sums;
mod writing;

use esker_db_postgres::BY_INDEX;
pub use esker_db_postgres::{Database, Options as DatabaseOptions, store_key};
pub use schema::SCHEMA;
pub use store::PostgresStore;
