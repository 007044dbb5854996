#![doc = include_str!("../README.md")]
//!
//! # Modules
//!
//! Each module uses only those above it in this list. Rule ids (`RELAY-…`) name the contract in `docs/contracts/relay.md`.
//!
//! - `settings` is an immutable snapshot of the configuration and of the changes that operators make at run time. It
//!   decides who may write, who may read, which events are kept, and what an operator may do.
//! - `node` is one process of the relay. It watches the store for changed settings, swaps in each new snapshot, and
//!   remembers the latest events. Its `extensions.rs` has the traits through which the core calls optional features.
//! - [`policy`] has the rules for writing and reading, which ask the settings.
//! - `handlers` decide about events inside a *write turn*, a transaction during which all other writers wait.
//! - `net` accepts and limits connections. It has the WebSocket codec and server-sent events.
//! - `protocol` answers the messages of each connection. Committed events reach subscribers through [`esker_live`].
//!   `session/` has the messages of one client, and `ingest/` leads from an incoming event to its `OK`.
//!   `fair_queue.rs` and `query_permits.rs` share the relay among busy clients.
//! - `services` run in the background: moderation, retention and others.
//! - `state` manages what the relay stores besides events. It copies a relay to another store, restores a backup,
//!   merges two stores, and replaces the relay's key.
//! - `http` has the routes, the information document and the console.
//! - `community`, `hooks`, `mirrors`, `tls` and `media` are the optional features, each with its state, decisions, services and pages.
//! - `features` plugs those features into a node, and lists every kind of stored state.
//! - `server` assembles all of these modules into a running relay.

mod client;
mod commands;
mod community;
mod config;
mod counters;
mod error;
mod features;
mod file_counts;
mod finding;
mod handlers;
mod hooks;
mod http;
mod identity;
mod kinds;
mod limits;
#[cfg(feature = "media")]
mod media;
mod mirrors;
mod net;
mod node;
pub mod policy;
mod protocol;
mod reason;
mod server;
mod services;
mod settings;
mod state;
mod system;
mod tags;
mod text;
#[cfg(feature = "serve-tls")]
mod tls;
mod url;
mod warning;

/// The version of axum that [`Builder::routes`] takes.
pub use axum;
pub use client::Client;
pub use config::Config;
pub use counters::{Counters, Refusal};
pub use error::Error;
pub use esker_db_api::{BoxFuture, Counter};
pub use esker_events::{Turn, TurnError};
pub use esker_events_sync::Direction;
pub use handlers::{Handled, Handler, HandlerError, Incoming};
pub use hooks::Hook;
pub use identity::Signer;
pub use limits::Limits;
pub use mirrors::Mirror;
pub use net::{
    listen::{listen, listen_beside},
    proxies::Proxies,
};
pub use node::Node;
pub use policy::Policy;
pub use server::{Builder, Reloader, Server};
pub use services::{Service, ServiceError};
pub use settings::{
    AccessLimit, Configured, Creators, Demands, Group, Info, Keep, Personal, Retention, Rules,
};

/// Parts that the program `esker` shares with this crate. They may change in any release.
#[doc(hidden)]
pub mod internal {
    #[cfg(feature = "media")]
    pub use crate::media::{Bucket, ByLink, FileCheck, FileMirror, Folder, MediaOptions, Storage};
    #[cfg(feature = "serve-tls")]
    pub use crate::tls::{Authority, CertificateSource, Identity, Ports};
    pub use crate::{
        commands::{
            Administration, CommandError, Listed, ListedCode, ListedRoom, Moved, Privacy, Readership, Relay,
            accept_access, carry_over, copy_store, ensure_stopped, finish_restore, jump, merge, rotate_key,
        },
        community::Invite,
        file_counts::FileCounts,
        finding::{Finding, Level},
        http::{sign_in_path, sign_in_path_of},
        identity::{RELAY_KEY, new_secret},
        kinds::{ROOM_RECORD, without_kinds, without_records},
        mirrors::{DECLINED_AS_PERSONAL, DeletedEvents, HistoryReport, RelayReport, RelayState, Upload},
        node::{Carried, ChangeError, Holder, Item, LaterGrants, Problem, SETTINGS_STREAM, Version},
        services::{
            leader::leader_address,
            retention::{Pruned, Pruning},
        },
        settings::{Change, Effect, Operator, Setup, Subject, Value, author, event, retention_warnings},
        state::{
            AccessRule, AccessWarning, CopyError, CopySource, LeftBehind, Merged, StoreCopy, is_same_store,
            rotate_sessions,
        },
        text::duration,
        text::events_and_files,
        url::Url,
    };
}
