//! Internal to Esker. Applications use `esker-events`.
//!
//! The event store on one SQLite file: statements and transactions. Every decision is made by
//! `esker_events_api`.
//!
//! # Code map
//!
//! - `writing/`: inserts and removals. `rows.rs`: the index rows of an event.
//! - `duplicates.rs` recognises a copy of a stored event without the writer, for apps' inserts.
//! - `removal.rs` removes many events in short transactions. `vanishing.rs`: vanished events that still have
//!   rows.
//! - `log.rs`: the change log. `observers.rs`: observers, and the commits of other processes.
//! - `queries.rs` returns the events that index scans find. `view.rs` is its snapshot, and `event_cache.rs` caches
//!   events.
//! - `sums.rs`: the sums of ids for reconciliations.
//! - `check/` verifies and repairs the tables. `damage.rs` reads around damaged rows and pages.
//!
//! In `queries/`:
//!
//! - `plan.rs` chooses a filter's access path, unless `lookup.rs` finds its events by id or address. `scan_set.rs`
//!   lists the path's scans, `index_scan.rs` runs one, and `index_pages.rs` has their statements.
//! - `merge.rs` merges the scans, and `emitter.rs` checks what they find. `budget.rs` chooses the thread, and limits
//!   the time.
//! - `proof.rs` decides when an index row is enough for a count.
//! - `feed.rs` picks the events of many authors out of the newest events.
//!
//! The tag index, in `tag_index/`, finds events by 64-bit numbers, which the code calls *tags*. They stand for tag
//! values, authors and ids. It is a log-structured merge tree (LSM tree), stored in tables of the same file and split
//! into *shards* by ranges of tags:
//!
//! - `memtable.rs`: the memtable, which holds the newest rows. `flush.rs` writes it.
//! - `part.rs` and `block.rs`: the format of the sorted, immutable *segments*, which the tables call runs. `cursor.rs`
//!   reads them.
//! - `compaction.rs`: merges of segments. `policy.rs` decides when one is due, and `step.rs` divides it into steps
//!   that a reader can prepare.
//! - `heads.rs` caches the first rows of scans.

mod audiences;
mod background;
mod change_log;
mod check;
mod columns;
mod damage;
mod duplicates;
mod event_cache;
mod indexes;
mod log;
mod maintenance;
mod observers;
mod quarantine;
mod queries;
mod read_ahead;
mod removal;
mod rows;
mod schema;
mod settings;
mod store;
mod sums;
mod tag_index;
mod vanishing;
mod view;
mod write_turn;
mod writing;

use esker_events_api::keys;

pub use queries::index_scan::Cost;
pub use schema::SCHEMA;
pub use settings::Settings;
pub use store::SqliteStore;
pub use tag_index::WAITING_ROW_BYTES;
