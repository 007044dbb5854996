//! Lock guards and their waiters.

mod giving_up;
mod overtaking;
mod releasing;
mod renewing;
mod waiting;

use std::time::Duration;

use esker_coord::{LockGuard, Name, Store};
use esker_coord_runtime::GuardRequest;
use tokio::task::{JoinHandle, spawn_local};

use crate::world::{World, run_ready_tasks};

const SECOND: Duration = Duration::from_secs(1);

/// It is renewed every 10 s. The store's clock stands still, so no lock expires there unless a test moves it.
const TTL: Duration = Duration::from_secs(31);

async fn hold(store: &Store) -> LockGuard {
    store.hold_lock("l", TTL).await.unwrap()
}

/// Starts a waiter, and lets it join the line.
async fn wait(store: &Store) -> JoinHandle<LockGuard> {
    let store = store.clone();
    let waiter = spawn_local(async move { hold(&store).await });
    run_ready_tasks().await;
    waiter
}

/// Joins the line, and makes no further request until it is told to wait.
async fn frozen_waiter(store: &Store) -> GuardRequest {
    let mut request = GuardRequest::new(store, Name::new("l").unwrap(), None, TTL).unwrap();
    assert!(request.take_or_join().await.unwrap().is_none());
    request
}

async fn is_held(world: &World) -> bool {
    !world.another().0.inspect().await.unwrap().locks.is_empty()
}
