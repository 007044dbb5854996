//! An application's own engine, which has only the public operations. The store derives its internal calls from them.

use std::{
    ops::RangeInclusive,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    time::Duration,
};

use esker_coord::{
    Controls, DeadPage, Inspection, Job, JobError, JobState, LocalName, Name, NewEvent, NewJob, Payload,
    QueueSettings, Result, SettingsChange, Step, Store, StreamEvent, Task, WakeReceiver, WorkReport, Worker,
    engine::{
        BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, Claimed, Engine, EngineTransaction, Firing,
        LockAttempt, NextTime, ReadFrom, SavedOffset, StepCall, StepReply,
    },
};
use esker_coord_api::internal::engine;
use esker_coord_simulation::Fault;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{
    worker::Log,
    world::{RunningWorker, World, job_gone, job_in, quick, run, run_ready_tasks},
};

/// Passes the public operations to another store.
struct OwnEngine(Store);

macro_rules! forward {
    ($($call:ident($($argument:ident: $type:ty),*) -> $value:ty;)*) => {$(
        fn $call(&self, $($argument: $type),*) -> BoxFuture<'_, Result<$value>> {
            engine(&self.0).$call($($argument),*)
        }
    )*};
}

impl Engine for OwnEngine {
    forward! {
        notify(channel: Name, payload: Payload) -> ();
        listen(channel: Channel) -> WakeReceiver;
        publish(stream: Name, events: Vec<NewEvent>) -> Vec<i64>;
        read(stream: Name, from: ReadFrom, limit: usize) -> Vec<StreamEvent>;
        save_offset(stream: Name, consumer: LocalName, offset: i64, from: RangeInclusive<i64>) -> SavedOffset;
        get_offset(stream: Name, consumer: LocalName) -> i64;
        trim_to(stream: Name, horizon: i64) -> u64;
        enqueue(queue: Name, jobs: Vec<CheckedJob>) -> Vec<i64>;
        claim(queue: Name, worker: LocalName, token: i64, n: usize) -> Vec<Claimed>;
        claim_marked(queue: Name, worker: LocalName, token: i64, n: usize) -> (Vec<Claimed>, bool);
        ack(queue: Name, claims: Vec<Claim>) -> Vec<bool>;
        retry(queue: Name, claim: Claim, error: Option<String>, delay: i64) -> bool;
        fail(queue: Name, claim: Claim, error: Option<String>) -> bool;
        release(queue: Name, claim: Claim) -> bool;
        snooze(queue: Name, claim: Claim, delay: i64) -> bool;
        configure(queue: Name, change: SettingsChange) -> QueueSettings;
        controls() -> Controls;
        heartbeat(queue: Name, claim: Claim, extend: i64) -> bool;
        cancel(queue: Name, id: i64) -> bool;
        get_job(queue: Name, id: i64) -> Option<Job>;
        sweep_expired(queue: Name) -> u64;
        keep_journal(queue: Name, keep: bool) -> ();
        job_changes(queue: Name, job: i64, after: i64) -> Vec<StreamEvent>;
        report(queue: Name, claim: Claim, report: String) -> bool;
        next_ready(queue: Name) -> Option<NextTime>;
        dead_jobs(queue: Name, page: DeadPage) -> Vec<Job>;
        redrive(queue: Name, id: i64) -> bool;
        redrive_all(queue: Name) -> u64;
        purge_dead(queue: Name) -> u64;
        try_lock(name: Name, owner: LocalName, ttl: i64) -> LockAttempt;
        renew_lock(name: Name, fence: i64, ttl: i64) -> bool;
        release_lock(name: Name, fence: i64) -> bool;
        schedule(schedule: CheckedSchedule) -> i64;
        unschedule(name: Name) -> bool;
        fire_schedules(lock: Name, fence: i64) -> Firing;
        inspect() -> Inspection;
        step(call: StepCall) -> StepReply;
        steps(queue: Name, job: i64, after: String) -> Vec<Step>;
        begin() -> Box<dyn EngineTransaction>;
    }

    fn kind(&self) -> &'static str {
        self.0.kind()
    }

    fn wake_here(&self, channel: &Channel) {
        engine(&self.0).wake_here(channel);
    }

    fn sleep_until(&self, time: NextTime) -> BoxFuture<'static, ()> {
        engine(&self.0).sleep_until(time)
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        engine(&self.0).close()
    }
}

fn world_with_own_engine() -> World {
    let mut world = World::new();
    world.store = Store::new(OwnEngine(world.store));
    world
}

#[derive(Serialize, Deserialize)]
struct Mail(String);

impl Task for Mail {
    const QUEUE: &'static str = "q";
}

#[derive(Serialize, Deserialize)]
struct Order;

impl Task for Order {
    const QUEUE: &'static str = "orders";
}

#[test]
fn cq_07_a_worker_runs_jobs_and_workflows_on_an_engine_with_only_the_public_operations() {
    run(async {
        let world = world_with_own_engine();
        let mails = world.store.tasks::<Mail>().unwrap();
        let orders = world.store.tasks::<Order>().unwrap();
        let log = Log::default();
        let worker = Worker::with_state(&world.store, log.clone())
            .task(async |Mail(how), job| match (how.as_str(), job.attempts) {
                ("retry", 1) => Err(JobError::retry_in("down", Duration::from_mins(1))),
                ("snooze", _) => Err(JobError::snooze_for(Duration::from_hours(1))),
                ("fail", _) => Err(JobError::fail("no address")),
                _ => Ok(()),
            })
            .workflow(async |Order, job| {
                let call = async |service: &str| {
                    job.state().add(service);
                    Ok(())
                };
                job.step("charge", || call("charge")).await?;
                job.sleep("rest", Duration::from_mins(1)).await?;
                Ok(job.step("ship", || call("ship")).await?)
            });

        let scenario = async {
            let enqueue = async |how: &str| mails.enqueue(Mail(how.into())).await.unwrap();
            let retried = enqueue("retry").await;
            let snoozed = enqueue("snooze").await;
            let failed = enqueue("fail").await;
            let order = orders.enqueue(Order).await.unwrap();
            job_gone(mails.queue(), enqueue("succeed").await).await;

            let pending = async |id| job_in(mails.queue(), id, JobState::Pending).await;
            assert_eq!(pending(retried).await.last_error.as_deref(), Some("down"));
            assert_eq!(pending(snoozed).await.attempts, 0);
            assert_eq!(job_in(mails.queue(), failed, JobState::Dead).await.attempts, 1);
            job_in(orders.queue(), order, JobState::Pending).await;
            assert_eq!(log.take(), ["charge"]);

            world.clock.advance(60);
            job_gone(mails.queue(), retried).await;
            job_gone(orders.queue(), order).await;
            assert_eq!(log.take(), ["ship"]);
        };
        let expected = WorkReport {
            claimed: 7,
            acked: 3,
            retried: 1,
            failed: 1,
            released: 2,
            ..WorkReport::default()
        };
        assert_eq!(worker.run_until(scenario).await.unwrap(), expected);
        assert_eq!(world.script.calls("register_worker"), 0, "an internal call");
    });
}

#[test]
fn cq_03_a_claim_without_an_answer_expires_on_an_engine_with_only_the_public_operations() {
    run(async {
        let world = world_with_own_engine();
        let queue = world.queue();
        let id = queue.enqueue("x").await.unwrap();
        world.script.fail("exchange", [Fault::Unknown]);
        let worker = RunningWorker::start(&queue, quick(), async |_| Ok(()));
        job_in(&queue, id, JobState::Processing).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(queue.get_job(id).await.unwrap().unwrap().attempts, 1);

        world.clock.advance(301);
        job_gone(&queue, id).await;
        let report = worker.stop().await;
        assert_eq!((report.claimed, report.acked), (1, 1));
    });
}

#[test]
fn cj_21_a_suspect_runs_alone_on_an_engine_with_only_the_public_operations() {
    run(async {
        let world = world_with_own_engine();
        let queue = world.queue();
        queue
            .enqueue(NewJob::new("suspect").max_attempts(2))
            .await
            .unwrap();
        queue.claim_one("dies").await.unwrap();
        world.clock.advance(301);
        let others = queue
            .enqueue_batch([1, -1].map(|priority| NewJob::new("x").priority(priority)))
            .await
            .unwrap();

        let running = AtomicUsize::new(0);
        let worker = RunningWorker::start(&queue, quick(), async move |_| {
            assert_eq!(running.fetch_add(1, SeqCst), 0);
            run_ready_tasks().await;
            running.fetch_sub(1, SeqCst);
            Ok(())
        });

        job_gone(&queue, others[1]).await;
        assert_eq!(worker.stop().await.acked, 3);
    });
}

#[test]
fn cx_16_an_engine_without_slices_gets_one_atomic_call() {
    run(async {
        let world = world_with_own_engine();
        let queue = world.queue();
        let stream = world.store.stream("s").unwrap();
        stream.publish_batch(["x"; 3]).await.unwrap();

        for (call, operation, changed) in [
            ("sweep_expired", queue.sweep_in_slices().await, 0),
            ("redrive_all", queue.redrive_in_slices().await, 0),
            ("purge_dead", queue.purge_in_slices().await, 0),
            ("trim_to", stream.trim_in_slices(2).await, 2),
        ] {
            assert_eq!(world.script.calls(call), 0);
            let mut operation = operation.unwrap();
            assert_eq!(operation.remaining(), None);
            assert_eq!(operation.finish().await.unwrap(), changed);
            assert_eq!(world.script.calls(call), 1);
        }
    });
}
