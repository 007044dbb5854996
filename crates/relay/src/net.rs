//! Sockets and bytes: listening, the limits on connections, proxies, and the transports of messages.

pub(crate) mod accept;
pub(crate) mod connection_limit;
pub(crate) mod listen;
pub(crate) mod proxies;
pub(crate) mod socket;
pub(crate) mod transport;
pub(crate) mod yield_budget;
