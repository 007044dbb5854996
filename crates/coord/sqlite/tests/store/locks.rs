//! The costs of locks and of their lines.

use std::time::Duration;

use esker_coord_runtime::{Clock, GuardRequest, Name};
use esker_coord_sqlite::Settings;

use crate::support::Fixture;

const TTL: Duration = Duration::from_hours(1);

async fn join_line(fx: &Fixture, name: &str) -> GuardRequest {
    let mut request = GuardRequest::new(&fx.store, Name::new(name).unwrap(), None, TTL).unwrap();
    assert!(request.take_or_join().await.unwrap().is_none());
    request
}

#[tokio::test]
async fn cl_10_an_uncontended_guard_takes_two_commits_and_flushes_its_fence() {
    let fx = Fixture::new();
    let costs = || (fx.stats().commits, fx.stats().flushes);
    for _ in 0..10 {
        let (commits, flushes) = costs();
        let guard = fx.store.hold_lock("l", TTL).await.unwrap();
        assert_eq!(costs(), (commits + 1, flushes + 1));
        guard.release().await.unwrap();
        esker_testing::poll_while!(fx.stats().commits < commits + 2);
        assert_eq!(costs(), (commits + 2, flushes + 1));
    }

    // A plain lock's release is durable (CX-08).
    let lock = fx.store.acquire_lock("l", TTL).await.unwrap();
    let (commits, flushes) = costs();
    assert!(lock.release().await.unwrap());
    assert_eq!(costs(), (commits + 1, flushes + 1));
}

#[tokio::test]
async fn cl_11_a_waiter_writes_its_entry_twice_a_minute() {
    let clock = Clock::manual(1000);
    let fx = Fixture::with(Settings {
        clock: clock.clone(),
        ..Settings::default()
    });
    let _holder = fx.store.hold_lock("l", TTL).await.unwrap();
    let mut waiter = join_line(&fx, "l").await;

    for (seconds, expires_at) in [(29, 1060), (1, 1090)] {
        clock.advance(seconds);
        assert!(waiter.take_or_join().await.unwrap().is_none());
        assert_eq!(fx.ask("SELECT expires_at FROM esker_lock_waiters"), expires_at);
    }
}

#[tokio::test]
async fn cl_11_a_waiter_only_reads_and_new_entries_replace_expired_ones_of_any_lock() {
    let clock = Clock::manual(1000);
    let fx = Fixture::with(Settings {
        clock: clock.clone(),
        ..Settings::default()
    });
    let entries = || {
        let conn = rusqlite::Connection::open(fx.folder.path().join("coord.db")).unwrap();
        let count = "SELECT count(*) FROM esker_lock_waiters";
        conn.query_one(count, [], |row| row.get::<_, i64>(0)).unwrap()
    };
    let _old = fx.store.hold_lock("old", TTL).await.unwrap();
    let _new = fx.store.hold_lock("new", TTL).await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..20 {
        waiters.push(join_line(&fx, "old").await);
    }

    let writes = fx.stats().writes;
    assert!(waiters[5].take_or_join().await.unwrap().is_none());
    assert_eq!(fx.stats().writes, writes);

    for (seconds, left) in [(59, 21), (1, 6), (0, 3)] {
        clock.advance(seconds);
        waiters.push(join_line(&fx, "new").await);
        assert_eq!(entries(), left);
    }
}
