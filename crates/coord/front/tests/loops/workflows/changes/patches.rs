//! The end of a patch's life, and the jobs that a rollback leaves behind.

use std::{future::pending, sync::Arc, time::Duration};

use esker_coord::{JobError, JobPage, JobState, Task as _, WorkOptions, Worker};
use esker_coord_runtime::replay_warning;
use tokio::{task::spawn_local, time::sleep};

use super::{HOUR, interpret};
use crate::{
    time::run_within,
    workflows::{DAY, Order, Shop},
    world::run,
};

/// The code of each deploy, from before the patch to after its removal.
const DEPLOYS: [&str; 4] = [
    "charge sleep:a ship",
    "pay/charge sleep:a ship",
    "retire:v2 pay sleep:a ship",
    "pay sleep:a ship",
];

/// A shop whose order has begun the first step of this code, but has not saved it.
async fn inside_first_step(code: &'static str) -> Arc<Shop> {
    let shop = Shop::with_broken(&[]).await;
    run_into_first_step(&shop, code, 0).await;
    shop
}

/// Runs the order after this many seconds, and interrupts it in its first step.
async fn run_into_first_step(shop: &Arc<Shop>, code: &'static str, seconds: i64) {
    let worker = shop.worker().strict_workflow(move |Order, job| async move {
        let before_step = code.split(" sleep").next().unwrap().replace("pay", "");
        interpret(&before_step, &job).await?;
        Err::<(), _>(JobError::snooze_for(Duration::from_secs(1)))
    });
    shop.run_after(seconds, &worker).await;
}

#[test]
fn cp_21_a_patch_that_a_job_has_saved_earlier_is_marked_as_retired_too() {
    run(async {
        let shop = inside_first_step(DEPLOYS[1]).await;
        run_into_first_step(&shop, DEPLOYS[2], 1).await;

        assert_eq!(shop.finish(&shop.strict(DEPLOYS[3])).await, None);
        assert_eq!(shop.calls.take(), ["pay", "ship"]);
    });
}

#[test]
fn cp_21_a_job_survives_each_deploy_of_a_retired_patch_and_its_rollback() {
    for (first, second) in [(1, 2), (2, 1), (2, 2), (2, 3), (3, 2)] {
        run(async {
            let asleep = Shop::after(DEPLOYS[first]).await;
            assert_eq!(asleep.finish(&asleep.strict(DEPLOYS[second])).await, None);
            assert_eq!(asleep.calls.take(), ["ship"], "{first} to {second}");

            let inside = inside_first_step(DEPLOYS[first]).await;
            assert_eq!(inside.finish(&inside.strict(DEPLOYS[second])).await, None);
            assert_eq!(inside.calls.take(), ["pay", "ship"], "{first} to {second}");
        });
    }
}

#[test]
fn cp_21_a_job_that_has_passed_the_point_without_the_patch_does_not_save_it() {
    run(async {
        let shop = Shop::after(DEPLOYS[3]).await;
        let retiring = shop.strict("retire:v2 pay sleep:a sleep:b ship");
        shop.run_after(DAY, &retiring).await;

        let steps = shop.queue.steps(shop.order).await.unwrap();
        assert!(steps.iter().all(|step| !step.name.starts_with("v2")));
        assert_eq!(shop.finish(&retiring).await, None);
    });
}

#[test]
fn cp_21_a_job_that_died_of_a_removed_patch_continues_once_it_is_retired() {
    run(async {
        let shop = inside_first_step(DEPLOYS[1]).await;
        let error = shop.finish(&shop.strict(DEPLOYS[3])).await.unwrap();
        assert!(error.contains("has or retires that patch"), "{error}");

        shop.redrive().await;
        shop.run_after(0, &shop.strict(DEPLOYS[2])).await;
        assert_eq!(shop.finish(&shop.strict(DEPLOYS[3])).await, None);
        assert_eq!(shop.calls.take(), ["pay", "ship"]);
    });
}

#[test]
fn cp_21_a_job_of_the_old_branch_never_gets_the_new_one() {
    for has_asked in [true, false] {
        run(async {
            let shop = Shop::after(DEPLOYS[0]).await;
            if has_asked {
                shop.run_after(DAY, &shop.strict("pay/charge sleep:a sleep:b"))
                    .await;
            }

            let catching = shop.worker().strict_workflow(async |Order, job| {
                let _caught = interpret(DEPLOYS[2], &job).await;
                Ok(())
            });
            let error = shop.finish(&catching).await.unwrap();
            let reason = if has_asked {
                "old branch of the patch \"v2\""
            } else {
                "has changed"
            };
            assert!(error.contains(reason), "{error}");

            shop.redrive().await;
            assert_eq!(
                shop.finish(&shop.strict("pay/charge sleep:a sleep:b ship")).await,
                None
            );
            assert_eq!(shop.calls.take(), ["ship"]);
        });
    }
}

const MOMENT: Duration = Duration::from_millis(100);

impl Shop {
    /// Six orders that sleep after a patch, and whose sleeps are over.
    async fn with_patched_orders() -> (Arc<Self>, Vec<i64>) {
        let shop = Self::with_broken(&[]).await;
        let mut orders = vec![shop.order];
        orders.extend(
            shop.queue
                .enqueue_batch(vec![Order.job().unwrap(); 5])
                .await
                .unwrap(),
        );
        shop.strict(DEPLOYS[1]).run_ready().await.unwrap();

        shop.calls.take();
        shop.clock.advance(DAY);
        (shop, orders)
    }

    async fn count_warned(&self, orders: &[i64]) -> usize {
        let mut warned = 0;
        for order in orders {
            let steps = self.queue.steps(*order).await.unwrap();
            warned += steps.iter().filter_map(replay_warning).count();
        }
        warned
    }

    async fn count_running(&self) -> usize {
        let jobs = self.queue.jobs(JobPage::default()).await.unwrap();
        jobs.iter()
            .filter(|job| job.state == JobState::Processing)
            .count()
    }
}

fn start_with_two_slots(worker: Worker<Arc<Shop>>) {
    let options = WorkOptions {
        concurrency: 2,
        ..WorkOptions::default()
    };
    spawn_local(async move { worker.options(options).run_until(pending()).await });
}

#[test]
fn cp_22_after_a_rollback_only_one_job_waits_in_a_slot() {
    run_within(HOUR, async {
        let (shop, orders) = Shop::with_patched_orders().await;
        start_with_two_slots(shop.worker().strict_workflow(async |Order, job| {
            tokio::select! {
                result = interpret(DEPLOYS[0], &job) => result,
                () = sleep(HOUR) => unreachable!(),
            }
        }));

        sleep(MOMENT).await;
        assert_eq!(
            (shop.count_running().await, shop.count_warned(&orders).await),
            (1, 0)
        );

        // The probe ends after a minute, and is repeated ten minutes later.
        for (seconds, running) in [(61, 0), (590, 0), (20, 1)] {
            sleep(Duration::from_secs(seconds)).await;
            shop.clock.advance(5);
            sleep(MOMENT).await;
            assert_eq!(
                (shop.count_running().await, shop.count_warned(&orders).await),
                (running, 6)
            );
        }
        assert_eq!(shop.calls.take(), [""; 0]);
    });
}

#[test]
fn cp_22_all_jobs_wait_for_a_patch_in_a_slow_branch_once_one_has_reached_it() {
    run(async {
        let (shop, orders) = Shop::with_patched_orders().await;
        start_with_two_slots(shop.worker().strict_workflow(async |Order, job| {
            let slow = async {
                sleep(2 * MOMENT).await;
                interpret(DEPLOYS[1], &job).await
            };
            tokio::try_join!(slow, interpret("mail", &job)).map(drop)
        }));

        sleep(3 * MOMENT).await;
        assert_eq!(shop.calls.take(), ["mail", "ship"]);

        shop.clock.advance(1);
        sleep(MOMENT).await;
        assert_eq!(
            (shop.count_running().await, shop.count_warned(&orders).await),
            (2, 0)
        );
        sleep(10 * MOMENT).await;
        assert_eq!(shop.calls.take().len(), 10);
    });
}
