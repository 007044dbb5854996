//! The failures that reach a worker's error hooks, and the worker's wait for those hooks (CJ-29, CJ-45).

use std::{future::pending, time::Duration};

use esker_coord::{JobError, Task, Worker};
use esker_coord_simulation::Fault;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    time::run_within,
    worker::Log,
    world::{World, job_gone, run},
};

/// Succeeds if the field is `true`.
#[derive(Serialize, Deserialize)]
struct Mail(bool);

impl Task for Mail {
    const QUEUE: &'static str = "q";
}

async fn enqueue(world: &World, succeeds: bool) -> i64 {
    let mails = world.store.tasks::<Mail>().unwrap();
    mails.enqueue(Mail(succeeds)).await.unwrap()
}

/// Returns a worker with a hook for each of these delays. A hook logs its delay when that has passed.
fn worker_with_hooks(world: &World, log: &Log, delays_ms: &[u64]) -> Worker<Log> {
    let mut worker = Worker::with_state(&world.store, log.clone())
        .task(async |Mail(succeeds), _| succeeds.then_some(()).ok_or(JobError::fail("no address")));

    for &delay_ms in delays_ms {
        worker = worker.on_error(move |_, job| async move {
            sleep(Duration::from_millis(delay_ms)).await;
            job.state().add(delay_ms.to_string());
        });
    }
    worker
}

#[test]
fn cj_29_a_stop_waits_up_to_five_seconds_for_all_hooks() {
    for (delays_ms, finished, waited_ms) in [([4900, 1], &["1", "4900"][..], 4900), ([1, 5100], &["1"], 5000)]
    {
        run(async {
            let world = World::new();
            let log = Log::default();
            enqueue(&world, false).await;

            let began = Instant::now();
            let worker = worker_with_hooks(&world, &log, &delays_ms);
            worker
                .run_until(world.script.called("end_claim", 1))
                .await
                .unwrap();

            assert_eq!(log.take(), finished);
            assert_eq!(began.elapsed().as_millis(), waited_ms);
        });
    }
}

#[test]
fn cj_29_run_ready_waits_for_the_hooks_of_jobs_and_of_consumers() {
    run(async {
        let world = World::new();
        let log = Log::default();
        enqueue(&world, false).await;
        worker_with_hooks(&world, &log, &[100]).run_ready().await.unwrap();
        assert_eq!(log.take(), ["100"]);

        world.store.stream("s").unwrap().publish("x").await.unwrap();
        let hook_log = log.clone();
        let worker = Worker::new(&world.store)
            .consumer("s", "c", async |_| Err(JobError::retry("down")))
            .on_consumer_error(move |failure| {
                let log = hook_log.clone();
                async move {
                    sleep(Duration::from_millis(100)).await;
                    log.add(failure.error);
                }
            });
        worker.run_ready().await.unwrap();
        assert_eq!(log.take(), ["down"]);
    });
}

#[test]
fn cj_29_a_hook_that_hangs_delays_no_job_and_no_other_hook() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let worker = worker_with_hooks(&world, &log, &[])
            .on_error(async |_, _| pending().await)
            .on_error(async |_, job| job.state().add(job.id.to_string()));

        let scenario = async {
            enqueue(&world, false).await;
            enqueue(&world, false).await;
            sleep(Duration::from_millis(100)).await;
            assert_eq!(log.take(), ["1", "2"]);
            job_gone(&world.queue(), enqueue(&world, true).await).await;
        };
        worker.run_until(scenario).await.unwrap();
    });
}

#[test]
fn cj_29_no_handler_starts_while_hooks_have_16_mib_of_failures() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let worker = Worker::with_state(&world.store, log.clone())
            .task(async |_: Mail, _| Err::<(), _>(JobError::fail("x".repeat(1 << 19))))
            .on_error(async |_, job| {
                job.state().add("hook");
                sleep(Duration::from_secs(5)).await;
            });

        let scenario = async {
            for _ in 0..34 {
                enqueue(&world, false).await;
                sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(log.take().len(), 32);
            sleep(Duration::from_secs(5)).await;
            assert_eq!(log.take().len(), 2);
        };
        worker.run_until(scenario).await.unwrap();
    });
}

#[test]
fn co_04_a_delivery_does_not_time_out_while_it_waits_for_the_hooks() {
    run_within(Duration::from_mins(2), async {
        let world = World::new();
        let log = Log::default();
        let worker = Worker::with_state(&world.store, log.clone())
            .task(async |_: Mail, _| Err::<(), _>(JobError::fail("x".repeat(1 << 19))))
            .outbox("hooks", async |delivery| {
                delivery.state().add(delivery.attempts.to_string());
                Ok(())
            })
            .on_error(async |_, _| sleep(Duration::from_secs(70)).await);

        let scenario = async {
            for _ in 0..32 {
                enqueue(&world, false).await;
                sleep(Duration::from_millis(100)).await;
            }
            world.store.outbox("hooks").unwrap().enqueue("x").await.unwrap();
            sleep(Duration::from_secs(65)).await;
            assert_eq!(log.take().len(), 0);
            sleep(Duration::from_secs(10)).await;
            assert_eq!(log.take(), ["1"]);
        };
        worker.run_until(scenario).await.unwrap();
    });
}

#[test]
fn cj_45_a_failure_is_reported_only_if_it_may_have_been_stored() {
    for (faults, is_cancelled, is_reported) in [
        (vec![Fault::Unknown], false, true),
        (vec![Fault::Unknown, Fault::Aborted], false, true),
        (vec![Fault::Aborted], false, true),
        (vec![Fault::Aborted], true, false),
        (vec![], true, false),
    ] {
        run(async {
            let case = format!("{faults:?}, cancelled: {is_cancelled}");
            let world = World::new();
            let log = Log::default();
            enqueue(&world, false).await;
            world.script.fail("end_claim", faults);

            let worker = worker_with_hooks(&world, &log, &[0]).middleware(move |job, next| async move {
                if is_cancelled {
                    job.store().tasks::<Mail>()?.queue().cancel(job.id).await?;
                }
                next.run().await
            });
            let report = worker.run_ready().await.unwrap();

            assert_eq!(log.take().len(), usize::from(is_reported), "{case}");
            assert_eq!(
                (report.failed == 1, report.lost == 1),
                (is_reported, !is_reported),
                "{case}"
            );
        });
    }
}
