//! Internal to Esker. The relay, sync and the program `esker` share this crate.
//!
//! The two ways to reach the outside:
//!
//! - `Program` runs plugins, hooks, and the commands of `queue work`, `follow` and `lock run` (RELAY-90).
//! - `Connector` opens the connections of sync, mirrors, web hooks and `doctor` (RELAY-91).

mod connector;
mod http;
mod program;
mod system;
#[cfg(feature = "tls")]
mod tls;

/// These items may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        connector::{ConnectError, Connection, Connector, Stream},
        http::{exchange, send},
        program::{EXIT_FAIL, EXIT_SNOOZE, Exchange, Finished, Program, Scope},
        system::{Signal, exit_code, script, shell},
    };
}
