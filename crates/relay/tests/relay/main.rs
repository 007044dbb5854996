//! The rules of the relay, tested over real sockets with third-party clients and with raw bytes.
// An `unwrap` in a test is an assertion.
#![allow(clippy::unwrap_used, clippy::decimal_bitwise_operands)]

mod administration;
mod authentication;
mod backpressure;
mod changes;
mod community;
mod embedding;
mod eose;
mod event_stream;
mod events;
mod gated;
mod groups;
mod hosts;
mod http;
mod memory;
mod messages;
mod mirrors;
mod model;
mod once;
mod order;
mod plugins;
mod policies;
mod proxies;
mod readers;
mod reconciliation;
mod retention;
mod roles;
mod safety;
mod shutdown;
mod structure;
mod subscriptions;
mod support;
mod websocket;
mod withdrawals;
mod work;
