//! Workers that renew claims while handlers run, and lost claims.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use esker_coord::{JobError, JobState, QueueOptions};
use tokio::sync::Semaphore;

use crate::{
    time::block_thread,
    world::{RunningWorker, START, World, job_gone, job_in, job_when, quick, run},
};

/// Options with a short timeout, so that heartbeats come every millisecond or so.
const BRIEF: QueueOptions = QueueOptions {
    visibility_timeout_s: 30,
    max_attempts: 3,
    backoff_base_s: 5,
    dead_letter_retention_s: None,
};

/// Releases a permit when it is dropped.
struct Dropped(Arc<Semaphore>);

impl Drop for Dropped {
    fn drop(&mut self) {
        self.0.add_permits(1);
    }
}

#[test]
fn cq_03_a_claim_is_renewed_for_as_long_as_its_handler_runs() {
    run(async {
        let world = World::new();
        let queue = world.queue_with(BRIEF);
        let id = queue.enqueue("x").await.unwrap();
        let gate = Arc::new(Semaphore::new(0));
        let opened = gate.clone();
        let worker = RunningWorker::start(&queue, quick(), async move |_| {
            opened.acquire().await.unwrap().forget();
            Ok(())
        });

        // Far longer than the first claim was valid, in steps that are shorter.
        for _ in 0..10 {
            let until = job_in(&queue, id, JobState::Processing).await.claim_expires_at;
            world.clock.advance(20);
            job_when(&queue, id, |job| {
                job.is_some_and(|job| job.claim_expires_at > until)
            })
            .await;
        }
        let job = job_in(&queue, id, JobState::Processing).await;
        assert_eq!((job.attempts, job.claim_expires_at), (1, Some(START + 230)));

        gate.add_permits(1);
        job_gone(&queue, id).await;
        let report = worker.stop().await;
        assert_eq!((report.claimed, report.acked, report.lost), (1, 1, 0));
    });
}

#[test]
fn cq_06_the_handler_of_a_cancelled_job_is_dropped() {
    run(async {
        let world = World::new();
        let queue = world.queue_with(BRIEF);
        let id = queue.enqueue("x").await.unwrap();
        let dropped = Arc::new(Semaphore::new(0));
        let counted = dropped.clone();
        let worker = RunningWorker::start(&queue, quick(), async move |_| {
            let _dropped = Dropped(counted.clone());
            pending().await
        });
        job_in(&queue, id, JobState::Processing).await;
        assert!(queue.cancel(id).await.unwrap());
        dropped.acquire().await.unwrap().forget();
        let report = worker.stop().await;
        assert_eq!((report.claimed, report.lost), (1, 1));
    });
}

#[test]
fn cq_03_an_expired_claim_is_not_acknowledged_and_its_job_is_claimed_again() {
    run(async {
        let world = World::new();
        let queue = world.queue_with(BRIEF);
        let id = queue.enqueue("x").await.unwrap();
        let gate = Arc::new(Semaphore::new(0));
        let opened = gate.clone();
        let seldom = esker_coord::WorkOptions {
            heartbeats: 2,
            ..quick()
        };
        let worker = RunningWorker::start(&queue, seldom, async move |_| {
            opened.acquire().await.unwrap().forget();
            Ok(())
        });

        job_in(&queue, id, JobState::Processing).await;
        world.clock.advance(31);
        // The same worker claims the job again.
        let again = job_when(&queue, id, |job| job.is_some_and(|job| job.attempts == 2)).await;
        assert_eq!(again.unwrap().claim_expires_at, Some(START + 61));

        gate.add_permits(2);
        job_gone(&queue, id).await;
        let report = worker.stop().await;
        assert_eq!((report.claimed, report.acked, report.lost), (2, 1, 1));
    });
}

#[test]
fn cq_03_no_handler_starts_under_an_expired_claim() {
    run(async {
        let world = World::new();
        let queue = world.queue_with(QueueOptions {
            visibility_timeout_s: 1,
            ..QueueOptions::default()
        });
        queue.enqueue("blocks").await.unwrap();
        let second = queue.enqueue("waits").await.unwrap();
        let worker = RunningWorker::start(&queue, quick(), async move |job| {
            assert_eq!(job.attempts, 1);
            // The handler blocks the thread for longer than a claim of one second is valid.
            block_thread(Duration::from_secs(2));
            Ok(())
        });

        // The store's clock has not moved, so the worker can still release the second job, and claim it again.
        job_gone(&queue, second).await;
        let report = worker.stop().await;
        assert_eq!((report.claimed, report.acked, report.released), (3, 2, 1));
    });
}

#[test]
fn cq_03_a_handler_does_not_go_on_when_a_suspended_process_wakes_after_its_claim() {
    run(async {
        let world = World::new();
        let queue = world.queue_with(QueueOptions {
            visibility_timeout_s: 1,
            ..QueueOptions::default()
        });
        queue.enqueue("goes on").await.unwrap();
        queue.enqueue("suspends").await.unwrap();

        let steps = Arc::new(AtomicUsize::new(0));
        let before = Arc::new(AtomicUsize::new(0));
        let taken = steps.clone();
        let noted = before.clone();
        let worker = RunningWorker::start(&queue, quick(), async move |job| {
            while job.payload.as_bytes() == b"goes on" {
                taken.fetch_add(1, SeqCst);
                tokio::task::yield_now().await;
            }
            // The other handler has begun.
            tokio::task::yield_now().await;
            block_thread(Duration::from_secs(1));
            noted.store(taken.load(SeqCst), SeqCst);
            Ok(())
        });

        world.script.called("ack", 1).await;
        let report = worker.stop().await;
        assert_eq!((report.acked, report.lost), (1, 1));
        assert!(before.load(SeqCst) > 0);
        assert_eq!(steps.load(SeqCst), before.load(SeqCst));
    });
}

#[test]
fn cq_03_a_worker_stores_only_the_ends_of_a_huge_error() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let id = queue.enqueue("x").await.unwrap();
        let worker = RunningWorker::start(&queue, quick(), async |_| {
            Err(JobError::fail(format!("first{}last", "x".repeat(1 << 20))))
        });

        let stored = job_in(&queue, id, JobState::Dead).await.last_error.unwrap();
        assert!(stored.starts_with("first") && stored.ends_with("last"));
        assert!(stored.len() <= 1 << 20, "{}", stored.len());
        worker.stop().await;
    });
}
