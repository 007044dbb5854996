//! The costs of locks and of their lines.

use std::time::Duration;

use esker_coord_postgres::{Options, PostgresEngine};
use esker_coord_runtime::{Clock, GuardRequest, Name, Store};

use crate::support::{Database, pages};

const TTL: Duration = Duration::from_hours(1);

async fn join_line(store: &Store, name: &str) -> GuardRequest {
    let mut request = GuardRequest::new(store, Name::new(name).unwrap(), None, TTL).unwrap();
    assert!(request.take_or_join().await.unwrap().is_none());
    request
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cl_10_an_uncontended_guard_takes_two_statements() {
    let database = Database::new();
    let store = database.open_ready(Options::default()).await;
    let stats = || store.engine::<PostgresEngine>().unwrap().database().stats();

    let before = stats();
    for _ in 0..10 {
        let guard = store.hold_lock("l", TTL).await.unwrap();
        guard.release().await.unwrap();
    }
    store.close().await;
    assert_eq!(stats().statements - before.statements, 20);
    assert_eq!(stats().notifications, before.notifications);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cl_11_a_waiter_writes_its_entry_twice_a_minute() {
    let database = Database::with_tables();
    let clock = Clock::manual(1000);
    let store = database.open_with(crate::contract::options(&clock)).await;
    let client = database.client().await;
    let _holder = store.hold_lock("l", TTL).await.unwrap();
    let mut waiter = join_line(&store, "l").await;

    for (seconds, expires_at) in [(29, 1060), (1, 1090)] {
        clock.advance(seconds);
        assert!(waiter.take_or_join().await.unwrap().is_none());
        let entry = client.query_one("SELECT expires_at FROM esker.lock_waiters", &[]);
        assert_eq!(entry.await.unwrap().get::<_, i64>(0), expires_at);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cl_11_new_entries_replace_expired_ones_of_any_lock() {
    let (database, clock) = (Database::new(), Clock::manual(1_700_000_000));
    let options = Options {
        clock: Some(clock.clone()),
        ..Options::default()
    };
    let store = database.open_ready(options).await;
    let client = database.client().await;
    let _old = store.hold_lock("old", TTL).await.unwrap();
    let _new = store.hold_lock("new", TTL).await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..20 {
        waiters.push(join_line(&store, "old").await);
    }

    for (seconds, left) in [(59, 21), (1, 6), (0, 3)] {
        clock.advance(seconds);
        waiters.push(join_line(&store, "new").await);
        let entries = client.query_one("SELECT count(*) FROM esker.lock_waiters", &[]);
        assert_eq!(entries.await.unwrap().get::<_, i64>(0), left);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cl_11_an_inspection_does_not_read_released_locks() {
    let database = Database::new();
    let store = database.open_ready(Options::default()).await;
    let client = database.client().await;
    let released = "INSERT INTO esker.locks (name, fence, expires_at) \
        SELECT 'user ' || n, 1, 9000000000 FROM generate_series(1, 20000) n";
    client.batch_execute(released).await.unwrap();
    let _held = store.hold_lock("l", TTL).await.unwrap();
    assert_eq!(store.inspect().await.unwrap().locks.len(), 1);

    let held = "SELECT * FROM esker.held_locks(NULL)";
    // The first run also loads the session's caches.
    pages(&client, held).await;
    let read = pages(&client, held).await;
    assert!(read < 20, "{read} pages");
}
