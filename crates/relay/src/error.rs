//! The errors that stop a relay from starting.

use std::{io, net::SocketAddr};

/// An error that prevents a relay from starting. Once started, a relay runs until it is shut down.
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
    /// The operating system could not start a thread.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
}
