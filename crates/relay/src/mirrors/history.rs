//! Finds the owners' relays, and mirrors their history from them (RELAY-247 to 252).
//!
//! - `plan.rs` turns the owners' relay lists into *sources*: the relays to ask, each with its filters.
//! - `source.rs` fetches from one source: the events, the follow lists for the networks, and the withdrawals of events
//!   that came from other sources.
//! - `service.rs` keeps doing that on the leader, with a `worker.rs` for each source. `once.rs` does it once for `esker
//!   sync`.
//! - `report.rs` has the state of each source.

mod once;
mod plan;
mod report;
mod service;
mod source;
mod worker;

pub use self::report::{HistoryReport, RelayReport, RelayState};
pub(crate) use self::{once::fetch_history, service::history_service};
