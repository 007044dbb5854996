//! Locks that a workflow holds between its steps (CP-24).

use std::time::Duration;

use esker_coord::{Attempt, JobError, JobState, Task, WorkOptions, Worker, WorkflowContext};
use esker_coord_runtime::LOCKS_EXEMPTION_NOTE;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::world::{RunningWorker, World, run};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_mins(1);

async fn step(job: &Attempt, name: &str) -> Result<(), JobError> {
    job.step(name, async || Ok(())).await
}

#[derive(Serialize, Deserialize)]
struct Update;

impl Task for Update {
    const QUEUE: &'static str = "updates";
}

/// Holds a lock around a step whose first attempt fails.
async fn update(_: Update, job: WorkflowContext) -> Result<(), JobError> {
    let _lock = job.store().hold_lock("stock", TTL).await?;
    let mut failure = Some(JobError::retry_in("busy", 5 * SECOND));
    let write = || {
        let failure = failure.take();
        async move { failure.map_or(Ok(()), Err) }
    };
    Ok(job.step("write", write).await?)
}

#[test]
fn cp_24_a_steps_back_off_under_a_lock_passes_in_the_running_job() {
    run(async {
        let world = World::new();
        world
            .store
            .tasks::<Update>()
            .unwrap()
            .enqueue(Update)
            .await
            .unwrap();
        let worker = Worker::new(&world.store).workflow(update);
        let began = Instant::now();
        let report = worker.run_ready().await.unwrap();
        assert_eq!((report.claimed, report.acked), (1, 1));
        assert_eq!(began.elapsed().as_secs(), 5);
    });
}

#[test]
fn cp_24_at_a_stop_only_a_job_with_a_lock_begins_its_next_step() {
    for (has_lock, released_and_acked) in [(true, (0, 1)), (false, (1, 0))] {
        run(async {
            let world = World::new();
            world.queue().enqueue("x").await.unwrap();
            let store = world.store.clone();
            let worker = RunningWorker::start(&world.queue(), WorkOptions::default(), async move |job| {
                let _lock = if has_lock {
                    Some(store.hold_lock("stock", TTL).await?)
                } else {
                    None
                };
                let read = async || {
                    sleep(2 * SECOND).await;
                    Ok(())
                };
                job.step("read", read).await?;
                step(job, "write").await
            });
            sleep(SECOND).await;
            let report = worker.stop().await;
            assert_eq!((report.released, report.acked), released_and_acked);
        });
    }
}

#[test]
fn cp_24_a_replayed_step_under_an_earlier_hold_stops_no_new_step() {
    run(async {
        let world = World::new();
        let jobs = world.queue();
        jobs.enqueue("x").await.unwrap();
        let handler = async |job: &Attempt| {
            let lock = world.store.hold_lock("stock", TTL).await?;
            step(job, "read").await?;
            drop(lock);
            job.sleep("rest", 5 * SECOND).await?;
            let _lock = world.store.hold_lock("stock", TTL).await?;
            step(job, "check").await?;
            step(job, "write").await
        };
        assert_eq!(jobs.work_ready(handler).await.unwrap().released, 1);
        world.clock.advance(5);
        assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 1);
    });
}

#[test]
fn cp_24_the_error_names_the_first_replayed_step_under_the_lock_that_is_still_held() {
    run(async {
        let world = World::new();
        let jobs = world.queue();
        let id = jobs.enqueue("x").await.unwrap();
        let handler = async |job: &Attempt| {
            step(job, "prepare").await?;
            let outer = world.store.hold_lock("order", TTL).await?;
            let _inner = world.store.hold_lock("stock", TTL).await?;
            step(job, "read").await?;
            step(job, "check").await?;
            drop(outer);
            if job.attempts == 1 {
                return Err(JobError::retry("between the steps"));
            }
            step(job, "write").await
        };
        for _ in 0..2 {
            jobs.work_ready(handler).await.unwrap();
            world.clock.advance(10);
        }

        let dead = jobs.get_job(id).await.unwrap().unwrap();
        assert_eq!(dead.state, JobState::Dead);
        let error = dead.last_error.unwrap();
        for part in [r#"the lock "stock""#, r#""read" and "write""#] {
            assert!(error.contains(part), "{error}");
        }
    });
}

#[test]
fn cp_24_a_job_with_the_note_of_the_upgrade_may_sleep_under_a_lock() {
    run(async {
        let world = World::new();
        let jobs = world.queue();
        let id = jobs.enqueue("x").await.unwrap();
        assert!(jobs.signal(id, LOCKS_EXEMPTION_NOTE, &true).await.unwrap());
        let handler = async |job: &Attempt| {
            let _lock = world.store.hold_lock("stock", TTL).await?;
            step(job, "read").await?;
            job.sleep("rest", 5 * SECOND).await?;
            step(job, "write").await
        };
        assert_eq!(jobs.work_ready(handler).await.unwrap().released, 1);
        world.clock.advance(5);
        assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 1);
    });
}
