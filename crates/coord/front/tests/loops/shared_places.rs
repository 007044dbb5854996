//! Workers whose jobs share tenants and serial keys with the jobs of other queues.

use std::time::Duration;

use esker_coord::{CancellationToken, JobContext, JobError, NewJob, QueueOptions, Task, WorkOptions, Worker};
use esker_coord_simulation::Fault;
use esker_testing::log::Log;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    time::run_within,
    world::{RunningWorker, World, job_gone, quick, run},
};

#[test]
fn cq_28_a_queue_without_a_worker_delays_its_tenants_other_jobs_by_a_second() {
    run(async {
        let world = World::new();
        let served = world.queue();
        let unserved = world.store.queue("unserved", QueueOptions::default()).unwrap();
        let job = NewJob::new("x").tenant("acme", 1);
        let holder = unserved.enqueue(job.clone()).await.unwrap();
        let ids = served.enqueue_batch(vec![job; 20]).await.unwrap();

        let began = Instant::now();
        let worker = RunningWorker::start(&served, quick(), async |_| Ok(()));
        job_gone(&served, ids[0]).await;
        assert_eq!(began.elapsed().as_secs(), 1);
        job_gone(&served, ids[19]).await;
        assert_eq!(began.elapsed().as_secs(), 1);

        assert_eq!(worker.stop().await.acked, 20);
        assert_eq!(unserved.claim_one("w").await.unwrap().unwrap().job().id, holder);
    });
}

#[test]
fn cq_28_a_worker_takes_neither_a_serial_key_nor_the_place_of_a_running_job() {
    run(async {
        let world = World::new();
        let served = world.queue();
        let other = world.store.queue("other", QueueOptions::default()).unwrap();
        let jobs = [
            NewJob::new("x").tenant("acme", 1),
            NewJob::new("x").serial("key", 1),
        ];
        other.enqueue_batch(jobs.clone()).await.unwrap();
        let _running = other.claim_one("w").await.unwrap().unwrap();
        served.enqueue_batch(jobs).await.unwrap();

        let worker = RunningWorker::start(&served, quick(), async |_| Ok(()));
        sleep(Duration::from_secs(15)).await;
        assert_eq!(worker.stop().await.acked, 0);
    });
}

/// Enqueues a part for its own tenant, and waits for it.
#[derive(Serialize, Deserialize)]
struct Report;

impl Task for Report {
    const QUEUE: &'static str = "reports";
}

#[derive(Serialize, Deserialize)]
struct Part;

impl Task for Part {
    const QUEUE: &'static str = "parts";
}

const TENANT_LIMIT: i64 = 2;

async fn report(_: Report, job: JobContext) -> Result<(), JobError> {
    let parts = job.store().tasks::<Part>()?;
    let parts = parts.using(|job, _| job.tenant("acme", TENANT_LIMIT));
    parts.queue().outcome(parts.enqueue(Part).await?).await?;
    Ok(())
}

#[test]
fn cj_66_a_worker_fails_one_run_if_its_waiting_handlers_have_all_places_of_a_tenant() {
    for (waiters, failures) in [(TENANT_LIMIT - 1, 0), (TENANT_LIMIT, 1)] {
        let (log, _guard) = Log::of_thread();
        run_within(Duration::from_mins(1), async {
            let world = World::new();
            let reports = world.store.tasks::<Report>().unwrap();
            let reports = reports.using(|job, _| job.tenant("acme", TENANT_LIMIT));
            reports.enqueue_batch((0..waiters).map(|_| Report)).await.unwrap();

            let options = WorkOptions {
                concurrency: 10,
                ..WorkOptions::default()
            };
            let worker = Worker::new(&world.store).options(options).task(report);
            let working = worker.task(async |Part, _| Ok(()));
            let report = working.run_until(sleep(Duration::from_secs(15))).await.unwrap();
            // Each part has run, and so has each report that did not fail.
            assert_eq!(report.acked, 2 * waiters.unsigned_abs() - failures);
        });

        let text = log.text();
        let stalls = text
            .lines()
            .filter(|line| line.contains("all places of the tenant"));
        assert_eq!(stalls.count() as u64, failures, "{text}");
    }
}

#[test]
fn cj_66_with_a_limit_of_1_the_handler_gets_the_error_however_slow_the_store_is() {
    run(async {
        let world = World::new();
        let handler = async |Report, job: JobContext| {
            let parts = job.store().tasks::<Part>()?.using(|job, _| job.serial("key", 1));
            assert!(parts.queue().outcome(parts.enqueue(Part).await?).await.is_err());
            Ok(())
        };
        let reports = world.store.tasks::<Report>().unwrap();
        reports
            .using(|job, _| job.serial("key", 1))
            .enqueue(Report)
            .await
            .unwrap();

        let answered = CancellationToken::new();
        world
            .script
            .fail("job_details", [Fault::Halted(answered.clone())]);
        tokio::spawn(async move {
            sleep(Duration::from_secs(6)).await;
            answered.cancel();
        });
        let worker = Worker::new(&world.store)
            .task(handler)
            .task(async |Part, _| Ok(()));
        let report = worker.run_until(sleep(Duration::from_secs(10))).await.unwrap();
        assert_eq!((report.claimed, report.acked), (2, 2));
    });
}

async fn report_in_order(_: Report, job: JobContext) -> Result<(), JobError> {
    let parts = job.store().tasks::<Part>()?.using(|job, _| job.serial("key", 2));
    parts.queue().outcome(parts.enqueue(Part).await?).await?;
    Ok(())
}

#[test]
fn cj_66_a_worker_fails_one_run_if_its_waiting_handlers_have_all_places_of_a_serial_key() {
    for (waiters, failures) in [(1, 0), (2, 1)] {
        let (log, _guard) = Log::of_thread();
        run_within(Duration::from_mins(1), async {
            let world = World::new();
            let reports = world.store.tasks::<Report>().unwrap();
            let reports = reports.using(|job, _| job.serial("key", 2));
            reports.enqueue_batch((0..waiters).map(|_| Report)).await.unwrap();

            let options = WorkOptions {
                concurrency: 10,
                grace: Duration::ZERO,
                ..WorkOptions::default()
            };
            let worker = Worker::new(&world.store).options(options).task(report_in_order);
            let working = worker.task(async |Part, _| Ok(()));
            working.run_until(sleep(Duration::from_secs(15))).await.unwrap();
        });
        let text = log.text();
        let stalls = text
            .lines()
            .filter(|line| line.contains("all places of the serial key"));
        assert_eq!(stalls.count(), failures, "{text}");
    }
}
