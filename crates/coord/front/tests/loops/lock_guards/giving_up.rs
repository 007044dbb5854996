//! A request that fails or is dropped leaves neither a lock nor a place in the line (CL-07).

use esker_coord::CancellationToken;
use esker_coord_simulation::Fault;
use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, TTL, frozen_waiter, hold, is_held, wait};
use crate::{
    time::run_within,
    world::{World, run, run_ready_tasks},
};

#[test]
fn cl_07_a_waiter_that_gives_up_delays_nobody() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        timeout(SECOND, hold(&world.store)).await.unwrap_err();
        timeout(SECOND, world.store.acquire_lock("l", TTL))
            .await
            .unwrap_err();
        let its_turn = frozen_waiter(&world.store).await;
        let next = wait(&world.store).await;
        drop(first);
        sleep(SECOND / 10).await;

        let began = Instant::now();
        drop(its_turn);
        assert_eq!(next.await.unwrap().fence(), 2);
        assert!(began.elapsed() < SECOND / 10);
    });
}

#[test]
fn cl_07_a_lock_that_a_failed_or_dropped_request_has_taken_is_freed() {
    let answered = CancellationToken::new();
    let faults = [
        Fault::Unknown,
        Fault::Late(5 * SECOND),
        Fault::Halted(CancellationToken::new()),
        Fault::Halted(answered.clone()),
    ];
    run_within(100 * SECOND, async {
        for (number, fault) in faults.into_iter().enumerate() {
            let world = World::new();
            world.script.fail("request_lock", [fault.clone()]);
            world.script.fail("try_lock", [fault]);
            world.script.fail("cancel_lock_request", [Fault::Aborted]);
            assert!(!matches!(
                world.store.hold_lock("l", TTL).now_or_never(),
                Some(Ok(_))
            ));
            assert!(!matches!(
                world.store.try_hold_lock("m", TTL).now_or_never(),
                Some(Ok(_))
            ));
            if number == 3 {
                answered.cancel();
            }

            sleep(7 * SECOND).await;
            for name in ["l", "m"] {
                let next = world.store.try_lock(name, "next", 60).await.unwrap();
                assert_eq!(next.map(|lock| lock.fence()), Some(2), "fault {number}");
            }
        }
    });
}

#[test]
fn cl_07_a_lock_that_a_failed_request_takes_within_a_minute_is_freed() {
    run_within(100 * SECOND, async {
        let world = World::new();
        world.script.fail("request_lock", [Fault::Late(SECOND * 119 / 2)]);
        world.store.acquire_lock("l", TTL).await.unwrap_err();

        sleep(61 * SECOND).await;
        let next = world.store.try_hold_lock("l", TTL).await.unwrap();
        assert_eq!(next.unwrap().fence(), 2);
    });
}

#[test]
fn cl_07_a_dropped_request_whose_answer_arrives_at_once_frees_its_lock() {
    run(async {
        let world = World::new();
        let answer = CancellationToken::new();
        world.script.fail("request_lock", [Fault::Halted(answer.clone())]);
        assert!(hold(&world.store).now_or_never().is_none());
        assert!(is_held(&world).await);

        answer.cancel();
        run_ready_tasks().await;
        assert!(!is_held(&world).await);
    });
}

#[test]
fn cl_07_a_request_that_arrives_after_the_release_is_cancelled_too() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let second = wait(&world.store).await;
        world.script.fail("request_lock", [Fault::Late(5 * SECOND)]);
        drop(first);
        second.await.unwrap().release().await.unwrap();

        sleep(7 * SECOND).await;
        let next = world.store.try_hold_lock("l", TTL).await.unwrap();
        assert_eq!(next.unwrap().fence(), 4);
    });
}

#[test]
fn cl_07_a_waiter_with_a_shared_owner_frees_no_lock() {
    run(async {
        let world = World::new();
        let lock = world.store.try_lock("l", "us", 60).await.unwrap().unwrap();
        world.script.fail("request_lock", [Fault::Unknown]);
        world.store.wait_for_lock("l", "us", 60).await.unwrap_err();
        sleep(3 * SECOND).await;
        assert!(lock.release().await.unwrap());
    });
}
