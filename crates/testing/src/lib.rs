//! Internal to Esker. Applications use `esker-coord` and `esker-events`.
//!
//! Shared parts of tests. They depend on neither the coordination store nor the event store.
//!
//! | purpose | modules |
//! |---|---|
//! | run a suite on each engine | `rules`, `histories`, `thorough`, `random` |
//! | wait and observe | `polling`, `log` |
//! | start other processes | `processes`, `page`, `postgres` |
//! | inject faults | `wire` for PostgreSQL, `fault_proxy` and `mock_bucket` for HTTP, `relay` for Nostr |
//! | connect as a client | `websocket`, `authority` |
// An unexpected error fails the test.
#![allow(clippy::unwrap_used)]

#[cfg(feature = "authority")]
pub mod authority;
#[cfg(feature = "fault-proxy")]
pub mod fault_proxy;
pub mod histories;
pub mod log;
#[cfg(feature = "fault-proxy")]
pub mod mock_bucket;
pub mod page;
pub mod polling;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod processes;
pub mod random;
#[cfg(feature = "relay")]
pub mod relay;
pub mod rules;
pub mod thorough;
#[cfg(feature = "websocket")]
pub mod websocket;
pub mod wire;
