//! Locks that are renewed while work runs.

use std::time::Duration;

use esker_coord::{CancellationToken, Error, Lock, Outcome};
use esker_coord_simulation::Fault;
use futures_util::FutureExt as _;

use crate::world::{World, run, run_ready_tasks};

/// The shortest ttl that can be kept: renewed every third of a second, and given up after two thirds.
const BRIEF: i64 = 2;

async fn lock(world: &World) -> Lock {
    let taken = world.store.try_lock("l", "me", BRIEF).await.unwrap();
    taken.expect("a free lock")
}

#[test]
fn cl_02_a_lock_is_kept_until_it_is_lost() {
    run(async {
        let world = World::new();
        let lock = lock(&world).await;
        let losing = async {
            world.script.called("renew_lock", 3).await;
            world.clock.advance(1);
            world.script.called("renew_lock", 5).await;
            world.clock.advance(100);
        };
        let (kept, ()) = tokio::join!(lock.keep(BRIEF), losing);
        kept.unwrap();
        assert!(!lock.release().await.unwrap());
        assert!(matches!(
            lock.keep(1).await,
            Err(Error::InvalidOption { option: "ttl", .. })
        ));
    });
}

#[test]
fn cl_02_a_renewal_that_fails_is_tried_again() {
    run(async {
        let world = World::new();
        let lock = lock(&world).await;
        world
            .script
            .fail("renew_lock", [Fault::Aborted, Fault::Unknown, Fault::Aborted]);
        tokio::select! {
            kept = lock.keep(BRIEF) => panic!("{kept:?}"),
            () = world.script.called("renew_lock", 5) => {}
        }
        assert!(lock.release().await.unwrap());
    });
}

#[test]
fn cl_02_keep_returns_before_the_lock_expires_if_the_store_fails_or_hangs() {
    run(async {
        let world = World::new();
        let never = CancellationToken::new();
        for fault in [Fault::Aborted, Fault::Halted(never)] {
            let lock = lock(&world).await;
            world.script.fail("renew_lock", vec![fault; 1000]);
            let error = lock.keep(BRIEF).await.unwrap_err();
            assert!(matches!(error, Error::Database { .. }), "{error}");
            // No time has passed on the store's clock.
            assert!(lock.release().await.unwrap());
        }
    });
}

#[test]
fn cl_02_keep_returns_other_errors_at_once() {
    run(async {
        let world = World::new();
        let lock = lock(&world).await;
        world.store.close().await;
        let error = lock.keep(i64::MAX).await.unwrap_err();
        assert!(matches!(error, Error::Closed) && error.outcome() == Outcome::Aborted);
    });
}

#[test]
fn cl_02_keep_respects_a_current_ttl_that_is_shorter_than_the_new_one() {
    run(async {
        const LONG: i64 = 3600;
        let world = World::new();
        world.script.fail("renew_lock", vec![Fault::Aborted; 1000]);
        let brief = lock(&world).await;
        assert!(matches!(brief.keep(LONG).await, Err(Error::Database { .. })));
        // The same owner gets the lock again without a new ttl.
        let again = world
            .store
            .try_lock("l", "me", LONG)
            .await
            .unwrap()
            .expect("its own lock");
        assert_eq!(again.fence(), brief.fence());
        assert!(matches!(again.keep(LONG).await, Err(Error::Database { .. })));
    });
}

const MINUTE: Duration = Duration::from_mins(1);

async fn try_acquire(world: &World) -> Option<Lock> {
    world.store.try_acquire_lock("l", MINUTE).await.unwrap()
}

#[test]
fn cl_04_two_calls_in_one_process_never_share_a_lock() {
    run(async {
        let world = World::new();
        let first = try_acquire(&world).await.unwrap();
        assert!(try_acquire(&world).await.is_none());

        let expiring = async {
            world.script.called("request_lock", 2).await;
            world.clock.advance(60);
        };
        let (second, ()) = tokio::join!(world.store.acquire_lock("l", MINUTE), expiring);
        assert!(second.unwrap().fence() > first.fence());
        assert!(!first.release().await.unwrap());
        assert!(try_acquire(&world).await.is_none());
        assert!(world.store.acquire_lock("l", MINUTE).now_or_never().is_none());
    });
}

#[test]
fn cl_04_a_ttl_is_rounded_up_and_zero_is_refused() {
    run(async {
        for (milliseconds, seconds) in [(1, 1), (2000, 2), (2001, 3)] {
            let world = World::new();
            let ttl = Duration::from_millis(milliseconds);
            world.store.acquire_lock("l", ttl).await.unwrap();

            world.clock.advance(seconds - 1);
            assert!(try_acquire(&world).await.is_none(), "{ttl:?}");
            world.clock.advance(1);
            assert!(try_acquire(&world).await.is_some(), "{ttl:?}");

            let world = World::new();
            world.store.try_acquire_lock("l", ttl).await.unwrap();
            let locks = world.store.inspect().await.unwrap().locks;
            assert_eq!(locks[0].expires_in_s, seconds);
        }

        let world = World::new();
        let refused = world.store.try_acquire_lock("l", Duration::ZERO).await;
        assert!(matches!(refused, Err(Error::InvalidOption { option: "ttl", .. })));
        let refused = world.store.acquire_lock("l", Duration::ZERO).await;
        assert!(matches!(refused, Err(Error::InvalidOption { option: "ttl", .. })));

        world.store.acquire_lock("l", Duration::MAX).await.unwrap();
        assert!(try_acquire(&world).await.is_none());
    });
}

#[test]
fn cl_04_keep_alive_renews_for_the_ttl_of_the_acquisition() {
    run(async {
        let world = World::new();
        let lock = try_acquire(&world).await.unwrap();
        world.clock.advance(10);

        let renewed = async {
            world.script.called("renew_lock", 1).await;
            run_ready_tasks().await;
        };
        tokio::select! {
            kept = lock.keep_alive() => panic!("{kept:?}"),
            () = renewed => {}
        }

        world.clock.advance(59);
        assert!(try_acquire(&world).await.is_none());
        world.clock.advance(1);
        assert!(try_acquire(&world).await.is_some());
    });
}
