//! A guard renews its lock, and says when it is lost (CL-08).

use std::{error::Error as _, pin::pin, time::Duration};

use esker_coord::{CancellationToken, Error};
use esker_coord_simulation::Fault;
use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::{SECOND, TTL, hold, is_held, wait};
use crate::{
    time::{block_thread, run_within},
    world::{World, run},
};

#[test]
fn cl_08_a_guard_renews_its_lock_when_due_until_it_is_dropped() {
    run_within(100 * SECOND, async {
        let world = World::new();
        let guard = hold(&world.store).await;
        sleep(SECOND / 2).await;
        for seconds in 1..=45 {
            world.clock.advance(1);
            sleep(SECOND).await;
            assert_eq!(world.script.calls("renew_lock"), seconds / 10);
        }
        assert!(guard.is_held() && is_held(&world).await);

        drop(guard);
        assert!(!is_held(&world).await);
        sleep(TTL).await;
        assert_eq!(world.script.calls("renew_lock"), 4);
    });
}

#[test]
fn cl_08_a_guard_says_when_its_lock_is_lost() {
    run_within(100 * SECOND, async {
        let world = World::new();
        let guard = hold(&world.store).await;
        world.clock.advance(31);
        let lost = guard.lost().await;
        assert_eq!(lost.to_string(), "the lock `l` was lost");
        assert!(lost.source().is_none() && !guard.is_held());
        guard.release().await.unwrap_err();

        // Only the release finds out.
        let guard = hold(&world.store).await;
        world.clock.advance(31);
        assert!(guard.is_held());
        guard.release().await.unwrap_err();

        // The holder has a third of the ttl to stop, and the lock stays taken until it has.
        let (guard, began) = (hold(&world.store).await, Instant::now());
        world.script.fail("renew_lock", vec![Fault::Aborted; 1000]);
        assert!(guard.lost().await.source().is_some());
        assert_eq!(began.elapsed().as_secs(), 20);
        assert!(is_held(&world).await);
        guard.release().await.unwrap_err();
        assert!(!is_held(&world).await);
    });
}

#[test]
fn cl_08_after_a_suspension_a_guard_knows_of_its_loss_before_any_timer() {
    run_within(100 * SECOND, async {
        let world = World::new();
        let guard = hold(&world.store).await;
        let mut lost = pin!(guard.lost());
        block_thread(29 * SECOND);
        assert!(lost.as_mut().now_or_never().is_none() && guard.is_held());
        block_thread(SECOND);
        assert!(lost.now_or_never().is_some() && !guard.is_held());

        // `is_held` and `release` each notice the loss without the help of `lost`.
        let asked = world.store.hold_lock("asked", TTL).await.unwrap();
        let released = world.store.hold_lock("released", TTL).await.unwrap();
        block_thread(30 * SECOND);
        assert!(!asked.is_held());
        released.release().await.unwrap_err();
    });
}

#[test]
fn cl_08_a_guard_begins_with_a_whole_ttl_after_a_late_answer() {
    run_within(100 * SECOND, async {
        let world = World::new();
        let answered = CancellationToken::new();
        world
            .script
            .fail("request_lock", [Fault::Halted(answered.clone())]);
        let waiter = wait(&world.store).await;
        sleep(TTL).await;
        answered.cancel();
        assert!(waiter.await.unwrap().is_held());
    });
}

#[test]
fn cl_08_an_acquisition_that_takes_a_third_of_the_ttl_renews_the_lock_before_it_returns() {
    // In the last case, the renewal finds the lock expired, so the waiter takes it again.
    for (seconds, store_seconds, renewals, fence) in [(9, 9, 0, 1), (10, 10, 1, 1), (10, 31, 1, 2)] {
        run(async {
            let world = World::new();
            let answer = CancellationToken::new();
            world.script.fail("request_lock", [Fault::Halted(answer.clone())]);
            let mut waiter = pin!(hold(&world.store));
            assert!(waiter.as_mut().now_or_never().is_none());

            sleep(seconds * SECOND).await;
            world.clock.advance(store_seconds);
            answer.cancel();
            assert_eq!(waiter.await.fence(), fence);
            assert_eq!(world.script.calls("renew_lock"), renewals, "{seconds} s");
        });
    }
}

#[test]
fn cl_08_a_ttl_is_at_least_two_seconds_and_zero_is_refused() {
    run(async {
        for (milliseconds, seconds) in [(1, 2), (1000, 2), (2000, 2), (2001, 3)] {
            let world = World::new();
            let ttl = Duration::from_millis(milliseconds);
            let guard = world.store.hold_lock("l", ttl).await.unwrap();
            assert_eq!(
                world.store.inspect().await.unwrap().locks[0].expires_in_s,
                seconds
            );
            sleep(3 * SECOND).await;
            guard.release().await.unwrap();
        }

        let world = World::new();
        let refused = world.store.hold_lock("l", Duration::ZERO).await;
        assert!(matches!(refused, Err(Error::InvalidOption { option: "ttl", .. })));
        let reserved = world.store.hold_lock("__alkstore_scheduler", TTL).await;
        assert!(matches!(reserved, Err(Error::ReservedName { .. })));
        let endless = world.store.hold_lock("l", Duration::MAX).await.unwrap();
        endless.release().await.unwrap();
    });
}
