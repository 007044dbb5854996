//! The limits on open connections, in total and per address.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use esker_live::{Account, Budget, Charge};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{client::subscriber_network, counters::Counters, limits::Limits};

/// The connections that are open, against their limits.
pub(crate) struct ConnectionLimit {
    /// The most connections in all.
    total: u32,
    /// A permit for each connection that may still be opened.
    free: Arc<Semaphore>,
    /// The most connections from one address.
    per_address: u32,
    /// The number of open connections of each address that has any.
    by_address: Mutex<HashMap<IpAddr, u32>>,
    /// The memory that all connections may hold together. Each connection has an account in it.
    memory: Arc<Budget>,
    counters: Arc<Counters>,
}

/// The memory that every connection takes, in bytes, also an idle one.
const CONNECTION_MEMORY: usize = 8 << 10;

/// The right to one open connection; dropping it gives it back.
pub(crate) struct ConnectionPermit {
    limit: Arc<ConnectionLimit>,
    /// Its place among the connections of an address. Behind a proxy, it is set only once a request names the client.
    place: OnceLock<AddressPlace>,
    /// The connection's fixed memory, as an item in its account.
    memory: Charge,
    _permit: OwnedSemaphorePermit,
}

/// A place among the connections of one address; dropping it gives it back.
struct AddressPlace {
    limit: Arc<ConnectionLimit>,
    address: IpAddr,
}

/// The limit that a connection would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitReached {
    /// The setting `limits.connections`.
    Total,
    /// The setting `limits.connections_per_ip`.
    Address,
}

impl ConnectionLimit {
    pub(crate) fn new(limits: &Limits, memory: Arc<Budget>, counters: Arc<Counters>) -> Arc<Self> {
        Arc::new(Self {
            total: limits.connections,
            free: Arc::new(Semaphore::new(limits.connections as usize)),
            per_address: limits.connections_per_ip,
            by_address: Mutex::default(),
            memory,
            counters,
        })
    }

    /// Counts a connection from `address`, unless a limit is reached. For a connection from a proxy, `address` is
    /// `None`, and the caller uses `ConnectionPermit::count_for` once it knows the client.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        address: Option<IpAddr>,
    ) -> Result<ConnectionPermit, LimitReached> {
        let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() else {
            self.counters.connections_over_total.increment();
            return Err(LimitReached::Total);
        };
        self.counters.connections_open.increment();
        let mut memory = Charge::new(&self.memory.open());
        memory.set(CONNECTION_MEMORY);
        let permit = ConnectionPermit {
            limit: Arc::clone(self),
            place: OnceLock::new(),
            memory,
            _permit: permit,
        };
        if let Some(address) = address {
            permit.count_for(address)?;
        }
        self.counters.connections.increment();
        Ok(permit)
    }

    /// Takes a place among the connections of an address, if it has a limit.
    fn place(self: &Arc<Self>, address: IpAddr) -> Result<Option<AddressPlace>, LimitReached> {
        let Some(address) = counted_address(address) else {
            return Ok(None);
        };
        let mut by_address = self.by_address.lock();
        let open = by_address.get(&address).copied().unwrap_or(0);
        if open >= self.per_address {
            drop(by_address);
            self.refused(address);
            return Err(LimitReached::Address);
        }
        by_address.insert(address, open + 1);
        Ok(Some(AddressPlace {
            limit: Arc::clone(self),
            address,
        }))
    }

    /// Counts a refusal. The first one is logged, since a proxy on another machine needs a higher limit.
    fn refused(&self, address: IpAddr) {
        if self.counters.connections_over_ip.get() == 0 {
            tracing::warn!(
                %address,
                connections = self.per_address,
                "an IP address has reached limits.connections_per_ip; if it is a proxy, add it to \
                 proxy.trusted or raise the limit"
            );
        }
        self.counters.connections_over_ip.increment();
    }

    /// Returns when every connection has ended.
    pub(crate) async fn all_ended(&self) {
        // An error is a closed semaphore, and it is never closed.
        let _ = self.free.acquire_many(self.total).await;
    }
}

impl ConnectionPermit {
    /// The account of the connection's memory.
    pub(crate) fn account(&self) -> &Arc<Account> {
        self.memory.account()
    }

    /// Charges further memory that the connection takes until its end.
    #[cfg(feature = "serve-tls")]
    pub(crate) fn add_memory(&mut self, bytes: usize) {
        self.memory.set(self.memory.bytes() + bytes);
    }

    /// Counts the connection for its client's address.
    pub(crate) fn count_for(&self, address: IpAddr) -> Result<(), LimitReached> {
        if let Some(place) = self.limit.place(address)? {
            // A connection keeps its first place. A further one is dropped, and so given back.
            let _ = self.place.set(place);
        }
        Ok(())
    }
}

/// The address that a connection counts for, which in IPv6 is its /64 network. Connections from this machine count for
/// none, because they usually come from a proxy.
fn counted_address(address: IpAddr) -> Option<IpAddr> {
    (!address.is_loopback()).then(|| subscriber_network(address))
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limit.counters.connections_open.decrement();
    }
}

impl Drop for AddressPlace {
    fn drop(&mut self) {
        let mut by_address = self.limit.by_address.lock();
        if let Some(open) = by_address.get_mut(&self.address) {
            *open -= 1;
            if *open == 0 {
                by_address.remove(&self.address);
            }
        }
    }
}

impl LimitReached {
    /// The status of the response that rejects the connection.
    pub(crate) fn status(self) -> &'static str {
        match self {
            Self::Total => "503 Service Unavailable",
            Self::Address => "429 Too Many Requests",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{net::IpAddr, sync::Arc};

    use esker_live::Budget;

    use super::{ConnectionLimit, ConnectionPermit, LimitReached};
    use crate::{counters::Counters, limits::Limits};

    fn limit(connections: u32, connections_per_ip: u32) -> Arc<ConnectionLimit> {
        let limits = Limits {
            connections,
            connections_per_ip,
            ..Limits::default()
        };
        ConnectionLimit::new(&limits, Budget::new(usize::MAX), Arc::<Counters>::default())
    }

    fn acquire(limit: &Arc<ConnectionLimit>, address: &str) -> Result<ConnectionPermit, LimitReached> {
        limit.acquire(Some(address.parse::<IpAddr>().unwrap()))
    }

    #[test]
    fn relay_19_an_address_has_a_bounded_share_of_the_connections() {
        let limit = limit(10, 2);
        let first = acquire(&limit, "198.51.100.7").unwrap();
        let _second = acquire(&limit, "198.51.100.7").unwrap();
        assert_eq!(acquire(&limit, "198.51.100.7").err(), Some(LimitReached::Address));
        let _other = acquire(&limit, "198.51.100.8").unwrap();
        drop(first);
        let _third = acquire(&limit, "198.51.100.7").unwrap();
        assert_eq!(limit.counters.connections_over_ip.get(), 1);
        assert_eq!(limit.counters.connections_open.get(), 3);
    }

    #[test]
    fn relay_19_an_ipv6_network_counts_as_one_address() {
        let limit = limit(10, 2);
        let _open =
            ["2001:db8:1:2::1", "2001:db8:1:2:ffff::1"].map(|address| acquire(&limit, address).unwrap());
        assert_eq!(
            acquire(&limit, "2001:db8:1:2::3").err(),
            Some(LimitReached::Address)
        );
        let _other = acquire(&limit, "2001:db8:1:3::1").unwrap();
    }

    #[test]
    fn relay_19_a_proxy_on_this_machine_may_open_all_connections() {
        let limit = limit(4, 1);
        let open = ["127.0.0.1", "127.0.0.1", "::1", "::1"].map(|address| acquire(&limit, address).unwrap());
        assert_eq!(acquire(&limit, "127.0.0.1").err(), Some(LimitReached::Total));
        drop(open);
        assert!(limit.by_address.lock().is_empty());
        assert_eq!(limit.counters.connections_open.get(), 0);
    }
}
