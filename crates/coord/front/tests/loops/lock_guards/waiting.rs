//! Waiters get a lock in order, with few requests (CL-05, CL-11).

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use esker_coord::{CancellationToken, Error, Lock, Store};
use esker_coord_simulation::Fault;
use futures_util::FutureExt as _;
use tokio::{
    task::{JoinHandle, spawn_local},
    time::{Instant, sleep},
};

use super::{SECOND, TTL, frozen_waiter, hold, wait};
use crate::world::{World, run, run_ready_tasks};

/// Starts a waiter for a plain lock: `wait_for_lock` if it has an owner, and otherwise `acquire_lock`.
async fn wait_without_guard(store: &Store, owner: Option<&'static str>) -> JoinHandle<Result<Lock, Error>> {
    let store = store.clone();
    let waiter = spawn_local(async move {
        match owner {
            Some(owner) => store.wait_for_lock("l", owner, 31).await,
            None => store.acquire_lock("l", TTL).await,
        }
    });
    run_ready_tasks().await;
    waiter
}

#[test]
fn cl_05_waiters_get_the_lock_in_order_without_polling() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut scripts = Vec::new();
        let mut waiters = Vec::new();
        for number in 0..60 {
            let ((store, script), order) = (world.another(), Arc::clone(&order));
            scripts.push(script);
            waiters.push(spawn_local(async move {
                let work = async {
                    order.lock().unwrap().push(number);
                    sleep(Duration::from_millis(3)).await;
                };
                if number % 3 == 0 {
                    let _guard = hold(&store).await;
                    work.await;
                } else if number % 3 == 1 {
                    let lock = store.wait_for_lock("l", &number.to_string(), 31).await.unwrap();
                    work.await;
                    assert!(lock.release().await.unwrap());
                } else {
                    let lock = store.acquire_lock("l", TTL).await.unwrap();
                    work.await;
                    assert!(lock.release().await.unwrap());
                }
            }));
            run_ready_tasks().await;
        }

        // The last holder asks again at once, and comes last.
        let began = Instant::now();
        drop(first);
        assert_eq!(hold(&world.store).await.fence(), 62);
        assert_eq!(*order.lock().unwrap(), (0..60).collect::<Vec<_>>());
        assert!(began.elapsed() < SECOND / 2, "{:?}", began.elapsed());

        // A request by each waiter at each release would make 1,800.
        let requests: u64 = scripts.iter().map(|script| script.calls("request_lock")).sum();
        assert!(requests < 800, "{requests}");
    });
}

#[test]
fn cl_11_a_turn_costs_few_requests_in_a_long_line() {
    for (length, most) in [(20, 5), (200, 10)] {
        run(async {
            let world = World::new();
            let first = hold(&world.store).await;
            let (store, script) = world.another();
            let turns: Vec<_> = (0..length)
                .map(|_| {
                    let store = store.clone();
                    spawn_local(async move {
                        let _guard = hold(&store).await;
                        sleep(Duration::from_millis(10)).await;
                    })
                })
                .collect();
            run_ready_tasks().await;

            let before = script.calls("request_lock");
            drop(first);
            for turn in turns {
                turn.await.unwrap();
            }
            let requests = (script.calls("request_lock") - before) / length;
            assert!(requests <= most, "{requests} requests for a turn among {length}");
        });
    }
}

#[test]
fn cl_05_a_waiter_keeps_its_turn_if_those_ahead_have_left_without_a_wake() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let mut leaving = Vec::new();
        for _ in 0..150 {
            leaving.push(frozen_waiter(&world.store).await);
        }
        let waiter = wait(&world.store).await;
        drop(leaving);
        run_ready_tasks().await;

        let began = Instant::now();
        drop(first);
        assert_eq!(waiter.await.unwrap().fence(), 2);
        assert!(began.elapsed() < SECOND / 4, "{:?}", began.elapsed());
    });
}

#[test]
fn cl_05_a_waiter_that_gets_no_wakes_keeps_its_turn() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let (deaf, script) = world.another();
        script.fail("listen", vec![Fault::Aborted; 100]);
        let (second, third) = (wait(&deaf).await, wait(&world.store).await);

        drop(first);
        assert_eq!(second.await.unwrap().fence(), 2);
        assert_eq!(third.await.unwrap().fence(), 3);
    });
}

#[test]
fn cl_05_a_wait_fails_at_its_first_request_but_outlasts_later_failures() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let (store, script) = world.another();
        script.fail("request_lock", [Fault::Aborted]);
        assert!(matches!(
            store.hold_lock("l", TTL).await,
            Err(Error::Database { .. })
        ));

        let second = wait(&store).await;
        script.fail("request_lock", [Fault::Aborted, Fault::Unknown, Fault::Aborted]);
        drop(first);
        assert_eq!(second.await.unwrap().fence(), 2);
    });
}

#[test]
fn cl_05_the_first_waiter_polls_twice_a_second_and_the_others_once() {
    run(async {
        let world = World::new();
        let _holder = hold(&world.store).await;
        let mut scripts = Vec::new();
        for _ in 0..3 {
            let (store, script) = world.another();
            wait(&store).await;
            scripts.push(script);
        }

        // Each waiter asks once before it listens for wakes, and once after.
        sleep(10 * SECOND + SECOND / 10).await;
        let polls = scripts.iter().map(|script| script.calls("request_lock") - 2);
        assert_eq!(polls.collect::<Vec<_>>(), [20, 10, 10]);
    });
}

#[test]
fn cl_05_a_release_before_the_waiter_listens_is_not_missed() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let answer = CancellationToken::new();
        world.script.fail("request_lock", [Fault::Halted(answer.clone())]);
        let second = wait(&world.store).await;

        first.release().await.unwrap();
        answer.cancel();
        run_ready_tasks().await;
        assert!(second.is_finished());
    });
}

#[test]
fn cl_05_the_calls_that_do_not_wait_ignore_the_line() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let _its_turn = frozen_waiter(&world.store).await;
        first.release().await.unwrap();

        let guard = world.store.try_hold_lock("l", TTL).await.unwrap();
        assert!(world.store.try_hold_lock("l", TTL).await.unwrap().is_none());
        assert_eq!(world.script.calls("cancel_lock_request"), 0);
        guard.unwrap().release().await.unwrap();
        assert!(world.store.try_acquire_lock("l", TTL).await.unwrap().is_some());
    });
}

#[test]
fn cl_05_a_wait_without_a_guard_returns_a_later_error_and_leaves_the_line() {
    for owner in [None, Some("me")] {
        run(async {
            let world = World::new();
            let first = hold(&world.store).await;
            let waiter = wait_without_guard(&world.store, owner).await;
            world.script.fail("request_lock", [Fault::Aborted]);
            assert!(matches!(waiter.await.unwrap(), Err(Error::Database { .. })));

            first.release().await.unwrap();
            assert!(hold(&world.store).now_or_never().is_some(), "CL-07");
        });
    }
}

#[test]
fn cl_05_a_wait_ends_with_its_store() {
    run(async {
        let world = World::new();
        let _first = hold(&world.store).await;
        let (store, _) = world.another();
        let closing = async {
            run_ready_tasks().await;
            store.close().await;
        };
        let (waited, ()) = tokio::join!(store.hold_lock("l", TTL), closing);
        assert!(matches!(waited, Err(Error::Closed)));
    });
}
