//! Lock guards and their waiters.

use std::{
    error::Error as _,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use esker_coord::{CancellationToken, Error, Lock, LockGuard, Name, Store};
use esker_coord_runtime::GuardRequest;
use esker_coord_simulation::Fault;
use futures_util::FutureExt as _;
use tokio::{
    task::{JoinHandle, spawn_local},
    time::{Instant, sleep, timeout},
};

use crate::{
    time::{block_thread, run_within},
    world::{World, run, run_ready_tasks},
};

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

async fn is_held(world: &World) -> bool {
    !world.another().0.inspect().await.unwrap().locks.is_empty()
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

#[test]
fn cl_06_frozen_waiters_delay_the_others_by_one_second_in_all_and_keep_their_places() {
    run(async {
        let world = World::new();
        let first = hold(&world.store).await;
        let (mut frozen, mut living) = (Vec::new(), Vec::new());
        for _ in 0..10 {
            frozen.push(frozen_waiter(&world.store).await);
            living.push(wait(&world.store).await);
        }
        let last = living.pop().unwrap();

        let began = Instant::now();
        drop(first);
        let mut holder = None;
        for (waiter, fence) in living.into_iter().zip(2..) {
            drop(holder);
            holder = Some(waiter.await.unwrap());
            assert_eq!(holder.as_ref().unwrap().fence(), fence);
            sleep(Duration::from_millis(25)).await;
        }
        assert!(
            (SECOND / 2..SECOND).contains(&began.elapsed()),
            "{:?}",
            began.elapsed()
        );

        let thawed = spawn_local(frozen.remove(0).wait());
        run_ready_tasks().await;
        drop(holder);
        assert_eq!(thawed.await.unwrap().unwrap().fence(), 11);
        assert_eq!(last.await.unwrap().fence(), 12);
    });
}

#[test]
fn cl_06_any_number_of_frozen_waiters_is_overtaken_within_a_second() {
    for count in [1, 150] {
        run(async {
            let world = World::new();
            let first = hold(&world.store).await;
            let mut frozen = Vec::new();
            for _ in 0..count {
                frozen.push(frozen_waiter(&world.store).await);
            }
            let living = wait(&world.store).await;

            drop(first);
            sleep(SECOND / 2).await;
            assert!(!living.is_finished(), "{count}");
            sleep(SECOND / 2).await;
            assert!(living.is_finished(), "{count}");
        });
    }
}

#[test]
fn cl_06_each_release_reserves_the_lock_anew() {
    run(async {
        let world = World::new();
        let mut holder = hold(&world.store).await;
        let slow = [
            frozen_waiter(&world.store).await,
            frozen_waiter(&world.store).await,
        ];
        let last = wait(&world.store).await;

        for mut waiter in slow {
            drop(holder);
            sleep(SECOND / 2).await;
            holder = waiter.take_or_join().await.unwrap().expect("its turn");
            sleep(2 * SECOND).await;
        }
        assert!(!last.is_finished());
    });
}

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
