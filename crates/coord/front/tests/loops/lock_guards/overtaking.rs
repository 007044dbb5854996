//! Waiters that have frozen are overtaken (CL-06).

use std::time::Duration;

use tokio::{
    task::spawn_local,
    time::{Instant, sleep},
};

use super::{SECOND, frozen_waiter, hold, wait};
use crate::world::{World, run, run_ready_tasks};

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
