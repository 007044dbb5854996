//! A Nostr relay on an event store: sessions over WebSocket, and a few pages over HTTP.
//!
//! [`Server::bind`] listens, and [`Server::run`] serves until its shutdown. The path of a connection:
//!
//! - `http` answers requests and upgrades a connection to a WebSocket, whose frames `transport` reads and writes;
//! - `connection` reads, writes and answers queries side by side, and `session` handles the messages;
//! - `ingest` takes the events of all connections through one bounded queue to threads that check them, with the
//!   rules of [`policy`];
//! - committed events reach subscribers through [`esker_live`].
//!
//! Rule ids (`RELAY-…`) name the contract in `docs/contracts/relay.md`.

mod activity;
mod administration;
mod authentication;
mod client;
mod connection;
mod connection_limit;
mod counters;
mod deprecated;
mod error;
mod fair_queue;
mod groups;
mod health;
mod hosts;
mod http;
mod in_place;
mod info;
mod ingest;
mod leader;
mod limits;
mod listen;
mod machine;
mod mirrors;
pub mod policy;
mod proxies;
mod query_turns;
mod relay;
mod retention;
mod server;
mod session;
mod summary;
mod text;
mod transport;
mod turn;

pub use client::Client;
pub use counters::{Counters, Refusal};
#[expect(deprecated, reason = "older programs import these")]
pub use deprecated::{Pruning, SETTINGS_STREAM, sign_in_path};
pub use error::Error;
pub use esker_db_api::Counter;
pub use esker_events_sync::Direction;
pub use groups::Group;
pub use info::Info;
pub use limits::Limits;
pub use listen::{listen, listen_beside};
pub use mirrors::Mirrored;
pub use policy::{Demands, Policy};
pub use proxies::Proxies;
pub use retention::{Keep, Retention};
pub use server::{Config, Reloaded, Reloader, Server, serve};

/// Parts that the program `esker` shares with this crate. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        administration::STREAM as SETTINGS_STREAM, http::sign_in_path, retention::Pruning, text::duration,
    };
}

/// The example of the crate's page.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
