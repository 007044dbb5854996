//! The errors of starting and reconfiguring a relay.

use std::{io, net::SocketAddr};

/// An error that prevents a relay from starting, or from loading its settings. Once started, a relay runs until it is shut down.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The relay cannot listen on the address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The error from the operating system.
        source: io::Error,
    },
    /// A limit is too small for a relay to work.
    #[error("limits.{name} must be at least {least}")]
    Limit {
        /// The name of the limit.
        name: &'static str,
        /// The minimum value.
        least: u64,
    },
    /// Each relay on a shared server needs its own host name.
    #[error("each relay in a process needs a URL with its own hostname, but this one has {url:?}")]
    Host {
        /// The relay's URL.
        url: String,
    },
    /// The relay's URL cannot be read.
    #[error("the relay's URL {url:?} is invalid; write it as wss://relay.example.com")]
    Url {
        /// The relay's URL.
        url: String,
    },
    /// The path of the relay's URL is that of its console.
    #[error(
        "the relay's URL cannot be {url}, because /admin is the path of its console; choose another path"
    )]
    Path {
        /// The relay's URL.
        url: String,
    },
    /// The store has a limit on reading that the relay can neither apply nor has [lifted](crate::Rules::lifted).
    #[error("this store was served with limits that the configuration lacks; bring them back: {}", .limits.join(", "))]
    Access {
        /// A description of each limit.
        limits: Vec<String>,
    },
    /// The coordination store failed.
    #[error("cannot read the relay's settings: {0}")]
    Coordination(#[from] esker_coord_runtime::Error),
    /// The event store failed.
    #[error("cannot read the rooms, or the contact lists for groups: {0}")]
    Events(#[from] esker_events_api::Error),
    /// The operating system could not start a thread.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
    /// A hook cannot work as it is described.
    #[error("the hook `{name}` is invalid: {reason}")]
    Hook {
        /// The hook's name.
        name: String,
        /// The reason why the hook is invalid.
        reason: String,
    },
}
