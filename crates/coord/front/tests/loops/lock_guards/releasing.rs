//! Releases that fail or get no answer (CL-09).

use esker_coord_simulation::Fault;
use tokio::time::{Instant, sleep};

use super::{SECOND, TTL, hold, is_held, wait};
use crate::{
    time::run_within,
    world::{World, run},
};

const RELEASE: &str = "release_lock_unflushed";

#[test]
fn cl_09_a_release_is_retried_in_the_background_and_closing_waits_for_it() {
    run(async {
        for faults in [vec![Fault::Aborted; 10], vec![Fault::Unanswered]] {
            let world = World::new();
            world.script.fail(RELEASE, faults);
            hold(&world.store).await.release().await.unwrap();
            assert!(is_held(&world).await);
            world.store.close().await;
            assert!(!is_held(&world).await);
        }
    });
}

#[test]
fn cl_09_a_release_and_an_attempt_wait_for_a_second_and_closing_waits_for_five() {
    run(async {
        let world = World::new();
        let store = &world.store;
        let guard = hold(store).await;
        world.script.fail(RELEASE, vec![Fault::Unanswered; 10]);

        let began = Instant::now();
        guard.release().await.unwrap();
        assert_eq!(began.elapsed(), SECOND);
        assert!(store.try_hold_lock("l", TTL).await.unwrap().is_none());
        assert_eq!(began.elapsed(), 2 * SECOND);

        let _other = store.try_hold_lock("other", TTL).await.unwrap().unwrap();
        store.close().await;
        assert_eq!(began.elapsed(), 7 * SECOND);
    });
}

#[test]
fn cl_09_closing_waits_for_the_release_of_every_lock() {
    run(async {
        let world = World::new();
        let faults = [Fault::Aborted, Fault::Unanswered, Fault::Aborted];
        world.script.fail(RELEASE, faults);
        for name in ["a", "b", "c"] {
            drop(world.store.hold_lock(name, TTL).await.unwrap());
        }

        world.store.close().await;
        assert!(!is_held(&world).await);
    });
}

#[test]
fn cl_09_a_repeated_release_frees_only_its_own_fence_and_reports_no_loss() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let second = wait(&world.store).await;
        world.script.fail(RELEASE, [Fault::Unknown]);
        first.release().await.unwrap();
        assert_eq!(world.script.calls(RELEASE), 2);
        second.await.unwrap().release().await.unwrap();
    });
}

#[test]
fn cl_09_a_release_is_given_up_when_the_lock_has_expired() {
    run_within(100 * SECOND, async {
        let world = World::new();
        let guard = hold(&world.store).await;
        world.script.fail_all(Fault::Aborted);
        drop(guard);

        let mut calls = Vec::new();
        for seconds in [29, 3, 30] {
            sleep(seconds * SECOND).await;
            calls.push(world.script.calls(RELEASE));
        }
        assert!(calls[0] < calls[1] && calls[1] == calls[2], "{calls:?}");
    });
}

#[test]
fn cl_09_an_attempt_waits_for_the_release_of_a_dropped_guard() {
    run(async {
        let world = World::new();
        world.script.fail(RELEASE, [Fault::Aborted]);
        drop(hold(&world.store).await);
        let next = world.store.try_hold_lock("l", TTL).await.unwrap();
        assert!(next.is_some() && world.store.try_hold_lock("l", TTL).await.unwrap().is_none());
    });
}
