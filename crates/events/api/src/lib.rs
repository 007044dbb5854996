//! Internal to Esker. Applications use `esker-events`.
//!
//! The contract of the event store: a trait, its values, and the rules that are decisions rather than storage. It has
//! no driver and no runtime. Engines call these rules and never repeat them.
//!
//! An *engine* is an implementation of [`EventStore`]: in memory, on SQLite or on PostgreSQL.
//!
//! Rule ids (`STORE-…`) refer to `docs/contracts/event-store.md`.
//!
//! # Code map
//!
//! - Writing: `admission.rs` decides whether an event is stored and what it removes, from the input in
//!   `facts.rs`. `deletion.rs`, `replacement.rs` and `vanish.rs` have the rules, and `relay_url.rs` compares URLs.
//!   `turn.rs` is an engine's part of a write turn.
//! - Reading: `query.rs` and `cursor.rs` have paged queries, `pager.rs` their loop, `selection.rs` the stored events of a
//!   subscription, and `outline.rs` index-only results. `guard.rs` wraps a store and hides events.
//! - `audience.rs`: the rooms of events, and the two halves of the indexes. A *child* inherits the room of a *parent*,
//!   the event to which it replies or reacts.
//! - `keys.rs` has the keys of index rows, and `indexes.rs` the optional indexes.
//! - Caching: `cache.rs` packs values into a fixed amount of memory, `cache/admission.rs` chooses them, and
//!   `recent.rs` caches events.
//! - The change log: `log.rs` has its positions, `tail.rs` follows it, and `skip_scan.rs` skips ahead.
//! - `reconciliation.rs` and `sums.rs`: the comparison with another store, by the sums of ids of *spans* of events.
//! - `search/`: the search grammar, the tokenizer, and the searchable text of each kind.
//! - `quarantine.rs`: removed events that can be restored. `versions.rs`: the replaced ones among them.
//! - `check.rs` verifies a store's derived data against its events. `damage.rs` notices changed bytes.

pub mod address;
pub mod admission;
pub mod audience;
pub mod cache;
pub mod change;
pub mod check;
pub mod cursor;
pub mod damage;
pub mod deletion;
pub mod facts;
mod guard;
pub mod indexes;
pub mod keys;
pub mod kinds;
pub mod log;
mod observing;
pub mod outcome;
mod outline;
mod pager;
mod prefix;
pub mod quarantine;
pub mod query;
pub mod recent;
pub mod reconciliation;
pub mod relay_url;
pub mod replacement;
pub mod search;
pub mod selection;
mod skip_scan;
pub mod store;
pub mod sums;
mod tail;
pub mod turn;
pub mod vanish;
pub mod versions;

pub use address::Address;
pub use admission::{Decision, Effects, decide};
pub use change::{Accepted, Change, Observer, Reason, Removal};
pub use check::{Check, CheckReport, Finding, Part, Reporter};
pub use cursor::{Cursor, Progress};
pub use deletion::Targets;
pub use esker_db_api::{Backoff, Clock};
pub use facts::{BatchFacts, Facts, FactsRequest};
pub use guard::{Guard, Guarded};
pub use indexes::Indexes;
pub use log::{ChangeLog, Gap, LogPage, LogPosition, States};
pub use observing::Observing;
pub use outcome::{Outcome, Refused, Rejection};
pub use outline::{Detail, Outline};
pub use pager::{Paged, Pager, count_by_pages};
pub use prefix::ReasonPrefix;
pub use quarantine::Quarantine;
pub use query::{Filters, Page, PageLimits, Position, Query};
pub use reconciliation::Reconcile;
pub use selection::Selection;
pub use store::{BoxFuture, Error, EventStore, KindStats, Options, Stats};
pub use tail::{LogTail, Tailed};
