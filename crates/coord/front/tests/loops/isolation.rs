//! Suspects: last attempts that follow a crash, and therefore run alone (CJ-21).

use std::{future::pending, time::Duration};

use esker_coord::{JobError, JobState, NewJob, Queue, QueueOptions, WorkOptions};
use esker_testing::log::Log;
use tokio::time::sleep;

use crate::world::{RunningWorker, World, job_gone, job_in, run};

const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(8);

fn queue(world: &World, name: &str) -> Queue {
    let options = QueueOptions::default().visibility_timeout(VISIBILITY_TIMEOUT);
    world.store.queue(name, options).unwrap()
}

/// Adds a job whose first of two attempts has ended with an expired claim.
async fn add_suspect(world: &World, queue: &Queue) -> i64 {
    let id = queue.enqueue(NewJob::new("x").max_attempts(2)).await.unwrap();
    queue.claim_one("dies").await.unwrap().unwrap();
    world.clock.advance(9);
    id
}

#[test]
fn cj_21_a_suspect_that_is_released_runs_alone_again() {
    let (log, _collecting) = Log::of_thread();
    run(async {
        let world = World::new();
        let queue = queue(&world, "q");
        let id = add_suspect(&world, &queue).await;

        let script = world.script.clone();
        let worker = RunningWorker::start(&queue, WorkOptions::default(), async move |_| {
            match script.calls("end_claim") {
                0 => Err(JobError::release()),
                _ => Ok(()),
            }
        });
        job_gone(&queue, id).await;
        assert_eq!(worker.stop().await.released, 1);
    });

    assert_eq!(log.text().matches("follows a crash").count(), 2);
}

#[test]
fn cj_21_a_suspect_and_another_workers_last_attempt_wait_for_each_other_for_a_visibility_timeout() {
    for suspect_is_first in [true, false] {
        run(async {
            let world = World::new();
            let suspects = queue(&world, "suspects");
            let others = queue(&world, "others");
            let suspect = add_suspect(&world, &suspects).await;
            let last_attempt = others.enqueue(NewJob::new("x").max_attempts(1)).await.unwrap();
            let (first, second, waiting) = if suspect_is_first {
                (&suspects, &others, last_attempt)
            } else {
                (&others, &suspects, suspect)
            };

            let _hanging = RunningWorker::start(first, WorkOptions::default(), async |_| pending().await);
            sleep(Duration::from_secs(1)).await;
            let worker = RunningWorker::start(second, WorkOptions::default(), async |_| Ok(()));

            sleep(VISIBILITY_TIMEOUT.saturating_sub(Duration::from_millis(100))).await;
            let unclaimed = second.get_job(waiting).await.unwrap().unwrap();
            assert_eq!(unclaimed.attempts, unclaimed.options.max_attempts - 1);

            job_gone(second, waiting).await;
            assert_eq!(worker.stop().await.acked, 1);
        });
    }
}

#[test]
fn cj_47_a_sweep_and_work_ready_spare_no_last_attempt() {
    for sweeps in [true, false] {
        run(async {
            let world = World::new();
            let queue = queue(&world, "q");
            let id = add_suspect(&world, &queue).await;
            queue.claim_one("dies too").await.unwrap().unwrap();
            world.clock.advance(9);

            if sweeps {
                assert_eq!(queue.sweep_expired().await.unwrap(), 1);
            } else {
                assert_eq!(queue.work_ready(async |_| Ok(())).await.unwrap().claimed, 0);
            }
            job_in(&queue, id, JobState::Dead).await;
        });
    }
}
