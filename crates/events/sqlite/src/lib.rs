//! Internal to Esker. Applications use `esker-events`.
//!
//! The event store on one SQLite file: statements and transactions. Every decision is made by `esker_events_api`.

mod background;
mod change_log;
mod check;
mod columns;
mod event_cache;
mod following;
mod indexes;
mod log;
mod quarantine;
mod queries;
mod removal;
mod rows;
mod schema;
mod store;
mod sums;
mod tag_index;
mod turn;
mod upkeep;
mod vanishing;
mod view;
mod writing;

use esker_events_api::keys;

pub use queries::walk::Cost;
pub use schema::SCHEMA;
pub use store::{Settings, SqliteStore};
pub use tag_index::WAITING_ROW_BYTES;
