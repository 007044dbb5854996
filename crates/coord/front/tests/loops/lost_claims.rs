//! Claims that fail with an unknown outcome (CQ-03). The store's clock stands still, so no claim expires.

use std::{
    future::pending,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    time::Duration,
};

use esker_coord::{
    CancellationToken, JobState, NewJob, Outcome, Queue, QueueOptions, WorkOptions, WorkReport,
};
use esker_coord_simulation::Fault;
use esker_testing::log::Log;
use tokio::time::sleep;

use crate::{
    time::run_within,
    world::{RunningWorker, World, job_gone, job_in, quick, run, run_ready_tasks},
};

const WARNING: &str = "the answer to a claim was lost";

async fn enqueue_with_one_attempt(queue: &Queue) -> i64 {
    queue.enqueue(NewJob::new("x").max_attempts(1)).await.unwrap()
}

async fn state_and_attempts(queue: &Queue, id: i64) -> (JobState, i64) {
    let job = queue.get_job(id).await.unwrap().unwrap();
    (job.state, job.attempts)
}

#[test]
fn cq_03_the_jobs_of_a_claim_without_an_answer_lose_no_attempt() {
    run(async {
        let (log, _collecting) = Log::of_thread();
        let world = World::new();
        let queue = world.queue();
        let single = enqueue_with_one_attempt(&queue).await;
        let ordinary = queue.enqueue("x").await.unwrap();
        world.script.fail("exchange", [Fault::Unknown]);
        // The failure that has lost the answer may last.
        world.script.fail("find_claims", [Fault::Aborted, Fault::Unknown]);
        world.script.fail("end_claim", [Fault::Aborted]);

        let worker = RunningWorker::start(&queue, quick(), async |job| {
            assert_eq!(job.attempts, 1);
            Ok(())
        });
        job_gone(&queue, single).await;
        job_gone(&queue, ordinary).await;

        let report = worker.stop().await;
        assert_eq!((report.claimed, report.acked), (2, 2));
        assert_eq!(log.text().matches(WARNING).count(), 1);
    });
}

#[test]
fn cq_03_a_claim_whose_answer_takes_longer_than_its_timeout_is_renewed() {
    run(async {
        let world = World::new();
        let queue = world.queue_with(QueueOptions {
            visibility_timeout_s: 3,
            ..QueueOptions::default()
        });
        let id = enqueue_with_one_attempt(&queue).await;
        let answer = CancellationToken::new();
        world.script.fail("exchange", [Fault::Halted(answer.clone())]);
        let worker = RunningWorker::start(&queue, quick(), async |_| Ok(()));

        sleep(Duration::from_millis(900)).await;
        assert_eq!(world.script.calls("find_claims"), 0);
        for _ in 0..10 {
            world.clock.advance(1);
            sleep(Duration::from_secs(1)).await;
        }

        answer.cancel();
        job_gone(&queue, id).await;
        let report = worker.stop().await;
        assert_eq!((report.released, report.acked), (1, 1));
    });
}

#[test]
fn cq_03_a_lost_answer_to_an_acknowledgement_and_a_claim_together_repeats_no_job() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        enqueue_with_one_attempt(&queue).await;
        let second = enqueue_with_one_attempt(&queue).await;
        world.script.pass("exchange", 1);
        world.script.fail("exchange", [Fault::Unknown]);

        let one = WorkOptions {
            concurrency: 1,
            ..quick()
        };
        let worker = RunningWorker::start(&queue, one, async |_| Ok(()));
        job_gone(&queue, second).await;

        let report = worker.stop().await;
        assert_eq!((report.claimed, report.acked), (2, 2));
        assert_eq!(world.script.calls("end_claim"), 1);
    });
}

#[test]
fn cq_03_a_worker_does_not_look_for_a_claim_that_was_rolled_back() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let id = queue.enqueue("x").await.unwrap();
        world.script.fail("exchange", [Fault::Aborted]);

        let worker = RunningWorker::start(&queue, quick(), async |_| Ok(()));
        job_gone(&queue, id).await;
        worker.stop().await;
        assert_eq!(world.script.calls("find_claims"), 0);
    });
}

#[test]
fn cq_03_a_lost_answer_releases_no_job_of_another_call_with_the_same_name() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let (elsewhere, _) = world.another();
        let namesakes_queue = elsewhere.queue("q", QueueOptions::default()).unwrap();
        let namesakes_job = queue.enqueue("x").await.unwrap();
        let one = WorkOptions {
            concurrency: 1,
            ..quick()
        };
        let _namesake = RunningWorker::start(&namesakes_queue, one, async |_| pending().await);
        job_in(&queue, namesakes_job, JobState::Processing).await;

        let own_job = queue.enqueue("hangs").await.unwrap();
        let _worker = RunningWorker::start(&queue, quick(), async |job| match job.payload.as_bytes() {
            b"hangs" => pending().await,
            _ => Ok(()),
        });
        job_in(&queue, own_job, JobState::Processing).await;

        world.script.fail("exchange", [Fault::Unknown]);
        job_gone(&queue, enqueue_with_one_attempt(&queue).await).await;

        assert_eq!(world.script.calls("end_claim"), 1);
        for id in [namesakes_job, own_job] {
            assert_eq!(state_and_attempts(&queue, id).await, (JobState::Processing, 1));
        }
    });
}

#[test]
fn cq_03_a_suspect_still_runs_alone_after_its_claim_has_lost_its_answer() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let suspect = queue.enqueue(NewJob::new("x").max_attempts(2)).await.unwrap();
        queue.claim_one("dies").await.unwrap();
        world.clock.advance(301);

        // The first call only meets the suspect, and the second claims it.
        world.script.pass("exchange", 1);
        world.script.fail("exchange", [Fault::Unknown]);
        let other = queue.enqueue(NewJob::new("x").priority(-1)).await.unwrap();
        let running = AtomicUsize::new(0);
        let worker = RunningWorker::start(&queue, quick(), async move |_| {
            assert_eq!(running.fetch_add(1, SeqCst), 0);
            run_ready_tasks().await;
            running.fetch_sub(1, SeqCst);
            Ok(())
        });
        job_gone(&queue, suspect).await;
        job_gone(&queue, other).await;

        assert_eq!(worker.stop().await.acked, 2);
        assert_eq!(world.script.calls("end_claim"), 1);
    });
}

/// Starts a worker whose first claim fails, and commits so much later. The worker has no other job then.
async fn start_with_late_claim(world: &World, delay: Duration) -> RunningWorker {
    let queue = world.queue();
    let first = queue.enqueue("x").await.unwrap();
    world.script.fail("exchange", [Fault::Late(delay)]);

    let worker = RunningWorker::start(&queue, quick(), async |_| Ok(()));
    job_gone(&queue, first).await;
    worker
}

#[test]
fn cq_03_a_worker_looks_for_a_late_claim_for_five_minutes() {
    for (seconds, is_found) in [(299, true), (306, false)] {
        run_within(Duration::from_mins(10), async {
            let world = World::new();
            let queue = world.queue();
            let _worker = start_with_late_claim(&world, Duration::from_secs(seconds)).await;

            // The worker's own claims fail, so the late one gets this job.
            world.script.fail("exchange", vec![Fault::Aborted; 1000]);
            let id = enqueue_with_one_attempt(&queue).await;
            sleep(Duration::from_mins(6)).await;

            let expected = if is_found {
                (JobState::Pending, 0)
            } else {
                (JobState::Processing, 1)
            };
            assert_eq!(state_and_attempts(&queue, id).await, expected);
            assert_eq!(world.script.calls("end_claim"), u64::from(is_found));
        });
    }
}

#[test]
fn cq_03_the_search_for_an_earlier_claim_does_not_delay_that_for_the_next() {
    run_within(Duration::from_mins(2), async {
        let world = World::new();
        let queue = world.queue();
        let _worker = start_with_late_claim(&world, Duration::from_hours(1)).await;
        // By then, the pauses between two looks are longer than a short visibility timeout.
        world.script.called("find_claims", 12).await;

        world.script.fail("exchange", [Fault::Unknown]);
        enqueue_with_one_attempt(&queue).await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!(world.script.calls("end_claim"), 1);
    });
}

#[test]
fn cq_03_a_worker_releases_the_jobs_of_a_claim_that_loses_its_answer_at_the_stop() {
    for failures in [0, 5] {
        run(async {
            let world = World::new();
            let queue = world.queue();
            let id = enqueue_with_one_attempt(&queue).await;
            world.script.fail("exchange", [Fault::Late(Duration::ZERO)]);
            world.script.fail("find_claims", vec![Fault::Aborted; failures]);

            let worker = RunningWorker::start(&queue, quick(), async |_| unreachable!("it was stopped"));
            world.script.called("exchange", 1).await;
            assert_eq!(worker.stop().await, WorkReport::default());

            assert_eq!(world.script.calls("end_claim"), 1);
            assert_eq!(state_and_attempts(&queue, id).await, (JobState::Pending, 0));
        });
    }
}

#[test]
fn cq_03_a_direct_claim_without_an_answer_returns_the_error() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let ids = queue.enqueue_batch(["x"; 2]).await.unwrap();
        world.script.fail("exchange", vec![Fault::Unknown; 2]);

        let one = queue.claim_one("w").await.unwrap_err();
        let batch = queue.claim_batch("w", 5).await.unwrap_err();
        assert_eq!([one.outcome(), batch.outcome()], [Outcome::Unknown; 2]);
        for id in ids {
            assert_eq!(state_and_attempts(&queue, id).await, (JobState::Processing, 1));
        }
    });
}
