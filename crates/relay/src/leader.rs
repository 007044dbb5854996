//! The node that does the work of which there is one for all nodes of a store.

use esker_coord_api::{BoxFuture, Error, Lock, Store};
use tokio::time::sleep;

/// The lock that the leader holds.
const LOCK: &str = "relay.leader";

/// The seconds after which another node takes over from one that has stopped without a word.
const TTL: i64 = 15;

/// A node's part in the choice of a leader.
pub(crate) struct Leadership {
    store: Store,
    /// The name of this node.
    owner: String,
}

impl Leadership {
    pub(crate) fn new(store: Store) -> Self {
        let mut number = [0; 8];
        getrandom::fill(&mut number).expect("the system has random numbers");
        Self {
            store,
            owner: format!("{:016x}", u64::from_ne_bytes(number)),
        }
    }

    /// Does this work whenever this node leads, without end. It is dropped when the node no longer does.
    pub(crate) async fn lead<'w>(&self, work: impl Fn() -> BoxFuture<'w, ()>) {
        loop {
            match self.store.wait_for_lock(LOCK, &self.owner, TTL).await {
                Ok(lock) => {
                    tracing::debug!("this node is now the leader");
                    tokio::select! {
                        // It has failed, so another node gets a chance.
                        () = work() => release(lock).await,
                        lost = lock.keep(TTL) => {
                            tracing::warn!(
                                error = ?lost.err(),
                                "lost the leader lock; another node may take over"
                            );
                        }
                    }
                }
                Err(Error::Closed) => std::future::pending().await,
                Err(error) => tracing::warn!(error = error.report(), "leader election failed"),
            }
            sleep(Lock::margin(TTL)).await;
        }
    }

    /// Lets another node lead soon, if this one does.
    pub(crate) async fn resign(&self) {
        // The owner of a lock gets it again.
        if let Ok(Some(lock)) = self.store.try_lock(LOCK, &self.owner, TTL).await {
            release(lock).await;
        }
    }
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

    use esker_coord_api::Store;
    use esker_coord_memory::{MemoryEngine, Options};
    use esker_events_api::Clock;
    use futures_util::FutureExt as _;

    use super::{LOCK, Leadership, TTL};

    #[tokio::test]
    async fn cl_01_a_node_leads_as_soon_as_the_lock_of_a_dead_leader_expires() {
        let clock = Clock::manual(1_000);
        let store = Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
        store.try_lock(LOCK, "dead", TTL).await.unwrap().unwrap();
        let (node, leads) = (Leadership::new(store), Cell::new(false));
        let mut leading = pin!(node.lead(|| {
            leads.set(true);
            Box::pin(pending())
        }));
        for (seconds, expected) in [(0, false), (TTL - 1, false), (1, true)] {
            clock.advance(seconds);
            assert!(leading.as_mut().now_or_never().is_none());
            assert_eq!(leads.get(), expected);
        }
    }
}
