//! Leader election. Of the nodes that share a store, the one that holds a lock does the shared background
//! work.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use esker_coord_runtime::inspect_without_streams;
use esker_coord_runtime::{BoxFuture, Error, Inspection, Lock, Outcome, Store};
use esker_nostr::hex;
use tokio::time::sleep;

use crate::identity::random;

/// The lock that the leader holds.
pub(crate) const LOCK: &str = "relay.leader";

/// The seconds after which another node takes over from a leader that has stopped renewing its lock.
const TTL: i64 = 15;

/// A node's part in the choice of a leader.
pub(crate) struct Leadership {
    store: Store,
    /// The name of this node, under which it holds the lock.
    owner: String,
    is_leading: AtomicBool,
}

/// Marks a node as the leader until it is dropped.
struct LeadingGuard<'l>(&'l AtomicBool);

impl<'l> LeadingGuard<'l> {
    fn new(is_leading: &'l AtomicBool) -> Self {
        is_leading.store(true, Relaxed);
        Self(is_leading)
    }
}

impl Drop for LeadingGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

impl Leadership {
    /// Names this node. The name begins with the address that the node listens on, so that `esker admin`
    /// finds it.
    pub(crate) fn new(store: Store, address: Option<SocketAddr>) -> Self {
        // A command-line tool can hold the lock too, and listens on no address.
        let place = address.map_or_else(|| "command".to_owned(), |address| address.to_string());
        Self {
            store,
            owner: format!("{place} {}", hex::encode(&random::<8>())),
            is_leading: AtomicBool::new(false),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.owner
    }

    /// Returns `true` while this node does the leader's work. It does not ask the store (RELAY-213).
    pub(crate) fn is_leading(&self) -> bool {
        self.is_leading.load(Relaxed)
    }

    /// Does some work as the leader, as soon as no other node leads. The lock stays until
    /// [`resign`](Self::resign).
    pub(crate) async fn once<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        let lock = self.store.wait_for_lock(LOCK, &self.owner, TTL).await?;
        let _leading = LeadingGuard::new(&self.is_leading);
        tokio::select! {
            done = work => Ok(done),
            // `keep` renews the lock. Once it returns, the work is no longer protected and must stop.
            lost = lock.keep(TTL) => lost.and(Err(Error::database("lost the leader lock", Outcome::Unknown))),
        }
    }

    /// Runs `work` whenever this node leads, and never returns. The work is dropped when the node loses the
    /// lock.
    pub(crate) async fn lead<'w>(&self, work: impl Fn() -> BoxFuture<'w, ()>) {
        loop {
            match self.once(async { work().await }).await {
                Ok(()) => {}
                // The store is closed, so another attempt cannot succeed.
                Err(Error::Closed) => std::future::pending().await,
                Err(error) => tracing::warn!(
                    error = error.report(),
                    "cannot hold the leader lock; another node may take over"
                ),
            }
            // Pauses for about a third of `TTL` before competing for the lock again.
            sleep(Lock::margin(TTL)).await;
        }
    }

    /// Lets another node lead soon, if this one does.
    pub(crate) async fn resign(&self) {
        // The lock's owner can acquire it again, which yields a handle to release.
        if let Ok(Some(lock)) = self.store.try_lock(LOCK, &self.owner, TTL).await {
            release(lock).await;
        }
    }
}

/// Returns the address that the leader listens on, if a relay runs on this store.
pub async fn leader_address(store: &Store) -> Result<Option<SocketAddr>, Error> {
    let inspection = inspect_without_streams(store).await?;
    Ok(leader(&inspection).and_then(|name| name.split(' ').next()?.parse().ok()))
}

/// Watches the leader's lock for as long as it can last, and returns `true` if somebody renews it.
pub(crate) async fn is_leader_alive(store: &Store) -> Result<bool, Error> {
    let mut left = i64::MAX;
    for _second in 0..=TTL {
        let inspection = inspect_without_streams(store).await?;
        match inspection.locks.iter().find(|lock| lock.name == LOCK) {
            None => break,
            Some(lock) if lock.expires_in_s > left => return Ok(true),
            Some(lock) => left = lock.expires_in_s,
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    Ok(false)
}

/// The name of the node that leads.
pub(crate) fn leader(inspection: &Inspection) -> Option<&str> {
    let lock = inspection.locks.iter().find(|lock| lock.name == LOCK);
    lock.map(|lock| &*lock.owner)
}

async fn release(lock: Lock) {
    if let Err(error) = lock.release().await {
        tracing::debug!(
            error = error.report(),
            "cannot release the leader lock; another node can take over within {TTL} seconds"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending, pin::pin};

    use esker_coord_memory::{MemoryEngine, Options};
    use esker_coord_runtime::Store;
    use esker_events_api::Clock;
    use futures_util::FutureExt as _;

    use super::{LOCK, Leadership, TTL};

    #[tokio::test]
    async fn cl_01_a_node_leads_as_soon_as_the_lock_of_a_dead_leader_expires() {
        let clock = Clock::manual(1_000);
        let store = Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
        store.try_lock(LOCK, "dead", TTL).await.unwrap().unwrap();
        let node = Leadership::new(store, None);
        let leads = Cell::new(false);
        let mut leading = pin!(node.lead(|| {
            leads.set(true);
            Box::pin(pending())
        }));
        for (seconds, expected) in [(0, false), (TTL - 1, false), (1, true)] {
            clock.advance(seconds);
            assert!(leading.as_mut().now_or_never().is_none());
            assert_eq!((leads.get(), node.is_leading()), (expected, expected));
        }
    }

    #[tokio::test]
    async fn relay_213_a_node_leads_only_while_it_does_the_leaders_work() {
        let node = Leadership::new(Store::new(MemoryEngine::open(Options::default())), None);
        assert!(node.once(async { node.is_leading() }).await.unwrap());
        assert!(!node.is_leading());

        // The work is dropped in this way when the lock is lost.
        assert!(node.once(pending::<()>()).now_or_never().is_none());
        assert!(!node.is_leading());
    }
}
