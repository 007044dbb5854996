//! A workflow's step means the same in a helper, and also if its closure panics or has work beside it.

use std::{future::Ready, sync::Arc, time::Duration};

use esker_coord::{JobContext, JobError};
use esker_testing::log::Log;
use tokio::time::sleep;

use super::{Order, Shop, try_once};
use crate::world::run;

const HOUR: Duration = Duration::from_hours(1);

async fn helper_step(job: &JobContext<Arc<Shop>>, service: &str) -> Result<(), JobError> {
    job.step(service, || job.state().call(service)).await
}

#[test]
fn work_13_a_helper_saves_the_error_of_its_step() {
    run(async {
        let shop = Shop::with_broken(&["card"]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            if helper_step(&job, "card").await.is_err() {
                let plain: &JobContext<_> = &job;
                assert_eq!(plain.saved::<()>("card").await?, None);
                helper_step(&job, "wallet").await?;
                job.state().broken.lock().unwrap().clear();
            }
            job.sleep("rest", HOUR).await?;
            helper_step(&job, "ship").await
        });

        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["card", "card", "card", "wallet", "ship"]);
    });
}

#[test]
fn work_13_a_helpers_step_is_retried_at_once_and_after_a_redrive() {
    run(async {
        let shop = Shop::with_broken(&["card"]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            let plain: &JobContext<_> = &job;
            let charge = async || {
                let charged = job.state().call("card").await;
                charged.map_err(|error| JobError::retry_in(error, Duration::ZERO))
            };
            plain.step("card", charge).await
        });

        worker.run_ready().await.unwrap();
        let job = shop.queue.get_job(shop.order).await.unwrap().unwrap();
        assert_eq!(
            job.last_error.unwrap(),
            "the step \"card\" has failed: card is down"
        );
        assert_eq!(shop.calls.take(), ["card"; 3]);

        shop.repair_and_redrive().await;
        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["card"]);
    });
}

#[test]
fn work_13_a_panic_before_a_steps_future_exists_is_that_steps_error() {
    run(async {
        let shop = Shop::with_broken(&[]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            let charge = || -> Ready<Result<(), JobError>> { panic!("no card") };
            let error = job.step("card", charge).await.unwrap_err();
            assert_eq!(error.message(), "panicked: no card");
            Ok(try_once(&job, "refund").await?)
        });

        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["refund"]);
    });
}

#[test]
fn work_15_a_suspension_that_drops_other_work_is_logged_in_rust() {
    for (work_ms, is_dropped) in [(900, false), (1100, true)] {
        run(async {
            let (log, _collecting) = Log::of_thread();
            let shop = Shop::with_broken(&[]).await;
            let worker = shop.worker().workflow(move |Order, job| async move {
                job.saved::<()>("begin").await?;
                tokio::join!(job.sleep("rest", HOUR), sleep(Duration::from_millis(work_ms))).0
            });

            assert_eq!(worker.run_ready().await.unwrap().released, 1);
            assert_eq!(
                log.text().contains("work outside of steps, which was dropped"),
                is_dropped
            );
        });
    }
}
